"""Builds a project's images with ``ctl image build``, or pulls them through the engine."""

import sys
import tempfile
from collections.abc import Sequence
from contextlib import redirect_stdout
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any

from ctl.client.docker.engine import Client
from ctl.client.docker.errors import DaemonError
from ctl.client.docker.pull import pull
from ctl.compose.containers import report_progress, warn_unsupported_keys
from ctl.compose.engine_requests import PROJECT, SERVICE
from ctl.compose.project import Project
from ctl.compose.supported_keys import UP
from ctl.lib.errors import fail
from ctl.lib.parsing.cli import Group
from ctl.lib.parsing.parser import read


def find(client: Client, path: str) -> Any:
    """Return the resource at ``path``, or None if it does not exist."""
    try:
        return client.get(path)
    except DaemonError as err:
        if err.status != 404:
            raise
        return None


def ensure_images(
    context: Any, client: Client, project: Project, builds: bool | None, policy: str | None, quiet_pull: bool = False
) -> None:
    """Pull or build the images that are missing, and those that a pull policy asks for.

    ``builds`` is True to build all that can be built, and False to build none. ``policy`` replaces ``pull_policy``.
    """
    unbuilt = []
    built = {project.image_of(name) for name, service in project.services.items() if "build" in service}
    for name, service in project.services.items():
        pull_policy, can_build = policy or service.get("pull_policy"), "build" in service and builds is not False
        reference = project.image_of(name)
        is_missing = not find(client, f"/images/{reference}/json")
        if can_build and (builds or pull_policy == "build" or (is_missing and pull_policy != "always")):
            unbuilt.append(name)
        elif "image" in service and (
            pull_policy == "always" or (is_missing and pull_policy != "never" and reference not in built)
        ):
            report_progress(f"Image {reference} Pulling")
            pull(client, reference, service.get("platform", ""), quiet_pull)
    with redirect_stdout(sys.stderr):  # stdout is for the containers
        build(context, project, unbuilt)


def build(context: Any, project: Project, names: Sequence[str], flags: Sequence[str] = ()) -> None:
    """Build the images of the services ``names``, after those that they have as ``service:`` contexts."""
    if not names:
        return
    from ctl.client.images.build import build as build_command

    services = project.services | project.inactive
    graph, names = {}, list(names)
    for name in names:  # the list grows during the loop
        contexts = services[name]["build"].get("additional_contexts", {}).values()
        graph[name] = [source.removeprefix("service:") for source in contexts if source.startswith("service:")]
        for other in graph[name]:
            if "build" not in services.get(other, {}) or name in graph.get(other, ()):
                fail(f'service "{name}" is built on "{other}", which must be another service with a build section')
            names += [other] if other not in names else []
    for name in TopologicalSorter(graph).static_order():
        report_progress(f"Image {project.image_of(name)} Building")
        warn_unsupported_keys("service", name, UP.unsupported("services", {"build": services[name]["build"]}))
        with tempfile.TemporaryDirectory() as scratch:
            args = ["build", *_build_args(project, name, services[name], Path(scratch)), *flags]
            command, _, values = read(Group("", {"build": build_command}), args, lambda: context)
            command.run(context, **values)


def _build_args(project: Project, name: str, service: Any, scratch: Path) -> list[str]:
    """The arguments of ``ctl image build``. The files that they name are written to ``scratch``."""
    build = service["build"]
    dockerfile = build.get("dockerfile")
    if "dockerfile_inline" in build:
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
    args += [f"--platform={service.get('platform') or ','.join(build.get('platforms', ()))}"]
    for key, source in build.get("additional_contexts", {}).items():
        other = source.removeprefix("service:")
        args.append(
            f"--build-context={key}={source if other == source else f'docker-image://{project.image_of(other)}'}"
        )
    for index, use in enumerate(build.get("secrets", ())):
        (scratch / str(index)).write_bytes(project.content_of(project.model["secrets"][use["source"]]))
        args.append(f"--secret=id={use.get('target', use['source'])},src={scratch / str(index)}")
    return args
