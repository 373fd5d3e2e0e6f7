"""Finds what to deploy, and which of its images to build. Reads files, but changes nothing."""

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from ctl.client.objects.charts import Release, is_auxiliary, is_chart
from ctl.dev.sources import find_charts, find_manifests, read_documents
from ctl.dev.workloads import containers_of, defined_by, template_of
from ctl.lib.errors import fail
from ctl.projects.build.context import find_dockerfile
from ctl.projects.compose.build_order import base_images, bases_of, full_name
from ctl.projects.compose.convert import SEEDER_SUFFIX, object_name
from ctl.projects.compose.loader import NAMES, Options, first_file, load
from ctl.projects.compose.local import LocalConversion
from ctl.projects.compose.model import Service, model_of
from ctl.projects.compose.progress import warn
from ctl.projects.compose.project import Project, may_be_one_shot
from ctl.projects.compose.schema import Data

_COMPOSE_FILE = re.compile(r"(docker-)?compose([.-].+)?\.ya?ml")


@dataclass(frozen=True)
class Selection:
    """The flags that select the application."""

    files: Sequence[str] = ()
    images: Sequence[str] = ()
    profiles: Sequence[str] = ()
    services: Sequence[str] = ()
    values: Sequence[str] = ()
    settings: Sequence[str] = ()
    release: str = ""


@dataclass(frozen=True)
class Application:
    """The objects to deploy, and a project whose services describe how their images are built and watched."""

    project: Project
    documents: list[Data]
    is_converted: bool
    """Whether the objects come from the project itself, instead of from manifests."""
    services_by_image: dict[str, list[str]] = field(default_factory=dict)
    """The services that provide each image, by its name in the objects."""
    releases: Sequence[Release] = ()
    """The Helm releases, in order. ``documents`` has a preview of their objects (``charts.py``)."""

    def possible_one_shots(self) -> set[str]:
        """The names of the workloads whose services may exit successfully, which Compose would not restart."""
        services = self.project.services if self.is_converted else {}
        return {object_name(name) for name, service in services.items() if may_be_one_shot(service)}

    def service_of(self, container: Data) -> str | None:
        """The service that provides a container's image. Among several, the one of the same name is preferred."""
        candidates = self.services_by_image.get(container["image"], [])
        own = container["name"], container["name"].removesuffix(SEEDER_SUFFIX)
        named = [name for text in own for name in candidates if object_name(name) == text]
        return next(iter(named or candidates), None)


def load_application(
    selection: Selection, directory: Path, sources: set[Path], release: Release | None = None
) -> Application:
    """Read the application in ``directory``, and add the files that define it to ``sources``. Raises CtlError.

    ``release`` has the cluster and the namespace for which charts are rendered.
    """
    compose_files = [name for name in selection.files if _COMPOSE_FILE.fullmatch(Path(name).name)]
    manifests = [name for name in selection.files if name not in compose_files]
    if selection.values or selection.settings or selection.release:
        manifests = manifests or find_charts(directory)
        if not any(is_chart(Path(name)) for name in manifests):
            fail("--values, --set and --release need a Helm chart: specify its directory with -f")
    if not selection.files:
        sources.update(directory / name for name in NAMES)
    project = None
    if compose_files or os.environ.get("COMPOSE_FILE") or first_file(directory, NAMES, warn):
        project = load(Options(compose_files, profiles=selection.profiles), directory, os.environ, warn, (), sources)
    elif selection.profiles:
        fail(f"--profile needs a compose.yaml, and {directory} has none")
    if project and not manifests:
        if selection.images:
            fail("--image is for manifests: specify them with -f or -k")
        return _convert(project, sources)
    sources.update(Path(name) for name in selection.values if "://" not in name)
    flags = [*(f"--values={name}" for name in selection.values), *(f"--set={text}" for text in selection.settings)]
    release = replace(release or Release(Path(os.devnull), "default"), name=selection.release, flags=flags)
    documents, releases = read_documents(manifests or find_manifests(directory, sources), release, sources)
    return replace(_with_builds(documents, project, selection.images, directory), releases=releases)


def load_compose_project(selection: Selection, directory: Path, sources: set[Path]) -> Project | None:
    """The Compose project, if it is itself the application. Raises CtlError."""
    has_manifests = not all(_COMPOSE_FILE.fullmatch(Path(name).name) for name in selection.files)
    if has_manifests or selection.values or selection.settings or selection.release or selection.images:
        return None
    sources.update(directory / name for name in NAMES if not selection.files)
    if selection.files or os.environ.get("COMPOSE_FILE") or first_file(directory, NAMES, warn):
        return load(Options(selection.files, profiles=selection.profiles), directory, os.environ, warn, (), sources)
    return None


