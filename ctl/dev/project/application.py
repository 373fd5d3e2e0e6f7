"""Finds what to deploy, and which of its images to build. Reads files, but changes nothing."""

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from os.path import relpath
from pathlib import Path

from knarr.containers.image_names import repository_of
from knarr.control.api.kinds import by_kind
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.objects.charts import NO_CLUSTER, Release, is_auxiliary
from knarr.ctl.dev.project.builds import find_builds
from knarr.ctl.dev.project.charts import Objects, read_releases
from knarr.ctl.dev.project.choice import Choice, Selection, choose_files, has_default_compose_file
from knarr.ctl.dev.project.compose_files import ComposeFiles
from knarr.ctl.dev.project.discovery.candidates import Format, find_candidates
from knarr.ctl.dev.project.discovery.dockerfiles import find_dockerfiles, image_flag, rank_pairs
from knarr.ctl.dev.project.documents import chart_of, images_of, name_empty_images
from knarr.ctl.dev.project.examples import ask_to_create, find_example, find_missing_file, offer_compose_file
from knarr.ctl.dev.project.placeholders import keys_of_placeholder, set_flag
from knarr.ctl.dev.project.questions import (
    Choose,
    EnterVariable,
    Flag,
    Question,
    UnansweredError,
    format_options,
    option_for,
    require_choice,
)
from knarr.ctl.dev.project.references import named_images
from knarr.ctl.dev.project.skaffold.artifacts import builders_of, find_artifacts, model_of_artifacts
from knarr.ctl.dev.project.skaffold.config import Config, load_config
from knarr.ctl.dev.project.skaffold.manifests import add_rendered_releases, find_releases, merge_modules, read_modules
from knarr.ctl.dev.project.skaffold.pipeline import Pipeline, pipeline_of
from knarr.ctl.dev.project.sources import find_manifests, read_documents
from knarr.ctl.dev.project.subcharts import DownloadError
from knarr.ctl.dev.project.tokens import is_placeholder
from knarr.ctl.lib.errors import CtlError, causes, fail
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.compose.convert import HOOK_SUFFIX, SEEDER_SUFFIX
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import warn

HookRunner = Callable[[Pipeline, str, Sequence[Sequence[Document]]], object]
"""A callback that runs the Skaffold hooks before or after rendering.

After rendering, its last argument holds the rendered objects of each module.
"""


@dataclass(frozen=True)
class Application:
    """The Kubernetes objects to deploy, plus a Compose project that describes how to build their images."""

    project: Project
    documents: list[Document]
    is_compose: bool
    """Whether the application is defined by a Compose file instead of Kubernetes manifests or charts."""
    services_by_image: dict[str, list[str]] = field(default_factory=dict)
    """Maps each image name in the manifests to the services that provide the image."""
    releases: Sequence[Release] = ()
    """The Helm releases in deployment order. A preview of their objects is included in ``documents``."""
    build_reasons: dict[str, str] = field(default_factory=dict)
    """For each service, the reason why its Dockerfile was chosen. Builds from a Compose file have no entry."""
    pipeline: Pipeline | None = None
    """The Skaffold configuration, or None if the application does not use Skaffold."""
    builders: dict[str, str] = field(default_factory=dict)
    """Maps each image repository to the service that builds it."""
    references: dict[tuple[str, str], set[str]] = field(default_factory=dict)
    """Maps an object's kind and name to the services whose images it refers to.

    Only references that file sync cannot update are included, such as an image field in a custom resource.
    """

    def service_of(self, container: Document) -> str | None:
        """Return the service that provides a container's image, preferring a service named like the container."""
        candidates = self.services_by_image.get(container.get("image", ""), [])
        own_name = container.get("name") or ""
        for name in (own_name, own_name.removesuffix(SEEDER_SUFFIX), HOOK_SUFFIX.sub("", own_name)):
            for candidate in candidates:
                if object_name(candidate) == name:
                    return candidate
        return candidates[0] if candidates else None


