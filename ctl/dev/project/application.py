"""Finds what to deploy, and which of its images to build. Reads files, but changes nothing."""

import os
import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from os.path import relpath
from pathlib import Path

from knarr.containers.image_names import repository_of
from knarr.control.api.kinds import by_kind
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import NO_CLUSTER, Release, is_auxiliary
from knarr.ctl.dev.project.charts import read_releases
from knarr.ctl.dev.project.choice import Choice, Selection, choose_files, has_default_compose_file
from knarr.ctl.dev.project.discovery.candidates import find_candidates, format_commands
from knarr.ctl.dev.project.discovery.dockerfiles import base_name, dev_name, guess_sources, sources_of_flags
from knarr.ctl.dev.project.documents import chart_of, containers_of, defined_by, template_of
from knarr.ctl.dev.project.skaffold.artifacts import find_artifacts, model_of_artifacts
from knarr.ctl.dev.project.skaffold.config import load_config
from knarr.ctl.dev.project.skaffold.manifests import find_releases, read_objects
from knarr.ctl.dev.project.skaffold.pipeline import Pipeline, pipeline_of
from knarr.ctl.dev.project.sources import find_manifests, read_documents
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.compose.build_order import base_images, bases_of, full_name
from knarr.ctl.projects.compose.convert import SEEDER_SUFFIX
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.compose.local import LocalConversion
from knarr.ctl.projects.compose.model import Service, model_of
from knarr.ctl.projects.compose.project import Project, may_be_one_shot
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import warn

ENV_TEMPLATES = tuple(
    pattern.format(word)
    for word in ("example", "sample", "template", "dist", "default")
    for pattern in (".env.{}", ".env-{}", ".env_{}", "{}.env", "env.{}")
)
"""The names of the examples for a file .env."""

HookRunner = Callable[[Pipeline, str], object]
"""Runs the hooks of a phase."""


@dataclass(frozen=True)
class Application:
    """The objects to deploy, and a project whose services describe how their images are built and watched."""

    project: Project
    documents: list[Document]
    is_converted: bool
    """Whether the objects come from the project itself, instead of from manifests."""
    services_by_image: dict[str, list[str]] = field(default_factory=dict)
    """The services that provide each image, by its name in the objects."""
    releases: Sequence[Release] = ()
    """The Helm releases, in order. ``documents`` has a preview of their objects (``charts.py``)."""
    build_reasons: dict[str, str] = field(default_factory=dict)
    """Why each service is built from its Dockerfile, unless a Compose file says so."""
    pipeline: Pipeline | None = None
    """The Skaffold configuration, if that defines the application."""

    def possible_one_shots(self) -> set[str]:
        """The names of the workloads whose services may exit successfully, which Compose would not restart."""
        services = self.project.services if self.is_converted else {}
        return {object_name(name) for name, service in services.items() if may_be_one_shot(service)}

    def service_of(self, container: Document) -> str | None:
        """The service that provides a container's image. Among several, the one of the same name is preferred."""
        candidates = self.services_by_image.get(container["image"], [])
        own = container["name"], container["name"].removesuffix(SEEDER_SUFFIX)
        named = [name for text in own for name in candidates if object_name(name) == text]
        return next(iter(named or candidates), None)


def load_application(
    selection: Selection,
    directory: Path,
    sources: set[Path],
    release: Release | None = None,
    namespace: str | None = None,
    run_hooks: HookRunner | None = None,
) -> Application:
    """Read the application in ``directory``, and add the files that define it to ``sources``. Raises CtlError.

    ``release`` has the cluster and the namespace for which charts are rendered. ``namespace`` is that of ``-n``.
    """
    choice = choose_files(selection, directory, sources)
    flags = [*(f"--values={name}" for name in selection.values), *(f"--set={text}" for text in selection.settings)]
    release = replace(release or Release(NO_CLUSTER, "default"), name=selection.release, flags=flags)
    if choice.skaffold_file:
        file = (directory / choice.skaffold_file).resolve()
        config = load_config(file, directory, selection.profiles, selection.modules, selection.images, sources)
        pipeline = pipeline_of(config, find_artifacts(config, selection.images, directory))
        return _with_artifacts(pipeline, *_render(pipeline, release, namespace, sources, run_hooks), directory)
    project = None
    if choice.compose_files or has_default_compose_file(directory):
        project = _load_project(choice, selection, directory, sources)
    elif selection.profiles:
        fail(f"--profile needs a compose.yaml or a skaffold.yaml, and {directory} has none")
    if project and choice.is_compose:
        if selection.images:
            fail("--image is for manifests: specify them with -f or -k")
        return _convert(project, sources)
    documents, releases = read_documents(choice.manifests, release, sources)
    if not selection.files and not _images(documents) and (others := _alternatives(directory, choice.manifests)):
        warn(f"there is no workload in {', '.join(map(relpath, choice.manifests))}.{others}")
    return replace(_with_builds(documents, project, selection.images, directory), releases=releases)


