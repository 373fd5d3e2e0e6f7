"""Builds a project's images with ``ctl image build``."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.parsing.cli import Group
from knarr.ctl.lib.parsing.parser import read
from knarr.ctl.projects.compose.build_order import in_build_order, sharing_build
from knarr.ctl.projects.compose.labels import PROJECT, SERVICE
from knarr.ctl.projects.compose.model import (
    Service,
)
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.compose.supported_keys import UP, warn_unsupported_keys
from knarr.ctl.projects.progress import report_detail

if TYPE_CHECKING:
    from knarr.ctl.client.context import Context


def build(context: Context, project: Project, names: Sequence[str], flags: Sequence[str] = ()) -> None:
    """Build the named services and any ``service:`` build contexts that they use, in dependency order."""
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
        with tempfile.TemporaryDirectory() as scratch:
            try:
                run_build(context, [*_build_args(project, name, services[name], Path(scratch)), *flags])
            except CtlError as err:
                err.args = (f'service "{name}": {err}',)  # callers depend on the class of the error
                raise
            except (FileNotFoundError, IsADirectoryError, NotADirectoryError) as err:
                fail(f'service "{name}": cannot read {err.filename}: {err.strerror}')


def run_build(context: Context, args: Sequence[str]) -> None:
    """Run ``ctl image build`` with ``args`` in this process."""
    from knarr.ctl.projects.build.commands import build as build_command

    command, _, values = read(Group("", {"build": build_command}), ["build", *args], lambda: context)
    command.run(context, **values)


def _build_args(project: Project, name: str, service: Service, scratch: Path) -> list[str]:
    """Return the ``ctl image build`` arguments for a service, writing any temporary files to ``scratch``."""
    build = service["build"]
    dockerfile = Path(build.get("dockerfile") or "Dockerfile")
    if build.get("dockerfile_inline"):
        (dockerfile := scratch / "Dockerfile").write_text(build["dockerfile_inline"])
    elif Path(build["context"]).is_absolute():
        dockerfile = Path(build["context"], dockerfile)
    args = [build["context"], f"--file={dockerfile}"]
    args += [f"--tag={tag}" for tag in (project.image_of(name), *build.get("tags", ()))]
    args += [f"--build-arg={key}={value}" for key, value in build.get("args", {}).items()]
    labels = build.get("labels", {}) | {PROJECT: project.name, SERVICE: name}
    args += [f"--label={key}={value}" for key, value in labels.items()]
    args += [f"--{key}={build[key]}" for key in ("target", "network") if build.get(key)]
    args += [f"--{key.replace('_', '-')}" for key in ("no_cache", "pull") if build.get(key)]
    args += [f"--add-host={host}" for host in build.get("extra_hosts", ())]
    args += [f"--ssh={agent}" for agent in build.get("ssh", ())]
    platforms = service.get("platform") or ",".join(build.get("platforms", ()))
    args += [f"--platform={platforms or project.platform_of(service)}"]
    for key, source in build.get("additional_contexts", {}).items():
        other = source.removeprefix("service:")
        args.append(
            f"--build-context={key}={source if other == source else f'docker-image://{project.image_of(other)}'}"
        )
    for index, use in enumerate(build.get("secrets", ())):
        (scratch / str(index)).write_bytes(project.content_of(project.model["secrets"][use["source"]]))
        args.append(f"--secret=id={use.get('target', use['source'])},src={scratch / str(index)}")
    return args
