"""Builds the images of a project's services."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.build.flags import read_agent
from knarr.ctl.projects.build.request import Build
from knarr.ctl.projects.compose.build_order import in_build_order, sharing_build
from knarr.ctl.projects.compose.labels import PROJECT, SERVICE
from knarr.ctl.projects.compose.model import (
    Service,
)
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.compose.supported_keys import UP, warn_unsupported_keys
from knarr.ctl.projects.progress import report_detail
lazy from knarr.ctl.projects.build.run import run_build

if TYPE_CHECKING:
    from knarr.ctl.client.context import Context


def build(context: Context, project: Project, names: Sequence[str], flags: Build | None = None) -> None:
    """Build the named services and any ``service:`` build contexts that they use, in dependency order.

    ``flags`` has the settings from the command line, which override those of each service.
    """
    if not names:
        return
    services = project.services | project.inactive
    graph = {}
    names = list(names)
    for name in names:  # the list grows during the loop
        contexts = services[name]["build"].get("additional_contexts", {}).values()
        graph[name] = [source.removeprefix("service:") for source in contexts if source.startswith("service:")]
        for other in graph[name]:
            if "build" not in services.get(other, {}) or name in graph.get(other, ()):
                fail(f'service "{name}" is built on "{other}", which must be another service with a build section')
            names += [other] if other not in names else []
    built: set[str] = set()
    for name in in_build_order(project, graph):
        if name in built:
            continue
        built.update(sharing_build(project, name))
        report_detail(f"Image {project.image_of(name)} Building")
        warn_unsupported_keys("service", name, UP.unsupported("services", {"build": services[name]["build"]}))
        try:
            run_build(context, request_of(project, name, services[name], flags or Build()))
        except CtlError as err:
            err.args = (f'service "{name}": {err}',)  # callers depend on the class of the error
            raise
        except (FileNotFoundError, IsADirectoryError, NotADirectoryError) as err:
            fail(f'service "{name}": cannot read {err.filename}: {err.strerror}')


def request_of(project: Project, name: str, service: Service, flags: Build) -> Build:
    """Return the request that builds a service's image. Raises CtlError, OSError."""
    section = service["build"]
    inline = section.get("dockerfile_inline", "")
    dockerfile = Path(section.get("dockerfile") or "Dockerfile")
    if Path(section["context"]).is_absolute():  # not a URL
        dockerfile = section["context"] / dockerfile
    contexts = {}
    for key, source in section.get("additional_contexts", {}).items():
        other = source.removeprefix("service:")
        contexts[key] = source if other == source else f"docker-image://{project.image_of(other)}"
    secrets = {
        use.get("target", use["source"]): project.content_of(project.model["secrets"][use["source"]])
        for use in section.get("secrets", ())
    }
    arguments = {key: value for key, value in section.get("args", {}).items() if value is not None}
    platforms = [service["platform"]] if service.get("platform") else section.get("platforms")
    return replace(
        flags,
        context=section["context"],
        dockerfile=None if inline else str(dockerfile),
        dockerfile_inline=inline.encode(),
        contexts=contexts,
        tags=(project.image_of(name), *section.get("tags", ())),
        build_args={**arguments, **flags.build_args},
        labels=section.get("labels", {}) | {PROJECT: project.name, SERVICE: name},
        secrets=secrets,
        agents={**dict(map(read_agent, section.get("ssh", ()))), **flags.agents},
        target=section.get("target", ""),
        platforms=platforms or [project.platform_of(service)],
        network=section.get("network", ""),
        hosts=section.get("extra_hosts", ()),
        shm_bytes=int(section.get("shm_size", 0)),
        no_cache=flags.no_cache or section.get("no_cache", False),
        no_cache_stages=section.get("no_cache_filter", ()),
        pull=flags.pull or section.get("pull", False),
    )
