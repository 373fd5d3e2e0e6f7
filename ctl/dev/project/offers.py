"""Finds optional suggestions ("offers") for a project that loads but may not run as intended.

For example, it offers to build an image from a Dockerfile that would otherwise be unused.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from os.path import relpath
from pathlib import Path

from knarr.ctl.client.objects.charts import is_chart
from knarr.ctl.client.objects.manifests import Kustomization
from knarr.ctl.dev.project.application import Application, dockerfile_of, guessed_flags
from knarr.ctl.dev.project.choice import Choice, Selection, describe_files
from knarr.ctl.dev.project.compose_files import ComposeFiles
from knarr.ctl.dev.project.discovery.candidates import Candidate, Format, find_candidates, has_favorite
from knarr.ctl.dev.project.discovery.dockerfiles import (
    buildable,
    find_dockerfiles,
    image_flag,
    is_public,
    rank_pairs,
)
from knarr.ctl.dev.project.discovery.files import has_code, has_compose_name, peek_mapping, words_of
from knarr.ctl.dev.project.discovery.parts import with_other_parts
from knarr.ctl.dev.project.documents import images_of
from knarr.ctl.dev.project.questions import CHANGE_DIRECTORY, Choose, Flag, Option, Question, format_options, option_for
from knarr.ctl.dev.project.skaffold.config import NAMES as SKAFFOLD_NAMES
from knarr.ctl.projects.compose.project import Project

NO_OWN_CODE = "No service would run the code of this directory, so your edits would have no effect."
PREBUILT = "These files use prebuilt images, but 'ctl dev' can run your own code instead."
"""The message shown before asking how to run the user's own code, when no service would run it."""
NO_WORKLOAD = "There is no workload in"
OPTIONS_MAX = 9
_DEVELOPMENT = {"dev", "devel", "develop", "development", "local"}


def find_offers(application: Application, choice: Choice, selection: Selection, directory: Path) -> list[Question]:
    """Return optional questions that help run the project's own code. An answer may make later questions obsolete."""
    rivals = [] if selection.files else _offer_rivals(choice, selection, directory)
    if not application.is_compose:
        questions = rivals + _for_objects(application, choice, selection, directory)
        return _offer_other_parts(questions, choice, selection, directory)
    env_files = ComposeFiles(choice, selection, directory, set()).find_offers()
    return [*rivals, *_for_compose(application.project, selection, directory), *env_files]


def _offer_other_parts(
    questions: list[Question], choice: Choice, selection: Selection, directory: Path
) -> list[Question]:
    """Return ``questions`` with an offer to deploy the project's other manifests too, if it has any.

    If the first question is already about which files to run, the offer becomes one of its answers.
    """
    is_rendered = any(isinstance(name, Kustomization) or is_chart(Path(name)) for name in choice.manifests)
    if selection.files or selection.images or is_rendered or not choice.manifests:
        return questions
    chosen = [Path(relpath(name, directory)) for name in choice.manifests]
    whole = with_other_parts(chosen, directory)
    if not whole:
        return questions
    option = whole.option
    more = f"The project has more manifests in {', '.join(whole.files[len(chosen) :])}."
    problem = f"{more} To deploy them too, run:{format_options([option])}"
    first = questions[0] if questions else None
    if isinstance(first, Choose) and first.options[0].flags[0][0] in ("-f", "-k", CHANGE_DIRECTORY):
        others = [item for item in first.options if set(item.flags) != set(option.flags)]
        is_listed = len(others) < len(first.options)
        problem = first.problem if is_listed else f"{problem}\n{first.problem}".rstrip()
        # A loose file in the top directory may be unrelated, so it alone is no reason to change the default.
        extra = set(option.flags) - set(first.options[0].flags)
        adds_only_files = bool(extra) and all(Path(name).is_file() for _, name in extra)
        others.insert(1 if adds_only_files else 0, option)
        return [replace(first, problem=problem, options=others, has_default=True), *questions[1:]]
    refusal = f"only {describe_files(choice.files)}"
    return [Choose(problem, f"{more} What should run?", [option], refusal, has_default=True), *questions]


def _offer_rivals(choice: Choice, selection: Selection, directory: Path) -> list[Question]:
    """Return a question about which files to run, if other sets of files would also build the project.

    Nothing is asked if a default Compose or Skaffold file was chosen, or if the user's flags narrow the choice.
    """
    if selection.images or selection.needs_chart or selection.profiles or not (choice.is_searched or choice.manifests):
        return []
    chosen = choice.paths
    building = [item for item in find_candidates(directory) if item.is_suitable and not item.flaw]
    others = [item for item in building if item.is_placed and chosen.isdisjoint(item.files)]
    # If the top directory's skaffold.yaml was not chosen, it needs an unsupported feature, so it is not offered.
    rivals = [item.option for item in others if item.files[0] not in SKAFFOLD_NAMES]
    if choice.extension:
        rivals.insert(0, choice.extension)
    if not rivals or all(chosen.isdisjoint(item.files) for item in building):
        return []
    # If the files were found by a search, choice.note already lists the alternatives.
    problem = "" if choice.is_searched else f"These files also build the project:{format_options(rivals)}"
    options = [option_for(*choice.flags), *rivals[: OPTIONS_MAX - 1]]
    return [Choose(problem, "Several sets of files build this project. Which should run?", options, has_default=True)]