def load_application(
    selection: Selection,
    directory: Path,
    sources: set[Path],
    release: Release | None = None,
    namespace: str | None = None,
    run_hooks: HookRunner | None = None,
) -> Application:
    """Load the application in ``directory``, and add the files that define it to ``sources``.

    ``release`` specifies the cluster and namespace for rendering charts. ``namespace`` is the value of ``-n``. Raises
    CtlError.
    """
    try:
        choice = choose_files(selection, directory, sources)
        release = replace(
            release or Release(NO_CLUSTER, "default"), name=selection.release, flags=_helm_flags(selection)
        )
        if choice.skaffold_file:
            pipeline = _load_pipeline(choice, selection, directory, sources)
            objects = _render(pipeline, release, namespace, sources, run_hooks)
            return _with_artifacts(pipeline, objects, directory)
        if choice.is_compose:
            return Application(ComposeFiles(choice, selection, directory, sources).load(), [], is_compose=True)
        return _load_manifests(choice, selection, directory, sources, release)
    except UnansweredError:
        raise
    except CtlError as err:
        missing = find_missing_file(err)
        # A broken symbolic link does not count as missing.
        if missing and missing in sources and not os.path.lexists(missing) and find_example(missing):
            raise UnansweredError([ask_to_create(missing)]) from err
        if any(isinstance(cause, DownloadError) for cause in causes(err)):
            problem, _, remedies = str(err).partition("\n")
            err.args = (f"{problem}{_suggest_without_chart(directory)}\n{remedies}",)
        raise


def load_compose_project(selection: Selection, directory: Path, sources: set[Path], name: str = "") -> Project | None:
    """Load the Compose project, or return None if the application has another format. Raises CtlError.

    ``name`` overrides the project name.
    """
    choice = choose_files(selection, directory, sources)
    if not choice.is_compose:
        return None
    return ComposeFiles(choice, selection, directory, sources, name).load()


def assign_namespaces(documents: Sequence[Document], default: str, required: str | None) -> None:
    """Set the namespace of each namespaced object that is not part of a Helm release.

    Raises CtlError if an object declares a namespace other than ``required``, the value of ``-n``.
    """
    for document in documents:
        if chart_of(document):  # the objects of a release already have theirs
            continue
        metadata = document.setdefault("metadata", {})
        declared = metadata.pop("namespace", None)
        if not by_kind(document["apiVersion"], document["kind"]).namespaced:
            continue
        if declared and required not in (None, declared):
            subject = f"{document['kind']} {metadata.get('name')}"
            fail(f"{subject} is in the namespace {declared}: omit -n")
        metadata["namespace"] = declared or default


def guessed_flags(application: Application, directory: Path) -> list[Flag]:
    """Return ``--image`` flags that reproduce the automatically detected builds.

    A suggested command needs these flags, because any ``--image`` flag disables detection.
    """
    flags = []
    for image, services in application.services_by_image.items():
        builder = services[0]
        if builder in application.build_reasons:
            dockerfile = dockerfile_of(application.project, builder)
            flags.append(image_flag(image, dockerfile, directory))
    return flags


def dockerfile_of(project: Project, name: str) -> Path:
    build = project.services[name].get("build", {})
    context = Path(build.get("context", ""))
    dockerfile = context / build.get("dockerfile", "Dockerfile")
    return find_dockerfile(context, str(dockerfile)).resolve()


def _helm_flags(selection: Selection) -> list[str]:
    flags = [f"--values={name}" for name in selection.values]
    flags += [f"--set={text}" for text in selection.settings]
    flags += [set_flag(key, value) for key, value in selection.chart_values.items()]
    return flags


def _suggest_without_chart(directory: Path) -> str:
    """Return advice on how to run the project without its Helm chart, or an empty string if there is no way."""
    for candidate in find_candidates(directory):
        if candidate.format is not Format.CHART and candidate.is_suitable and not candidate.flaw:
            return f"\nTo run the project without the chart:\n  {candidate.option.label}"
    offer = None if has_default_compose_file(directory) else offer_compose_file(directory)
    return (
        f"\nTo run only the Dockerfile, without the chart:\n  {offer.command} && {suggest('ctl dev')}" if offer else ""
    )