def load_compose_project(selection: Selection, directory: Path, sources: set[Path]) -> Project | None:
    """The Compose project, if it is itself the application. Raises CtlError."""
    choice = choose_files(selection, directory, sources)
    return _load_project(choice, selection, directory, sources) if choice.is_compose and not selection.images else None


def assign_namespaces(documents: Sequence[Document], default: str, required: str | None) -> None:
    """Give each object its final namespace. Raises CtlError if one has another than the ``required`` one of ``-n``."""
    for document in (item for item in documents if not chart_of(item)):  # those of a release already have theirs
        metadata = document.setdefault("metadata", {})
        declared = metadata.pop("namespace", None)
        if by_kind(document["apiVersion"], document["kind"]).namespaced:
            if declared and required not in (None, declared):
                fail(f"{document['kind']} {metadata.get('name')} is in the namespace {declared}: omit -n")
            metadata["namespace"] = declared or default


def _load_project(choice: Choice, selection: Selection, directory: Path, sources: set[Path]) -> Project:
    """Many projects expect a copy of their example .env file, so a problem comes with that remedy."""
    warnings: list[str] = []
    try:
        options = Options(choice.compose_files, profiles=selection.profiles)
        project = load(options, directory, os.environ, warnings.append, (), sources)
    except CtlError as err:
        fail("\n".join([str(err), *_env_file_remedies(sources)]))
    finally:
        for text in warnings:
            warn(text)
    for text in _env_file_remedies(sources) if warnings or not project.services else ():
        warn(text)
    return project


def _env_file_remedies(sources: set[Path]) -> list[str]:
    remedies = []
    for path in sorted(path for path in sources if "env" in path.name and not path.exists()):
        names = (name for name in ENV_TEMPLATES if ".env" in name or path.name == ".env")  # env.example is for .env
        templates = (path.with_name(name.replace(".env", path.name)) for name in names)
        if template := next(filter(Path.is_file, templates), None):
            command = shlex.join(["cp", relpath(template), relpath(path)])
            remedies.append(f"{relpath(path)} is missing. To create it from the project's example, run: {command}")
    return remedies


def _alternatives(directory: Path, chosen: Sequence[str]) -> str:
    commands = [item.command for item in find_candidates(directory) if item.files != [*map(relpath, chosen)]]
    return f" The project also has:{format_commands(commands)}" if commands else ""


def _render(
    pipeline: Pipeline, base: Release, namespace: str | None, sources: set[Path], run_hooks: HookRunner | None
) -> tuple[list[Document], list[Release]]:
    """The objects and releases of a Skaffold configuration."""
    config, images = pipeline.config, [artifact.data["image"] for artifact in pipeline.artifacts.values()]
    for text in config.findings.warnings:
        warn(text)
    if run_hooks:
        run_hooks(pipeline, "before render")
    releases = find_releases(config, images, base, namespace)
    if base.name or (base.flags and not releases):
        fail("a Skaffold configuration names its Helm releases: omit --release, and --values and --set if it has none")
    try:
        documents = read_objects(config, namespace, sources)
        rendered, releases = read_releases(releases, sources)
        if not documents and not rendered and not config.profiles and (found := find_manifests(Path.cwd(), sources)):
            warn(f"{config.modules[-1].file} lists no manifests, so {', '.join(map(relpath, found))} is deployed")
            documents, releases = read_documents(found, base, sources)
        if not documents and not rendered:
            profiles = (name for name, is_active in config.profiles.items() if not is_active)
            commands = format_commands([shlex.join(["ctl", "dev", "--profile", name]) for name in profiles])
            others = (
                f" Or choose a profile:{commands}" if commands else _alternatives(Path.cwd(), [config.modules[-1].file])
            )
            fail(f"{config.modules[-1].file} deploys nothing: list your manifests in it.{others}")
    except CtlError as err:
        # A dry run skips the hooks, which may generate the very files that are missing.
        if run_hooks or not pipeline.hooks_of("before render"):
            raise
        warn(f"the objects are not known without the hooks before render: {err}")
        return [], []
    if run_hooks:
        run_hooks(pipeline, "after render")
    return documents + rendered, releases


