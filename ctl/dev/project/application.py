"""Finds what to deploy, and which of its images to build. Reads files, but changes nothing."""

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from os.path import relpath
from pathlib import Path

from knarr.containers.image_names import repository_of
from knarr.control.api.kinds import by_kind
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import NO_CLUSTER, Release, is_auxiliary
from knarr.ctl.dev.project.charts import read_releases
from knarr.ctl.dev.project.choice import Selection, choose_files
from knarr.ctl.dev.project.compose_files import ComposeFiles
from knarr.ctl.dev.project.discovery.candidates import find_candidates, format_commands, require_choice
from knarr.ctl.dev.project.discovery.dockerfiles import (
    base_name,
    dev_name,
    find_dockerfiles,
    guess_sources,
    image_flag,
    match_by_name,
    sources_of_flags,
)
from knarr.ctl.dev.project.documents import chart_of, containers_of, defined_by, template_of
from knarr.ctl.dev.project.examples import ask_to_create, find_example
from knarr.ctl.dev.project.placeholders import is_placeholder, keys_of_placeholder, set_flag
from knarr.ctl.dev.project.questions import Choose, EnterSetting, Question, UnansweredError, option_for
from knarr.ctl.dev.project.references import named_images
from knarr.ctl.dev.project.skaffold.artifacts import builders_of, find_artifacts, model_of_artifacts
from knarr.ctl.dev.project.skaffold.config import load_config
from knarr.ctl.dev.project.skaffold.manifests import add_rendered_releases, find_releases, merge_modules, read_modules
from knarr.ctl.dev.project.skaffold.pipeline import Pipeline, pipeline_of
from knarr.ctl.dev.project.sources import find_manifests, read_documents
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.compose.build_order import base_images, bases_of, full_name
from knarr.ctl.projects.compose.convert import SEEDER_SUFFIX
from knarr.ctl.projects.compose.local import LocalConversion
from knarr.ctl.projects.compose.model import Service, model_of
from knarr.ctl.projects.compose.project import Project, replicas_of, restart_policy_of
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import warn

HookRunner = Callable[[Pipeline, str, Sequence[Sequence[Document]]], object]
"""Runs the hooks of a phase of the rendering. After it, they get the objects of their modules."""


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
    builders: dict[str, str] = field(default_factory=dict)
    """The service that builds each repository."""
    references: dict[tuple[str, str], set[str]] = field(default_factory=dict)
    """The services whose images an object needs where no sync reaches (``references.py``), by its kind and name."""

    def possible_one_shots(self) -> set[str]:
        """The names of the workloads whose services may exit successfully, which Compose would not restart."""
        services = self.project.services if self.is_converted else {}
        single = {name: service for name, service in services.items() if replicas_of(service) == 1}
        policies = {name: restart_policy_of(service)[0] for name, service in single.items()}
        return {object_name(name) for name, policy in policies.items() if policy in ("", "no", "on-failure")}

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
    try:
        return _load(selection, directory, sources, release, namespace, run_hooks)
    except UnansweredError:
        raise
    except CtlError as err:
        if questions := _ask_for_named_files(str(err), sources):
            raise UnansweredError(questions) from err
        raise


def _load(
    selection: Selection,
    directory: Path,
    sources: set[Path],
    release: Release | None,
    namespace: str | None,
    run_hooks: HookRunner | None,
) -> Application:
    choice = choose_files(selection, directory, sources)
    flags = [*(f"--values={name}" for name in selection.values), *(f"--set={text}" for text in selection.settings)]
    flags += [set_flag(key, value) for key, value in selection.chart_values.items()]
    release = replace(release or Release(NO_CLUSTER, "default"), name=selection.release, flags=flags)
    if choice.skaffold_file:
        file = (directory / choice.skaffold_file).resolve()
        config = load_config(file, directory, selection.profiles, selection.modules, selection.images, sources)
        pipeline = pipeline_of(config, find_artifacts(config, selection.images, directory))
        return _with_artifacts(pipeline, *_render(pipeline, release, namespace, sources, run_hooks), directory)
    compose_files = ComposeFiles(choice, selection, directory, sources)
    if choice.is_compose:
        return _convert(compose_files.load(), sources)
    project = compose_files.load_builds()
    if selection.profiles and not project:
        fail(f"--profile needs a compose.yaml or a skaffold.yaml, and {directory} has none")
    documents, releases = read_documents(choice.manifests, release, sources)
    if not selection.files and not images_of(documents) and (others := _alternatives(directory, choice.manifests)):
        warn(f"there is no workload in {', '.join(map(relpath, choice.manifests))}.{others}")
    application = replace(_with_builds(documents, project, selection.images, directory), releases=releases)
    _check_placeholders(application, selection, directory)
    return application


