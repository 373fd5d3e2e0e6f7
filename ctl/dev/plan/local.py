"""Modifies an application so that the service chosen with ``--local`` is neither built nor watched.

The service still needs a container for the host program to intercept. That container runs the most recently built image
or, failing that, a placeholder image. The placeholder contains an idle program and declares the same variables, ports
and volumes as the service's Dockerfile.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from knarr.containers.interception import PLACEHOLDER
from knarr.control.api.serialization.documents import Document
from knarr.cri_runtime.build import instructions
from knarr.cri_runtime.build.errors import BuildError
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import PLACEHOLDER_PROGRAM, containers_in, key_of, template_of
from knarr.ctl.dev.project.selection import find_service
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.build_order import full_name, plan_of
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.builder import with_bases

DECLARATIONS = (instructions.Arg, instructions.Env, instructions.Expose, instructions.Volume)


class Choice(NamedTuple):
    """The workload and container that ``--local`` replaces with a host program."""

    name: str
    """The name of the workload, or of the service if the project runs on the Compose engine."""
    container: str
    """The container's name, or an empty string if the project runs on the Compose engine."""
    service: str
    """The service that builds the container's image, or an empty string if the image is not built."""
    is_shared: bool
    """Whether other containers also need the built image."""


def choose(application: Application, name: str) -> Choice:
    """Look up the service that was passed to ``--local``. Raises CtlError."""
    if application.documents:
        return _choose_workload(application, name)
    project = application.project
    name = find_service(name, project.services)
    service = name if "build" in project.services[name] else ""
    return Choice(name, "", service, is_shared=_is_needed_by_services(project, name))


def _choose_workload(application: Application, name: str) -> Choice:
    project = application.project
    workloads = {key_of(item).name: item for item in application.documents if template_of(item)}
    name = find_service(name, workloads)
    if workloads[name]["kind"] == "CronJob":
        fail(f"{name} is a CronJob, which has no container between its runs: intercept one of its Jobs instead")
    container = _main_container(application, name, workloads[name])
    service = application.service_of(container) or ""
    if "build" not in project.services.get(service, {}):
        return Choice(name, container["name"], "", is_shared=False)
    is_shared = _has_other_users(application, service) or _is_needed_by_services(project, service)
    return Choice(name, container["name"], service, is_shared)


def _has_other_users(application: Application, service: str) -> bool:
    """Return whether a service's image is used by several containers or referenced outside a container spec."""
    containers = [item for document in application.documents for item in containers_in(document)]
    users = [item for item in containers if application.service_of(item) == service]
    is_referenced = any(service in names for names in application.references.values())
    return len(users) > 1 or is_referenced


def without_build(
    application: Application, name: str, find_earlier: Callable[[str], str], context: Path
) -> Application:
    """Return the application with a service's build replaced by its last built image, or by a placeholder.

    ``find_earlier(image)`` returns the name of the last build, or an empty string. ``context`` is the placeholder's
    build context.
    """
    project = application.project
    original = project.services[name]
    service: Service = {**original, "develop": {"watch": []}}
    del service["build"]
    service.pop("pull_policy", None)
    earlier = find_earlier(project.image_of(name))
    if earlier:
        service["image"] = earlier
    else:
        service["image"] = f"{PLACEHOLDER}/{object_name(project.name)}-{object_name(name)}"
        service["build"] = {
            "context": str(context),
            "dockerfile_inline": placeholder_dockerfile(original),
            "args": original["build"].get("args", {}),
        }
        service["entrypoint"] = [PLACEHOLDER_PROGRAM]
        service["command"] = []
        if service.pop("pre_start", None):
            warn(f"the pre_start hooks of {name} do not run, because its image is not built: run them yourself")
        user = str(service.get("user", ""))
        if not user.replace(":", "").isdecimal():  # the placeholder has no /etc/passwd
            service.pop("user", None)
    return replace(application, project=project.with_services(project.services | {name: service}))


def placeholder_dockerfile(service: Service) -> str:
    """Return a Dockerfile for an idle image with the same variables, ports and volumes as the service's image."""
    lines = [
        f"COPY --chmod=755 idle {PLACEHOLDER_PROGRAM}",
        f'ENTRYPOINT ["{PLACEHOLDER_PROGRAM}"]',
    ]
    with suppress(BuildError, OSError):  # the real build reports them
        lines += _declarations(service)
    return "\n".join(["FROM scratch", *lines, ""])


def _declarations(service: Service) -> Iterator[str]:
    plan = plan_of(service)
    if plan is None:
        return
    stages = {stage.number: stage for stage in plan.stages}
    chain = [plan.stages[-1]]
    while isinstance(chain[0].base, int):
        chain.insert(0, stages[chain[0].base])
    for stage in chain:
        for instruction in stage.instructions:
            if isinstance(instruction, DECLARATIONS):
                yield instruction.text
            elif isinstance(instruction, instructions.User):  # runAsNonRoot checks it
                yield f"USER {_numeric_user(instruction.user)}"


def _numeric_user(user_and_group: str) -> str:
    """Convert a Dockerfile's USER to a numeric ID. Any user name other than root becomes 1000."""
    user = user_and_group.partition(":")[0]
    if user.isdecimal():
        return user
    return "0" if user == "root" else "1000"


def _main_container(application: Application, name: str, workload: Document) -> Document:
    """Return a workload's main container, preferring locally built images and then a container called ``name``."""

    def rank(container: Document) -> tuple[bool, bool]:
        is_built = bool(application.service_of(container))
        return not is_built, container["name"] != name

    template = template_of(workload) or {}
    containers: list[Document] = template["spec"]["containers"]
    return min(containers, key=rank)


def _is_needed_by_services(project: Project, name: str) -> bool:
    """Return whether another service runs the image that ``name`` builds, or uses it as a base image."""
    if "build" not in project.services[name]:
        return False
    others = [other for other in project.services if other != name]
    built = [other for other in others if "build" in project.services[other]]
    images = {full_name(project.image_of(other)) for other in others if other not in built}
    return full_name(project.image_of(name)) in images or name in with_bases(project, built)