# -- Skaffold -------------------------------------------------------------------------------------


def _load_pipeline(choice: Choice, selection: Selection, directory: Path, sources: set[Path]) -> Pipeline:
    file = (directory / choice.skaffold_file).resolve()
    images = selection.images
    config = load_config(file, directory, selection.profiles, selection.modules, images, sources)
    artifacts = find_artifacts(config, images, directory)
    return pipeline_of(config, artifacts)


def _require_helm_files(config: Config, releases: Sequence[Release], base: Release, sources: set[Path]) -> None:
    """Raise UnansweredError if a file in valuesFiles or setFiles is missing, which is common if Git ignores it."""
    listed = dict.fromkeys(file for release in releases for file in release.files() if file not in base.files())
    sources.update(listed)
    names = dict.fromkeys(os.path.relpath(module.file) for module in config.modules)
    reason = f"{' or '.join(names)} passes it to Helm"
    questions = [ask_to_create(file, reason) for file in listed if not os.path.lexists(file)]
    if questions:
        raise UnansweredError(questions)


def _render(
    pipeline: Pipeline, base: Release, namespace: str | None, sources: set[Path], run_hooks: HookRunner | None
) -> Objects:
    """Render the manifests and Helm releases of a Skaffold configuration, and run its render hooks."""
    config = pipeline.config
    for text in config.findings.warnings:
        warn(text)
    if run_hooks:
        run_hooks(pipeline, "before render", ())
    releases = find_releases(config, _artifact_images(pipeline), base, namespace)
    if base.name or (base.flags and not releases):
        fail("a Skaffold configuration names its Helm releases: omit --release, and --values and --set if it has none")
    try:
        modules = read_modules(config, namespace, sources)
        documents = merge_modules(modules)
        _require_helm_files(config, releases, base, sources)
        rendered, releases = read_releases(releases, sources)
        if not documents and not rendered:
            documents, releases = _read_unlisted_manifests(config, base, sources)
    except CtlError as err:
        # A dry run skips the hooks, which may generate the very files that are missing.
        if run_hooks or not pipeline.hooks_of("before render"):
            raise
        warn(f"the objects are not known without the hooks before render: {err}")
        return Objects([], [])
    if run_hooks:
        objects_by_module = add_rendered_releases(config, modules, releases, rendered)
        run_hooks(pipeline, "after render", objects_by_module)
    return Objects(documents + rendered, releases)


def _read_unlisted_manifests(config: Config, base: Release, sources: set[Path]) -> Objects:
    """Read manifests from the default locations when skaffold.yaml lists none. Raises CtlError."""
    file = config.modules[-1].file
    found = [] if config.profiles else find_manifests(Path.cwd(), sources)
    if found:
        warn(f"{file} lists no manifests, so {', '.join(map(relpath, found))} is deployed")
        objects = read_documents(found, base, sources)
        if objects.documents:
            return objects
    problem = f"{file} deploys nothing: list your manifests in it."
    options = [option_for(("--profile", name)) for name in config.inactive_profiles()]
    if options:
        require_choice(f"{problem} Or choose a profile:", options, f"Which profile of {file} should run?")
    fail(problem)


def _artifact_images(pipeline: Pipeline) -> list[str]:
    return [artifact.data["image"] for artifact in pipeline.artifacts.values()]


