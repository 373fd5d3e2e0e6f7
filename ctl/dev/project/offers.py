"""Finds the questions for a project that loads, but may not run as its developer wants. Changes nothing."""

import re
from collections.abc import Iterator, Sequence
from itertools import islice
from os.path import relpath
from pathlib import Path

from knarr.ctl.dev.project.application import Application, images_of
from knarr.ctl.dev.project.choice import Choice, Selection
from knarr.ctl.dev.project.compose_files import ComposeFiles
from knarr.ctl.dev.project.discovery.candidates import Candidate, Format, find_candidates, format_commands
from knarr.ctl.dev.project.discovery.dockerfiles import find_dockerfiles, image_flag, is_public
from knarr.ctl.dev.project.discovery.files import has_compose_name, peek_mapping, project_files, words_of
from knarr.ctl.dev.project.placeholders import is_placeholder, keys_of_placeholder
from knarr.ctl.dev.project.questions import Choose, EnterSetting, Flag, Option, Question, option_for
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name

NO_OWN_CODE = "No service would run the code of this directory, so your edits would have no effect."
OPTIONS_MAX = 9
FILES_MAX = 500
"""How many files of a mounted directory are searched for code."""
_CODE = re.compile(r"\.(py|[cm]?[jt]sx?|rb|php|go|rs|java|kt|cs|exs?|pl|lua|html?|vue|svelte)")
_DEVELOPMENT = {"dev", "devel", "develop", "development", "local"}


def find_offers(application: Application, choice: Choice, selection: Selection, directory: Path) -> list[Question]:
    """The first question's answer may make the others needless."""
    if not application.is_converted:
        return [*_for_objects(application, choice, selection, directory), *_for_placeholders(application, directory)]
    env_files = ComposeFiles(choice, selection, directory, set()).find_offers()
    return [*_for_compose(application.project, selection, directory), *env_files]


def runs_own_code(project: Project, directory: Path) -> bool:
    """Whether a service is built from the directory, or gets code from it by a mount or a watch rule."""
    for service in project.services.values():
        if "develop" in service or Path(service.get("build", {}).get("context", "")).is_absolute():
            return True
        mounts = [Path(item.get("source", "")) for item in service.get("volumes", ()) if item["type"] == "bind"]
        if any(_has_code(path) for path in mounts if path.is_relative_to(directory)):
            return True
    return False


def _has_code(path: Path) -> bool:
    files = islice(project_files(path), FILES_MAX) if path.is_dir() else [path]
    return any(_CODE.fullmatch(file.suffix) for file in files)


# -- Compose ----------------------------------------------------------------------------------------------------------


def _for_compose(project: Project, selection: Selection, directory: Path) -> Iterator[Question]:
    overlays = [] if selection.files else [*_overlays(project)]
    if runs_own_code(project, directory):
        if overlays:
            names = ", ".join(relpath(path) for path in project.files)
            problem = f"The project also has a file for development. To use it, run:{_commands(overlays)}"
            yield Choose(problem, "The project has a file for development. What should run?", overlays, f"only {names}")
        return
    dockerfiles = find_dockerfiles(directory)
    options = [*overlays, *_building_profiles(project)]
    if dockerfiles and not selection.files:
        options += _other_applications(directory, [relpath(path) for path in project.files])
    files = [("-f", relpath(path)) for path in project.files] if project.directory != directory else []
    images = [image for image in dict.fromkeys(map(project.image_of, project.services)) if not is_public(image)]
    builds = [image_flag(image, path, directory) for image in images for path in dockerfiles]
    options += [option_for(*files, flag) for flag in builds]
    if options:
        yield _offer_own_code(options)
    elif dockerfiles:
        remedy = f"To run {relpath(dockerfiles[0])}, add a service with a build section to the Compose file."
        yield Question(f"{NO_OWN_CODE} {remedy}", "")


def _overlays(project: Project) -> Iterator[Option]:
    """The files for development beside the project's, each on top of these or by itself, as its services allow."""
    base = [("-f", relpath(path)) for path in project.files]
    for path in sorted(project.directory.glob("*.y*ml")):
        if path in project.files or not has_compose_name(path) or _DEVELOPMENT.isdisjoint(words_of(path.name)):
            continue
        services = peek_mapping(path).get("services")
        if not isinstance(services, dict):
            continue
        own = "-f", relpath(path)
        overlay, alone = option_for(*base, own), option_for(own)
        keys = {name: {*item} if isinstance(item, dict) else set() for name, item in services.items()}
        is_complete = all({"image", "build"} & item for item in keys.values())
        if not is_complete or not any("build" in item for item in keys.values()):
            yield overlay
            continue
        # A file that extends another has no reason to repeat the images of services that it does not build.
        repeats = any("build" not in keys[name] for name in keys.keys() & project.services.keys())
        yield from (alone, overlay) if repeats or keys.keys() >= project.services.keys() else (overlay, alone)


def _building_profiles(project: Project) -> list[Option]:
    services = [service for service in project.inactive.values() if "build" in service]
    profiles = dict.fromkeys(name for service in services for name in service.get("profiles", ()))
    return [option_for(("--profile", name)) for name in profiles]


# -- manifests, charts and Skaffold -----------------------------------------------------------------------------------


