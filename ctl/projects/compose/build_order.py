"""Orders image builds so that a base image is built before the images that use it."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from knarr.containers.image_names import repository_of, split_name
from knarr.cri_runtime.build import parser, plan
from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.instructions import read
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import Project
from knarr.storage.user_files import read_file


def full_name(image: str) -> str:
    """Normalize an image name. For example, ``web`` becomes ``docker.io/library/web:latest``."""
    _, tag, digest = split_name(image)
    return f"{repository_of(image)}@{digest}" if digest else f"{repository_of(image)}:{tag or 'latest'}"


def base_images(service: Service) -> list[str]:
    """Return the images that a service's Dockerfile uses, or an empty list if it is remote or invalid."""
    with suppress(BuildError, OSError):
        if (stages := plan_of(service)) is not None:
            return [image for image in stages.images if image not in service["build"].get("additional_contexts", {})]
    return []


def plan_of(service: Service) -> plan.Plan | None:
    """Parse a service's Dockerfile into stages, or return None if there is no local Dockerfile.

    Raises BuildError, OSError.
    """
    build = service["build"]
    if "program" in build:
        return None
    if "dockerfile_inline" in build:
        content = build["dockerfile_inline"].encode()
    elif (context := Path(build["context"])).is_absolute():
        requested = context / build.get("dockerfile", "Dockerfile")
        content = read_file(find_dockerfile(context, str(requested)))
    else:
        return None
    dockerfile = parser.parse(content)
    args = {key: value for key, value in build.get("args", {}).items() if value is not None}
    return plan.plan_build(read(dockerfile), args, build.get("target", ""), escape=dockerfile.escape)


def bases_of(project: Project, name: str) -> dict[str, str]:
    """Map the image references in a service's Dockerfile to the other services that build those images."""
    services = project.services | project.inactive
    contexts = services[name]["build"].get("additional_contexts", {})
    bases = {key: source.removeprefix("service:") for key, source in contexts.items() if source.startswith("service:")}
    builders = {
        full_name(tag): other
        for other, service in services.items()
        if "build" in service and full_name(project.image_of(other)) != full_name(project.image_of(name))
        for tag in (project.image_of(other), *service["build"].get("tags", ()))
    }
    images = base_images(services[name]) if builders else []
    return bases | {image: builders[full_name(image)] for image in images if full_name(image) in builders}


def in_build_order(project: Project, names: Collection[str]) -> list[str]:
    """Sort services so that base images are built first, otherwise keeping the Compose file's order."""
    ordered: list[str] = []
    visited: set[str] = set()

    def visit(name: str) -> None:
        if name in names and name not in visited:
            visited.add(name)
            for base in bases_of(project, name).values():
                visit(base)
            ordered.append(name)

    for name in project.services | project.inactive:
        visit(name)
    return ordered


def with_dependents(project: Project, names: Collection[str]) -> set[str]:
    """Return ``names`` plus all selected services whose images are built on top of them, even indirectly."""
    built = [name for name, service in project.services.items() if "build" in service] if names else []
    bases: Mapping[str, set[str]] = {
        name: {twin for base in bases_of(project, name).values() for twin in sharing_build(project, base)}
        for name in built
    }
    result = {*names}
    while added := {name for name in built if bases[name] & result} - result:
        result |= added
    return result


def sharing_build(project: Project, name: str) -> list[str]:
    """Return all services with the same image name and build settings as ``name``, including ``name``."""
    services = project.services | project.inactive
    return [
        other
        for other, service in services.items()
        if name in services
        and all(service.get(key) == services[name].get(key) for key in ("build", "platform"))
        and full_name(project.image_of(other)) == full_name(project.image_of(name))
    ]