def _convert(project: Project, sources: set[Path]) -> Application:
    if not project.services:
        fail("no service selected: activate a profile with --profile")
    for service in project.services.values():  # these files become ConfigMaps and Secrets
        mounted = [Path(mount.get("source", "")) for mount in service.get("volumes", ()) if mount.get("read_only")]
        sources.update(path for path in mounted if path.is_file() and path.is_relative_to(project.directory))
        sources.update(Path(resource["file"]) for _, _, resource in project.files_of(service) if "file" in resource)
    conversion = LocalConversion(project)
    for note in conversion.notes:
        warn(note)
    documents = [*conversion.objects.values()]
    by_image: dict[str, list[str]] = {}
    for name in project.services:
        by_image.setdefault(project.image_of(name), []).append(name)
    return Application(project, documents, True, by_image)


def _with_builds(documents: list[Data], project: Project | None, flags: Sequence[str], directory: Path) -> Application:
    """Find the source of each image: in ``--image``, else in the Compose project, else in a Dockerfile."""
    images, is_own = _images(documents), defined_by(documents)
    contexts = _contexts_of_flags(flags, images, directory)
    services: dict[str, Service] = {}
    by_image: dict[str, list[str]] = {}
    if project:
        for image in images:
            if image not in contexts and (names := _services_with_image(project, image)):
                by_image[image] = names
                services |= {name: project.services[name] for name in names}
        _add_bases(project, services)
    if not flags and not any("build" in service for service in services.values()):
        candidates = _images([item for item in documents if not is_own(item) and not is_auxiliary(item)]) or images
        contexts = _guess_contexts([image for image in candidates if image not in by_image], directory)
    for image, context in contexts.items():
        name = object_name(_base_name(image))
        name += f"-{len(services)}" if name in services else ""
        # The manifests may name an image from a registry, which this build must not replace.
        services[name] = {"image": _dev_name(image), "build": {"context": str(context), "dockerfile": "Dockerfile"}}
        by_image[image] = [name]
    builders = {full_name(image): names[0] for image, names in by_image.items() if "build" in services[names[0]]}
    for (name,) in (by_image[image] for image in contexts):  # a Dockerfile names its base as the manifests do
        for base in base_images(services[name]):
            if builders.get(full_name(base), name) != name:
                additional = services[name]["build"].setdefault("additional_contexts", {})
                additional[base] = f"service:{builders[full_name(base)]}"
    if not project:
        return Application(
            Project(object_name(directory.name), directory, [], {}, model_of(services), {}), documents, False, by_image
        )
    inactive = {
        name: service for name, service in (project.services | project.inactive).items() if name not in services
    }
    project = replace(project, model={**project.model, "services": services}, inactive=inactive)
    return Application(project, documents, False, by_image)


def _add_bases(project: Project, services: dict[str, Service]) -> None:
    """Add the services whose images the builds of ``services`` use, so that they are watched too."""
    names, known = [name for name in services if "build" in services[name]], project.services | project.inactive
    for name in names:  # the list grows during the loop
        for base in bases_of(project, name).values():
            if base not in services and "build" in known.get(base, {}):
                services[base] = known[base]
                names.append(base)


def _images(documents: Sequence[Data]) -> list[str]:
    templates = filter(None, map(template_of, documents))
    return sorted({item["image"] for template in templates for item in containers_of(template) if "image" in item})


def _contexts_of_flags(flags: Sequence[str], images: Sequence[str], directory: Path) -> dict[str, Path]:
    contexts: dict[str, Path] = {}
    for flag in flags:
        name, _, path = flag.partition("=")
        matching = [image for image in images if name in (image, _repository(image), _base_name(image))]
        if not matching:
            fail(f"--image {flag}: no container has that image; the manifests have {', '.join(images) or 'none'}")
        contexts |= dict.fromkeys(matching, (directory / path).resolve())
    return contexts


def _services_with_image(project: Project, image: str) -> list[str]:
    """The watched services with this image, or else those that build one of its name with another registry or tag."""
    services = project.services
    watched = [name for name in services if "build" in services[name] or "develop" in services[name]]
    built = [name for name in watched if "build" in services[name]]
    return [name for name in watched if project.image_of(name) == image] or [
        name for name in built if _base_name(project.image_of(name)) == _base_name(image)
    ]


def _guess_contexts(images: Sequence[str], directory: Path) -> dict[str, Path]:
    """A Dockerfile builds the image that is named after its directory, or the only image of the manifests."""
    contexts = {}
    for image in images:
        for context in (directory / _base_name(image), directory):
            if context.name == _base_name(image) and find_dockerfile(context, None).is_file():
                contexts[image] = context
    if contexts:
        return contexts
    if not find_dockerfile(directory, None).is_file():
        warn(f"no image is built, because {directory} has no Dockerfile: specify one with --image NAME=DIR")
        return {}
    if len({*map(_repository, images)}) != 1:
        fail(f"which image does the Dockerfile build? Specify one with --image: {', '.join(images) or 'there is none'}")
    return dict.fromkeys(images, directory)


def _repository(image: str) -> str:
    return re.sub(r":[^/]*$", "", image.partition("@")[0])


def _base_name(image: str) -> str:
    return _repository(image).rpartition("/")[2]


def _dev_name(image: str) -> str:
    name = image.partition("@")[0]
    return f"{name}:dev" if name == _repository(image) else f"{name}-dev"