def _for_objects(application: Application, choice: Choice, selection: Selection, directory: Path) -> list[Question]:
    project, images = application.project, images_of(application.documents)
    if not images and not application.pipeline:
        return offer_alternatives("There is no workload in", choice, selection, directory)
    unbuilt = [image for image in images if image not in application.services_by_image and not is_public(image)]
    has_builds = bool(application.services_by_image or application.references)
    if has_builds and (not unbuilt or application.pipeline or selection.images):
        return []
    used = {_dockerfile_of(project, name) for name in project.services}
    dockerfiles = [path for path in find_dockerfiles(directory) if path not in used]
    if not dockerfiles:
        return []
    if has_builds:
        return [*_match_images(unbuilt, dockerfiles, _guessed_flags(application, directory), directory)]
    if application.pipeline:
        profiles = [name for name, is_active in application.pipeline.config.profiles.items() if not is_active]
        options = [option_for(("--profile", name)) for name in profiles]
    elif len(unbuilt) > 1 and len(dockerfiles) > 1:
        return [Question(NO_OWN_CODE, ""), *_match_images(unbuilt, dockerfiles, [], directory)]
    else:
        flags = [image_flag(image, path, directory) for image in unbuilt or images for path in dockerfiles]
        options = [*map(option_for, flags)]
    if not selection.files:
        options += _other_applications(directory, [*map(relpath, choice.files)])
    return [_offer_own_code(options) if options else Question(NO_OWN_CODE, "")]


def offer_alternatives(fault: str, choice: Choice, selection: Selection, directory: Path) -> list[Question]:
    """Offer the other candidates, if the files that ``ctl dev`` has chosen by itself have a ``fault``."""
    chosen = [*map(relpath, choice.files)]
    candidates = [] if selection.files else find_candidates(directory)
    options = [item.option for item in candidates if not item.doubt and {*item.files}.isdisjoint(chosen)]
    names = ", ".join(chosen)
    prompt = f"{fault} {names}. What should run?"
    return [Choose("", prompt, options[:OPTIONS_MAX], f"{names} anyway")] if options else []


def _match_images(
    images: Sequence[str], dockerfiles: Sequence[Path], guessed: Sequence[Flag], directory: Path
) -> Iterator[Question]:
    """One question for each image, or for each Dockerfile if there are fewer of these."""

    def option(label: str, image: str, path: Path) -> Option:
        return Option(label, [*guessed, image_flag(image, path, directory)])

    names = ", ".join(map(relpath, dockerfiles))
    problem = f"{', '.join(images)} would be pulled, and no image is built from {names}. To change that, specify "
    problem += "--image NAME=DOCKERFILE for each of your images."
    if len(images) <= len(dockerfiles):
        for image in images:
            options = [option(relpath(path), image, path) for path in dockerfiles]
            yield Choose(problem, f"Which Dockerfile builds {image}?", options, "none: pull the image")
        return
    for path in dockerfiles:
        options = [option(image, image, path) for image in images]
        yield Choose(problem, f"Which image does {relpath(path)} build?", options, "none")


def _guessed_flags(application: Application, directory: Path) -> list[Flag]:
    """The flags for the builds that were guessed, since ``--image`` turns guessing off."""
    builders = {image: names[0] for image, names in application.services_by_image.items()}
    guessed = {image: name for image, name in builders.items() if name in application.build_reasons}
    return [image_flag(image, _dockerfile_of(application.project, name), directory) for image, name in guessed.items()]


def _dockerfile_of(project: Project, name: str) -> Path:
    build = project.services[name].get("build", {})
    context = Path(build.get("context", ""))
    return find_dockerfile(context, str(context / build.get("dockerfile", "Dockerfile"))).resolve()


def _for_placeholders(application: Application, directory: Path) -> Iterator[Question]:
    """The load has warned about these images, which are built under another name."""
    for image in filter(is_placeholder, application.services_by_image):
        for key in keys_of_placeholder(image, application.releases):
            default = "dev" if re.search("tag|version", key.lower()) else object_name(directory.name)
            yield EnterSetting("", f"The chart's image {image} is a placeholder. The value of {key}", key, default)


# -- both -------------------------------------------------------------------------------------------------------------


def _offer_own_code(options: Sequence[Option]) -> Choose:
    options = [*{option.label: option for option in options}.values()][:OPTIONS_MAX]
    problem = f"{NO_OWN_CODE} To run it, choose one:{_commands(options)}"
    return Choose(problem, f"{NO_OWN_CODE} What should run?", options, "the published images")


def _other_applications(directory: Path, chosen: Sequence[str]) -> list[Option]:
    """The other Compose files and Skaffold configurations that build something."""
    others = [item for item in find_candidates(directory) if not item.doubt and not {*item.files} <= {*chosen}]
    return [item.option for item in others if item.format <= Format.SKAFFOLD and _builds(item, directory)]


def _builds(candidate: Candidate, directory: Path) -> bool:
    document = peek_mapping(directory / candidate.paths[-1])
    services = document.get("services")
    items = services.values() if isinstance(services, dict) else [document]
    return any(isinstance(item, dict) and "build" in item for item in items)


def _commands(options: Sequence[Option]) -> str:
    return format_commands([option.label for option in options])