def _with_artifacts(
    pipeline: Pipeline, documents: list[Document], releases: list[Release], directory: Path
) -> Application:
    """An artifact provides the images of its repository, whatever their tag, unless they are pinned by a digest."""
    artifacts, config = pipeline.artifacts, pipeline.config
    builders = {repository_of(artifact.image): name for name, artifact in artifacts.items()}
    by_image = {
        image: [name]
        for image in _images(documents)
        if "@" not in image and (name := builders.get(repository_of(image)))
    }
    model = model_of_artifacts(artifacts, config)
    if artifacts and _images(documents) and not by_image:
        names = ", ".join(artifact.data["image"] for artifact in artifacts.values())
        warn(f"no container runs an image that is built ({names}): use the same names in the manifests or values")
    project = Project(object_name(directory.name), directory, [], config.environment, model, {})
    reasons = {name: artifact.source.reason for name, artifact in artifacts.items()}
    return Application(project, documents, False, by_image, releases, reasons, pipeline)


def _convert(project: Project, sources: set[Path]) -> Application:
    if not project.services:
        profiles = sorted({name for service in project.inactive.values() for name in service.get("profiles", ())})
        fail(f"no service selected: activate a profile with --profile: {', '.join(profiles) or 'there is none'}")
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


def _with_builds(
    documents: list[Document], project: Project | None, flags: Sequence[str], directory: Path
) -> Application:
    """Find the source of each image: in ``--image``, else in the Compose project, else in a Dockerfile."""
    images, is_own = _images(documents), defined_by(documents)
    contexts = sources_of_flags(flags, [*images], directory)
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
        contexts = guess_sources({image: images[image] for image in candidates if image not in by_image}, directory)
    for image, source in contexts.items():
        name = object_name(base_name(image))
        name += f"-{len(services)}" if name in services else ""
        dockerfile = relpath(source.dockerfile, source.context)
        services[name] = {"image": dev_name(image), "build": {"context": str(source.context), "dockerfile": dockerfile}}
        by_image[image] = [name]
    builders = {full_name(image): names[0] for image, names in by_image.items() if "build" in services[names[0]]}
    for (name,) in (by_image[image] for image in contexts):  # a Dockerfile names its base as the manifests do
        for base in base_images(services[name]):
            if builders.get(full_name(base), name) != name:
                additional = services[name]["build"].setdefault("additional_contexts", {})
                additional[base] = f"service:{builders[full_name(base)]}"
    project = project or Project(object_name(directory.name), directory, [], {}, model_of({}), {})
    inactive = {
        name: service for name, service in (project.services | project.inactive).items() if name not in services
    }
    project = replace(project, model={**project.model, "services": services}, inactive=inactive)
    reasons = {by_image[image][0]: source.reason for image, source in contexts.items()}
    return Application(project, documents, False, by_image, build_reasons=reasons)


def _add_bases(project: Project, services: dict[str, Service]) -> None:
    """Add the services whose images the builds of ``services`` use, so that they are watched too."""
    names, known = [name for name in services if "build" in services[name]], project.services | project.inactive
    for name in names:  # the list grows during the loop
        for base in bases_of(project, name).values():
            if base not in services and "build" in known.get(base, {}):
                services[base] = known[base]
                names.append(base)


def _images(documents: Sequence[Document]) -> dict[str, list[str]]:
    """The images in alphabetical order, each with the names of the workloads that run it."""
    images: dict[str, list[str]] = {}
    for document in documents:
        for container in containers_of(template) if (template := template_of(document)) else ():
            if container.get("image"):
                images.setdefault(container["image"], []).append((document.get("metadata") or {}).get("name", ""))
    return dict(sorted(images.items()))


def _services_with_image(project: Project, image: str) -> list[str]:
    """The watched services with this image, or else those that build one of its name with another registry or tag."""
    services = project.services
    watched = [name for name in services if "build" in services[name] or "develop" in services[name]]
    built = [name for name in watched if "build" in services[name]]
    return [name for name in watched if project.image_of(name) == image] or [
        name for name in built if base_name(project.image_of(name)) == base_name(image)
    ]