def load_compose_project(selection: Selection, directory: Path, sources: set[Path], name: str = "") -> Project | None:
    """The Compose project, if it is itself the application. ``name`` replaces its own. Raises CtlError."""
    choice = choose_files(selection, directory, sources)
    return ComposeFiles(choice, selection, directory, sources, name).load() if choice.is_compose else None


def assign_namespaces(documents: Sequence[Document], default: str, required: str | None) -> None:
    """Give each object its final namespace. Raises CtlError if one has another than the ``required`` one of ``-n``."""
    for document in (item for item in documents if not chart_of(item)):  # those of a release already have theirs
        metadata = document.setdefault("metadata", {})
        declared = metadata.pop("namespace", None)
        if by_kind(document["apiVersion"], document["kind"]).namespaced:
            if declared and required not in (None, declared):
                fail(f"{document['kind']} {metadata.get('name')} is in the namespace {declared}: omit -n")
            metadata["namespace"] = declared or default


def _ask_for_named_files(error: str, sources: set[Path]) -> list[Question]:
    """The questions for the missing files that an error names, if the project has examples of them."""
    named = sorted(path for path in sources if f"{path.name}:" in error and not os.path.lexists(path))
    return [ask_to_create(path) for path in named if find_example(path)]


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
        run_hooks(pipeline, "before render", ())
    releases = find_releases(config, images, base, namespace)
    if base.name or (base.flags and not releases):
        fail("a Skaffold configuration names its Helm releases: omit --release, and --values and --set if it has none")
    try:
        modules = read_modules(config, namespace, sources)
        documents = merge_modules(modules)
        rendered, releases = read_releases(releases, sources)
        if not documents and not rendered and not config.profiles and (found := find_manifests(Path.cwd(), sources)):
            warn(f"{config.modules[-1].file} lists no manifests, so {', '.join(map(relpath, found))} is deployed")
            documents, releases = read_documents(found, base, sources)
        if not documents and not rendered:
            profiles = (name for name, is_active in config.profiles.items() if not is_active)
            file, options = config.modules[-1].file, [option_for(("--profile", name)) for name in profiles]
            problem = f"{file} deploys nothing: list your manifests in it."
            if options:
                require_choice(f"{problem} Or choose a profile:", options, f"Which profile of {file} should run?")
            fail(problem + _alternatives(Path.cwd(), [file]))
    except CtlError as err:
        # A dry run skips the hooks, which may generate the very files that are missing.
        if run_hooks or not pipeline.hooks_of("before render"):
            raise
        warn(f"the objects are not known without the hooks before render: {err}")
        return [], []
    if run_hooks:
        run_hooks(pipeline, "after render", add_rendered_releases(config, modules, releases, rendered))
    return documents + rendered, releases


