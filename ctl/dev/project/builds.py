"""Determines how to build the images in manifests and charts, and represents each build as a Compose service.

An ``--image`` flag takes precedence, followed by the Compose file, and then by an automatically detected Dockerfile.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from knarr.containers.image_names import base_name, repository_of
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import is_auxiliary
from knarr.ctl.dev.project.discovery.dockerfiles import (
    ImageSource,
    dev_name,
    guess_sources,
    is_public,
    match_by_name,
    name_of,
    sources_of_flags,
)
from knarr.ctl.dev.project.documents import defined_by, images_of
from knarr.ctl.dev.project.references import named_images
from knarr.ctl.dev.project.tokens import is_placeholder
from knarr.ctl.projects.compose.build_order import base_images, bases_of, full_name
from knarr.ctl.projects.compose.model import Service, model_of
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name


@dataclass
class Builds:
    """An application's image builds, represented as Compose services."""

    services: dict[str, Service] = field(default_factory=dict)
    services_by_image: dict[str, list[str]] = field(default_factory=dict)
    reasons: dict[str, str] = field(default_factory=dict)
    """For each service, the reason why its Dockerfile was chosen. Builds from a Compose file have no entry."""

    def to_project(self, compose: Project | None, directory: Path) -> Project:
        """Return a Compose project with these builds as its active services, based on ``compose`` if given."""
        name = object_name(directory.name)
        project = compose or Project(name, directory, [], {}, model_of({}), {})
        # The manifests do not have the Compose file's mounts, so the files in them need a build or a sync too.
        services = {key: service.copy() for key, service in self.services.items()}
        for service in services.values():
            service.pop("volumes", None)
        return project.with_services(services)


def find_builds(
    documents: Sequence[Document], compose: Project | None, flags: Sequence[str], directory: Path
) -> Builds:
    """Find out how to build the images in ``documents``. ``flags`` holds the ``--image`` values. Raises CtlError."""
    in_containers = images_of(documents)
    referenced = [image for image in named_images(documents) if image not in in_containers]
    images = [*in_containers, *referenced]
    sources = sources_of_flags(flags, images, directory)
    builds = Builds()
    if compose:
        for image in images:
            if image not in sources and (names := _services_with_image(compose, image)):
                builds.services_by_image[image] = names
                builds.services |= {name: compose.services[name] for name in names}
        _add_bases(builds, compose)
    has_build = any("build" in service for service in builds.services.values())
    if not flags and not has_build:
        sources = _guess_sources(documents, referenced, builds.services_by_image, directory)
    # Skip an image that no container runs, if another tag of the same repository is built and run.
    built = {repository_of(image) for image in (*sources, *builds.services_by_image) if image in in_containers}
    needed = [image for image in sources if image in in_containers or repository_of(image) not in built]
    for image in needed:
        _add_dockerfile(builds, image, sources[image])
    _link_bases(builds, needed)
    return builds


def _services_with_image(project: Project, image: str) -> list[str]:
    """Return the built or watched services that use ``image``.

    If there is no exact match, return the services that build the same image name with a different registry or tag.
    """
    exact = []
    similar = []
    for name, service in project.services.items():
        if "build" not in service and "develop" not in service:
            continue
        own = project.image_of(name)
        if own == image:
            exact.append(name)
        elif "build" in service and base_name(own) == base_name(image):
            similar.append(name)
    return exact or similar


def _add_bases(builds: Builds, project: Project) -> None:
    """Add the services that build the base images, so that their files are watched too."""
    known = project.services | project.inactive
    names = [name for name, service in builds.services.items() if "build" in service]
    for name in names:  # the list grows during the loop
        for base in bases_of(project, name).values():
            if base not in builds.services and "build" in known.get(base, {}):
                builds.services[base] = known[base]
                names.append(base)


def _guess_sources(
    documents: Sequence[Document], referenced: Sequence[str], provided: Collection[str], directory: Path
) -> dict[str, ImageSource]:
    """Guess a Dockerfile for each image that is not in ``provided``.

    Images in sample custom resources and Helm tests are considered only if there are no other images.
    """
    workloads = images_of(documents)
    is_sample = defined_by(documents)
    essential = [item for item in documents if not is_sample(item) and not is_auxiliary(item)]
    candidates = images_of(essential) or workloads
    unprovided = {image: workloads[image] for image in candidates if image not in provided}
    sources = guess_sources(unprovided, directory)
    others = [image for image in referenced if image not in provided]
    return sources | match_by_name(others, directory, sources)


def _add_dockerfile(builds: Builds, image: str, source: ImageSource) -> None:
    has_name = not is_placeholder(image)
    name = object_name(base_name(image) if has_name else source.context.name)
    # A public image's name, such as nginx in a generated chart, would not describe the user's own build.
    if is_public(image):
        name = object_name(name_of(source.dockerfile))
    if name in builds.services:
        name += f"-{len(builds.services)}"
    builds.services[name] = {"image": dev_name(image if has_name else name), "build": source.build_section()}
    builds.services_by_image[image] = [name]
    builds.reasons[name] = source.reason


def _link_bases(builds: Builds, images: Collection[str]) -> None:
    """Make the builds of ``images`` use the local build of any base image that the project also builds."""
    builders = {}
    for image, names in builds.services_by_image.items():
        if "build" in builds.services[names[0]]:
            builders[full_name(image)] = names[0]
    for image in images:
        [name] = builds.services_by_image[image]
        service = builds.services[name]
        for base in base_images(service):
            builder = builders.get(full_name(base))
            if builder is not None and builder != name:
                contexts = service["build"].setdefault("additional_contexts", {})
                contexts[base] = f"service:{builder}"