def runs_own_code(project: Project, directory: Path) -> bool:
    """Return whether any service gets local source code through a build, a bind mount or a watch rule."""
    for service in project.services.values():
        if "develop" in service or Path(service.get("build", {}).get("context", "")).is_absolute():
            return True
        binds = [Path(mount.get("source", "")) for mount in service.get("volumes", ()) if mount["type"] == "bind"]
        if any(source.is_relative_to(directory) and has_code(source) for source in binds):
            return True
    return False


# -- Compose --------------------------------------------------------------------------------------


def _for_compose(project: Project, selection: Selection, directory: Path) -> Iterator[Question]:
    overlays = [] if selection.files else list(_overlays(project))
    if runs_own_code(project, directory):
        if overlays:
            problem = f"The project also has a file for development. To use it, run:{format_options(overlays)}"
            prompt = "The project has a file for development. What should run?"
            yield Choose(problem, prompt, overlays, f"only {', '.join(_file_names(project))}", has_default=True)
        return
    dockerfiles = find_dockerfiles(directory)
    options = [*overlays, *_building_profiles(project)]
    if dockerfiles and not selection.files:
        others = _other_builds(directory, _file_names(project))
        options += [item.option for item in others if item.format <= Format.SKAFFOLD]
    files = [("-f", name) for name in _file_names(project)] if project.directory != directory else []
    images = dict.fromkeys(map(project.image_of, project.services))
    own = [image for image in images if not is_public(image)]
    builds, has_likely_build = _build_options(own, dockerfiles, directory, files)
    if options or builds:
        has_default = bool(overlays) or len(options) == 1 or (not options and has_likely_build)
        yield _offer_own_code([*options, *builds], has_default)
    elif dockerfiles:
        dockerfile = relpath(dockerfiles[0])
        remedy = f"To run {dockerfile}, add a service with a build section to the Compose file."
        yield Question(f"{NO_OWN_CODE} {remedy}", "")


def _file_names(project: Project) -> list[str]:
    return [relpath(path) for path in project.files]


def _overlays(project: Project) -> Iterator[Option]:
    """Yield menu options for unused development Compose files, such as compose.dev.yaml."""
    for path in sorted(project.directory.glob("*.y*ml")):
        is_for_development = not _DEVELOPMENT.isdisjoint(words_of(path.name))
        if path in project.files or not has_compose_name(path) or not is_for_development:
            continue
        services = peek_mapping(path).get("services")
        if isinstance(services, dict):
            yield from _ways_to_use(path, services, project)


def _ways_to_use(path: Path, services: dict[str, object], project: Project) -> list[Option]:
    """Return menu options for using a Compose file as an override or on its own, with the likelier option first."""
    base = [("-f", name) for name in _file_names(project)]
    own = ("-f", relpath(path))
    overlay = option_for(*base, own)
    alone = option_for(own)
    built = set()
    for name, service in services.items():
        if not isinstance(service, dict) or not service.keys() & {"image", "build"}:
            return [overlay]
        if "build" in service:
            built.add(name)
    if not built:
        return [overlay]
    # A file that extends another has no reason to repeat the images that it does not build.
    shared = services.keys() & project.services.keys()
    repeats_images = bool(shared - built)
    has_all_services = services.keys() >= project.services.keys()
    if repeats_images or has_all_services:
        return [alone, overlay]
    return [overlay, alone]


def _building_profiles(project: Project) -> list[Option]:
    built = [service for service in project.inactive.values() if "build" in service]
    profiles = [name for service in built for name in service.get("profiles", ())]
    return [option_for(("--profile", name)) for name in dict.fromkeys(profiles)]


# -- manifests, charts and Skaffold ---------------------------------------------------------------


def _for_objects(application: Application, choice: Choice, selection: Selection, directory: Path) -> list[Question]:
    images = images_of(application.documents)
    if not images and not application.pipeline:
        return offer_alternatives(NO_WORKLOAD, choice, selection, directory)
    pulled = [image for image in images if image not in application.services_by_image]
    unbuilt = [image for image in pulled if not is_public(image)]
    has_builds = bool(application.services_by_image or application.references)
    if has_builds and (not unbuilt or application.pipeline or selection.images):
        return []
    used = {dockerfile_of(application.project, name) for name in application.project.services}
    dockerfiles = [path for path in find_dockerfiles(directory) if path not in used]
    if not dockerfiles:
        return []
    if has_builds:
        guessed = guessed_flags(application, directory)
        return list(_match_images(unbuilt, dockerfiles, guessed, directory))
    has_default = False
    if application.pipeline:
        profiles = application.pipeline.config.inactive_profiles()
        options = [option_for(("--profile", name)) for name in profiles]
    elif len(unbuilt) > 1 and len(dockerfiles) > 1:
        return [Question(PREBUILT, ""), *_match_images(unbuilt, dockerfiles, [], directory)]
    else:
        options, has_default = _build_options(buildable(images), dockerfiles, directory)
    if not selection.files:
        others = _other_builds(directory, choice.paths)
        options += [item.option for item in others if item.format <= Format.SKAFFOLD]
        if not options and not application.pipeline:
            # The chosen manifests may contain only supporting services, such as a database.
            parts = [item for item in others if item.format >= Format.MANIFESTS and not item.subproject.parts]
            options = [option_for(*choice.flags, *item.option.flags) for item in parts]
            has_default = len(options) == 1
    if not options:
        return [Question(NO_OWN_CODE, "")]
    return [_offer_own_code(options, has_default)]