def _with_artifacts(pipeline: Pipeline, objects: Objects, directory: Path) -> Application:
    """Create the application for a Skaffold project, matching images to artifacts by repository.

    Images that are pinned by digest are not matched.
    """
    artifacts = pipeline.artifacts
    builders = builders_of(artifacts)
    name_empty_images(objects.documents)
    images = images_of(objects.documents)
    services_by_image = {}
    for image in images:
        if "@" not in image and (builder := builders.get(repository_of(image))):
            services_by_image[image] = [builder]
    model = model_of_artifacts(artifacts, pipeline.config)
    referenced = named_images(objects.documents)
    is_referenced = any(repository_of(image) in builders for image in referenced)
    if artifacts and images and not services_by_image and not is_referenced:
        names = ", ".join(_artifact_images(pipeline))
        warn(f"no container runs an image that is built ({names}): use the same names in the manifests or values")
    environment = pipeline.config.environment
    for image in filter(is_placeholder, images.keys() - services_by_image.keys()):
        warn(f"the image {image} is a placeholder: replace it with the name of an artifact")
    return Application(
        project=Project(object_name(directory.name), directory, [], environment, model, {}),
        documents=objects.documents,
        is_compose=False,
        services_by_image=services_by_image,
        releases=objects.releases,
        build_reasons={name: artifact.source.reason for name, artifact in artifacts.items()},
        pipeline=pipeline,
    )


# -- manifests and charts -------------------------------------------------------------------------


def _load_manifests(
    choice: Choice, selection: Selection, directory: Path, sources: set[Path], release: Release
) -> Application:
    compose = ComposeFiles(choice, selection, directory, sources).load_builds()
    if selection.profiles and not compose:
        fail(f"--profile needs a compose.yaml or a skaffold.yaml, and {directory} has none")
    objects = read_documents(choice.manifests, release, sources)
    builds = find_builds(objects.documents, compose, selection.images, directory)
    application = Application(
        project=builds.to_project(compose, directory),
        documents=objects.documents,
        is_compose=False,
        services_by_image=builds.services_by_image,
        releases=objects.releases,
        build_reasons=builds.reasons,
    )
    _check_placeholders(application, selection, directory)
    return application


def _check_placeholders(application: Application, selection: Selection, directory: Path) -> None:
    """Check placeholder image names, such as ``${IMAGE}``, and warn if a detected build replaces one.

    Raises UnansweredError if a required placeholder has no build.
    """
    needed = [] if selection.services else [item for item in application.documents if not is_auxiliary(item)]
    questions: list[Question] = []
    for image in filter(is_placeholder, images_of(application.documents)):
        keys = keys_of_placeholder(image, application.releases)
        services = application.services_by_image.get(image)
        if services and not selection.images:
            built = application.project.image_of(services[0])
            remedy = f". To name it, specify {_name_flags(keys)}" if keys else ""
            warn(f"the image {image} is a placeholder, so the build {built} runs instead{remedy}")
        elif not services and image in images_of(needed):
            guessed = [] if selection.images else guessed_flags(application, directory)
            questions += _ask_about_placeholder(image, keys, guessed, directory)
    if questions:
        raise UnansweredError(questions)


def _name_flags(keys: Sequence[str]) -> str:
    return " ".join(f"--set {key}=NAME" for key in keys)


def _ask_about_placeholder(image: str, keys: Sequence[str], guessed: Sequence[Flag], directory: Path) -> list[Question]:
    """Return questions that resolve a placeholder image by choosing a Dockerfile or setting chart values."""
    problem = f"the image {image} is a placeholder"
    dockerfiles = find_dockerfiles(directory, may_be_unrelated=True)
    pairs, has_default = rank_pairs([image], dockerfiles, directory)
    options = [option_for(*guessed, image_flag(image, path, directory)) for _, path in pairs]
    if keys:
        problem += f". To give it a name, specify {_name_flags(keys)}"
    elif not options:
        problem += ", and no Dockerfile can build it: write an image's name in the manifest"
    if options:
        problem += f". To build it, run:{format_options(options)}"
    elif keys:
        prompt = f"The chart's image {image} is a placeholder. The value of"
        return [EnterVariable(problem, f"{prompt} {key}:", key, is_for_chart=True) for key in keys]
    prompt = f"The image {image} is a placeholder. What builds it?"
    return [Choose(problem, prompt, options, has_default=has_default)]