def _with_artifacts(
    pipeline: Pipeline, documents: list[Document], releases: list[Release], directory: Path
) -> Application:
    """An artifact provides the images of its repository, whatever their tag, unless they are pinned by a digest."""
    artifacts, config = pipeline.artifacts, pipeline.config
    builders = builders_of(artifacts)
    by_image = {
        image: [name]
        for image in images_of(documents)
        if "@" not in image and (name := builders.get(repository_of(image)))
    }
    model = model_of_artifacts(artifacts, config)
    is_named = any(repository_of(image) in builders for image in named_images(documents))
    if artifacts and images_of(documents) and not by_image and not is_named:
        names = ", ".join(artifact.data["image"] for artifact in artifacts.values())
        warn(f"no container runs an image that is built ({names}): use the same names in the manifests or values")
    project = Project(object_name(directory.name), directory, [], config.environment, model, {})
    reasons = {name: artifact.source.reason for name, artifact in artifacts.items()}
    return Application(project, documents, False, by_image, releases, reasons, pipeline)


def _convert(project: Project, sources: set[Path]) -> Application:
    if not project.services:
        fail("no service selected: the Compose file has none")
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
    images, is_own = images_of(documents), defined_by(documents)
    named = [image for image in named_images(documents) if image not in images]
    contexts = sources_of_flags(flags, [*images, *named], directory)
    services: dict[str, Service] = {}
    by_image: dict[str, list[str]] = {}
    if project:
        for image in (*images, *named):
            if image not in contexts and (names := _services_with_image(project, image)):
                by_image[image] = names
                services |= {name: project.services[name] for name in names}
        _add_bases(project, services)
    if not flags and not any("build" in service for service in services.values()):
        candidates = images_of([item for item in documents if not is_own(item) and not is_auxiliary(item)]) or images
        contexts = guess_sources({image: images[image] for image in candidates if image not in by_image}, directory)
        contexts |= match_by_name([image for image in named if image not in by_image], directory, contexts)
    # Another tag of a built image needs no second build, since a reference gets that of its repository.
    in_containers = {repository_of(image) for image in (*contexts, *by_image) if image in images}
    contexts = {key: item for key, item in contexts.items() if key in images or repository_of(key) not in in_containers}
    for image, source in contexts.items():
        name = object_name(source.context.name if is_placeholder(image) else base_name(image))
        name += f"-{len(services)}" if name in services else ""
        dockerfile = relpath(source.dockerfile, source.context)
        built = dev_name(name if is_placeholder(image) else image)
        services[name] = {"image": built, "build": {"context": str(source.context), "dockerfile": dockerfile}}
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


def _check_placeholders(application: Application, selection: Selection, directory: Path) -> None:
    """Warn about each placeholder that a build replaces. Raises UnansweredError for the others, which cannot run."""
    questions: list[Question] = []
    needed = [item for item in application.documents if not is_auxiliary(item) and not selection.services]
    for image in filter(is_placeholder, images_of(application.documents)):
        keys = keys_of_placeholder(image, application.releases)
        remedy = "specify " + " ".join(f"--set {key}=NAME" for key in keys) if keys else "write it in the manifest"
        if names := application.services_by_image.get(image):
            built = application.project.image_of(names[0])
            warn(f"the image {image} is a placeholder, so the build {built} runs in its place. To name it, {remedy}")
        elif image in images_of(needed):
            problem = f"the image {image} is a placeholder. To give it a name, {remedy}"
            options = [option_for(image_flag(image, path, directory)) for path in find_dockerfiles(directory)]
            if keys:
                prompt = f"The chart's image {image} is a placeholder. The value of"
                questions += [EnterSetting(problem, f"{prompt} {key}", key, "") for key in keys]
            else:
                problem += f". To build it, run:{format_commands([item.label for item in options])}" if options else ""
                questions.append(Choose(problem, f"The image {image} is a placeholder. What builds it?", options))
    if questions:
        raise UnansweredError(questions)


def _add_bases(project: Project, services: dict[str, Service]) -> None:
    """Add the services whose images the builds of ``services`` use, so that they are watched too."""
    names, known = [name for name in services if "build" in services[name]], project.services | project.inactive
    for name in names:  # the list grows during the loop
        for base in bases_of(project, name).values():
            if base not in services and "build" in known.get(base, {}):
                services[base] = known[base]
                names.append(base)


def images_of(documents: Sequence[Document]) -> dict[str, list[str]]:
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