def offer_alternatives(
    fault: str, choice: Choice, selection: Selection, directory: Path, broken: Sequence[set[str]] = ()
) -> list[Question]:
    """Offer other deployable files when the automatically chosen files have the problem described by ``fault``."""
    if selection.files:
        return []
    chosen = {relpath(name) for name in choice.files}
    others = []
    for candidate in find_candidates(directory):
        files = set(candidate.files)
        # A candidate that includes the faulty files would fail too. Including files without workloads does no harm.
        is_other = files.isdisjoint(choice.paths) and all(files.isdisjoint(paths) for paths in broken)
        is_part = len(chosen) > 1 and files < chosen
        has_more = fault == NO_WORKLOAD and files > chosen
        if (candidate.is_combined or not candidate.doubt) and (is_other or is_part or has_more):
            others.append(candidate)
    if not others:
        return []
    names = describe_files(choice.files) or "the Compose file"
    options = [candidate.option for candidate in others[:OPTIONS_MAX]]
    problem = f"{fault} {names}. The" if fault == NO_WORKLOAD else f"If {names} cannot be fixed, the"
    problem += f" project also has:{format_options(options)}"
    prompt = f"{fault} {names}. What should run?"
    # An error in a Compose file is more often a recent typo than a reason to run something else.
    has_default = has_favorite(others) and not choice.is_compose
    return [Choose(problem, prompt, options, f"{names} anyway", has_default)]


def _match_images(
    images: Sequence[str], dockerfiles: Sequence[Path], guessed: Sequence[Flag], directory: Path
) -> Iterator[Question]:
    """Yield questions that pair images with Dockerfiles, one per image or per Dockerfile, whichever is fewer."""

    def option(label: str, image: str, path: Path) -> Option:
        return Option(label, [*guessed, image_flag(image, path, directory)])

    def is_likely(image: str, path: Path) -> bool:
        """Return whether the image and the Dockerfile are each other's best match."""
        # Check both directions, or accepting the defaults could build all images from one Dockerfile.
        rankings = (
            rank_pairs([image], dockerfiles, directory),
            rank_pairs(images, [path], directory),
        )
        return all(is_clear and pairs[0] == (image, path) for pairs, is_clear in rankings)

    names = ", ".join(map(relpath, dockerfiles))
    problem = (
        f"{', '.join(images)} would be pulled, and no image is built from {names}. "
        "To change that, specify --image NAME=DOCKERFILE for each of your images."
    )
    if len(images) <= len(dockerfiles):
        for image in images:
            pairs, _ = rank_pairs([image], dockerfiles, directory)
            options = [option(relpath(path), image, path) for _, path in pairs]
            prompt = f"Which Dockerfile builds {image}?"
            yield Choose(problem, prompt, options, "none: pull the image", is_likely(*pairs[0]))
        return
    for path in dockerfiles:
        pairs, _ = rank_pairs(images, [path], directory)
        options = [option(image, image, path) for image, _ in pairs]
        prompt = f"Which image does {relpath(path)} build?"
        yield Choose(problem, prompt, options, "none", is_likely(*pairs[0]))


# -- both -----------------------------------------------------------------------------------------


def _build_options(
    images: Sequence[str], dockerfiles: Sequence[Path], directory: Path, files: Sequence[Flag] = ()
) -> tuple[list[Option], bool]:
    """Return a menu option for each (image, Dockerfile) pair, and whether the first is the clear favorite."""
    pairs, has_default = rank_pairs(images, dockerfiles, directory)
    flags = [image_flag(image, path, directory) for image, path in pairs]
    return [option_for(*files, flag) for flag in flags], has_default


def _other_builds(directory: Path, chosen: Collection[str]) -> list[Candidate]:
    """Return the other sets of files that would run the project's code, skipping sets of only ``chosen`` files."""
    return [
        item for item in find_candidates(directory) if not (item.doubt or item.flaw or set(item.files) <= set(chosen))
    ]


def _offer_own_code(options: Sequence[Option], has_default: bool) -> Choose:
    by_label = {option.label: option for option in options}
    shown = list(by_label.values())[:OPTIONS_MAX]
    problem = f"{NO_OWN_CODE} To run it, choose one:{format_options(shown)}"
    prompt = f"{PREBUILT} What should run?"
    return Choose(problem, prompt, shown, "the published images", has_default or len(shown) == 1)
