"""Chooses the files that define the application, using the flags, the default locations or a directory search."""

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from os.path import relpath
from pathlib import Path
from typing import Any, NoReturn

from knarr.containers.image_names import base_name
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.objects.charts import is_chart
from knarr.ctl.client.objects.manifests import Kustomization
from knarr.ctl.dev.project.discovery.candidates import (
    Candidate,
    Format,
    clear_choice,
    explain_lead,
    find_candidates,
    has_favorite,
)
from knarr.ctl.dev.project.discovery.checkout import NO_BUILD, images_in, judge_manifests
from knarr.ctl.dev.project.discovery.dockerfiles import find_dockerfiles, is_public, name_of
from knarr.ctl.dev.project.discovery.files import is_compose_file, is_skaffold_file, peek_mapping
from knarr.ctl.dev.project.discovery.parts import with_other_parts
from knarr.ctl.dev.project.examples import offer_compose_file
from knarr.ctl.dev.project.questions import Flag, Option, UnansweredError, format_options, option_for, require_choice
from knarr.ctl.dev.project.skaffold.config import NAMES as SKAFFOLD_NAMES
from knarr.ctl.dev.project.sources import MANIFEST_DIRECTORIES, find_charts, find_manifests
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.loader import NAMES, first_file
from knarr.ctl.projects.progress import warn

ALTERNATIVES_SHOWN = 5
OTHER_TOOLS = {
    "Tiltfile": "This project has a Tiltfile, which 'ctl dev' does not read. To use it, run:\n"
    "  echo \"allow_k8s_contexts('knarr'); include('Tiltfile')\" > Tiltfile.knarr\n"
    '  ctl up && eval "$(ctl env)" && tilt up -f Tiltfile.knarr',
    "devspace.yaml": "This project has a devspace.yaml, which 'ctl dev' does not read. To use it, "
    "run DevSpace itself after 'ctl up'.",
}
"""The messages to show when a project contains a Tilt or DevSpace configuration, keyed by file name."""
_FIELD_OF_FLAG = {
    "--image": "images",
    "--profile": "profiles",
    "--module": "modules",
    "--values": "values",
    "--set": "settings",
}


@dataclass(frozen=True)
class Selection:
    """The command-line flags, search options and stored answers that determine which application is loaded."""

    files: Sequence[str] = ()
    images: Sequence[str] = ()
    profiles: Sequence[str] = ()
    services: Sequence[str] = ()
    values: Sequence[str] = ()
    settings: Sequence[str] = ()
    release: str = ""
    modules: Sequence[str] = ()
    may_search: bool = True
    may_use_skaffold: bool = True
    may_copy_examples: bool = True
    # The next three fields hold the user's answers. Never print them, because they may be secrets.
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    chart_values: Mapping[str, str] = field(default_factory=dict, repr=False)
    object_values: Mapping[str, Mapping[str, str]] = field(default_factory=dict, repr=False)
    """The values that the user entered for missing Secrets and ConfigMaps."""

    @property
    def needs_chart(self) -> bool:
        """Whether a Helm flag (``--values``, ``--set`` or ``--release``) was given."""
        return bool(self.values or self.settings or self.release)

    def with_flags(self, flags: Iterable[Flag]) -> Selection:
        """Return a copy with ``flags`` added. Duplicates and unrelated flags are ignored."""
        field_of_flag = {"-f": "files", "-k": "files", **_FIELD_OF_FLAG}
        fields: dict[str, Any] = {name: list(getattr(self, name)) for name in field_of_flag.values()}
        for flag, value in flags:
            name = field_of_flag.get(flag)
            if name and value not in fields[name]:
                fields[name].append(Kustomization(value) if flag == "-k" else value)
        return replace(self, **fields)

    def arguments(self) -> list[str]:
        """Return the ``ctl dev`` command-line arguments that reproduce this selection."""
        arguments = list(self.services)
        for name in self.files:
            arguments += [flag_for_file(name), name]
        for flag, name in _FIELD_OF_FLAG.items():
            for value in getattr(self, name):
                arguments += [flag, value]
        if self.release:
            arguments += ["--release", self.release]
        return arguments


@dataclass(frozen=True)
class Choice:
    """The files that were chosen to define the application. ``reason`` is printed after the word "because"."""

    reason: str
    compose_files: Sequence[str] = ()
    manifests: Sequence[str] = ()
    skaffold_file: str = ""
    note: str = ""
    """A message that explains the choice to the user, or an empty string."""
    is_searched: bool = False
    extension: Option | None = None
    """A menu option that adds the manifests in the default locations, which may define a database, for example."""

    @property
    def files(self) -> list[str]:
        """All chosen files. The list is empty if the default Compose files are used."""
        names = (self.skaffold_file, *self.compose_files, *self.manifests)
        return [name for name in names if name]

    @property
    def flags(self) -> list[Flag]:
        """The command-line flags that select the chosen files."""
        return [(flag_for_file(name), relpath(name)) for name in self.files]

    @property
    def paths(self) -> set[str]:
        """The chosen paths, for comparison with the files of a ``Candidate``.

        A candidate may be a whole directory, so the directory of each chosen file is included, except for Compose.
        """
        names = {relpath(name) for name in self.files or NAMES}
        return names | {str(Path(name).parent) for name in names if Path(name).is_file() and not self.is_compose}

    @property
    def is_compose(self) -> bool:
        """Whether the application is defined by Compose files instead of manifests or a Skaffold file."""
        return not self.manifests and not self.skaffold_file

    def pin(self, selection: Selection) -> Selection:
        """Return a selection that reloads the same files without searching again.

        Otherwise a briefly missing file could cause a different application to be chosen.
        """
        files = self.files if self.is_searched else selection.files
        return replace(selection, files=files, may_search=False)


def choose_files(selection: Selection, directory: Path, sources: set[Path]) -> Choice:
    """Choose the files that define the application. Raises CtlError.

    Paths at which a new file would change the result are added to ``sources``.
    """
    if selection.files:
        choice = _classify(selection.files, "you selected it")
    else:
        sources.update(directory / name for name in (*NAMES, *SKAFFOLD_NAMES))
        usual = _find_in_usual_places(selection, directory, sources)
        choice = usual or _search(selection, directory)
    if selection.needs_chart and not choice.skaffold_file:
        choice = replace(choice, manifests=choice.manifests or find_charts(directory))
        if not any(is_chart(Path(name)) for name in choice.manifests):
            fail("--values, --set and --release need a Helm chart: specify its directory with -f")
    if selection.modules and not choice.skaffold_file:
        fail("--module needs a Skaffold configuration: specify it with -f")
    return choice


def has_default_compose_file(directory: Path) -> bool:
    """Return whether COMPOSE_FILE is set or the directory contains a default Compose file. Raises CtlError."""
    return bool(os.environ.get("COMPOSE_FILE") or first_file(directory, NAMES, warn))


def describe_files(names: Sequence[str]) -> str:
    """Format paths for use in a sentence, such as "app.yaml, the directory k8s"."""
    if len(names) > 2 and all(Path(name).is_dir() for name in names):
        return f"the directories {', '.join(map(relpath, names))}"
    words = []
    for name in names:
        path = name if "://" in name else relpath(name)
        if path == ".":
            words.append("this directory")
        else:
            words.append(f"the directory {path}" if Path(name).is_dir() else path)
    return ", ".join(words)


def flag_for_file(name: str) -> str:
    """Return ``-k`` for a kustomization, and ``-f`` for anything else."""
    return "-k" if isinstance(name, Kustomization) else "-f"


def _classify(files: Sequence[str], reason: str) -> Choice:
    skaffold_files = [name for name in files if is_skaffold_file(Path(name))]
    if skaffold_files:
        if len(files) > 1:
            fail(
                f"{skaffold_files[0]} cannot be combined with other files: list them in it, under manifests or requires"
            )
        return Choice(reason, skaffold_file=skaffold_files[0])
    for name in files:
        if Path(name).name in OTHER_TOOLS:
            fail(OTHER_TOOLS[Path(name).name])
    compose_files = [name for name in files if is_compose_file(Path(name))]
    manifests = [name for name in files if name not in compose_files]
    return Choice(reason, compose_files, manifests)


def _find_in_usual_places(selection: Selection, directory: Path, sources: set[Path]) -> Choice | None:
    skaffold = first_file(directory, SKAFFOLD_NAMES, warn) if selection.may_use_skaffold else None
    if selection.needs_chart and (charts := find_charts(directory)):
        return Choice("the flags are for a Helm chart", manifests=charts)
    if has_default_compose_file(directory) and not selection.modules and not selection.needs_chart:
        note = ""
        if skaffold:
            note = f"The Compose file takes precedence. For Skaffold's, run: {suggest('ctl dev')} -f {skaffold.name}"
        return Choice("Compose selects it by default", note=note)
    if skaffold:
        return Choice("Skaffold selects it by default", skaffold_file=str(skaffold))
    manifests = [] if selection.needs_chart else find_manifests(directory, sources)
    if not manifests:
        return None
    usual = Choice("it is in one of the usual places", manifests=manifests)
    return _prefer_own_code(usual, selection, directory) if selection.may_search and not selection.images else usual


def _prefer_own_code(usual: Choice, selection: Selection, directory: Path) -> Choice:
    """Choose between ``usual``, the manifests in the default locations, and the project's files of other formats.

    ``usual`` is kept unless it would not run the project's own code, and a clear alternative would.
    """
    paths = [directory / name for name in usual.manifests]
    if is_chart(paths[0]):
        return usual
    flaw = judge_manifests(paths, isinstance(usual.manifests[0], Kustomization))
    if not flaw and paths[0].is_dir():
        return usual
    others = [item for item in find_candidates(directory) if item.format is not Format.MANIFESTS]
    others = [item for item in others if item.is_suitable and not item.flaw and _suits(item.format, selection)]
    images = images_in(paths)
    if not flaw and _are_unrelated(images, others, directory):
        flaw = NO_BUILD
    # If the manifests have placeholders, only Compose and Skaffold files may replace them. A chart is no safer, and an
    # overlay may inherit the placeholders.
    others = [item for item in others if flaw == NO_BUILD or item.format <= Format.SKAFFOLD]
    best = clear_choice(others, directory)
    if not flaw or not best:
        return usual
    name = "the top directory" if len(paths) > 1 or paths[0] == directory else relpath(paths[0])
    reason = f"it builds this project, whereas {name} {flaw}"
    choice = _choose_candidate(best, reason, [option_for(*usual.flags), *(item.option for item in others[1:])])
    if images and best.format is Format.CHART:
        return replace(choice, extension=option_for(*choice.flags, *usual.flags))
    return choice


def _are_unrelated(images: Iterable[str], others: Sequence[Candidate], directory: Path) -> bool:
    """Return whether ``images`` seem unrelated to a project that has a Helm chart among the candidates ``others``.

    That is the case if none of the non-public images is mentioned in a chart's values.yaml or a Dockerfile's name.
    """
    charts = [item.paths[0] for item in others if item.format is Format.CHART]
    known = [str(peek_mapping(directory / chart / "values.yaml")) for chart in charts]
    known += map(name_of, find_dockerfiles(directory))
    names = [base_name(image) for image in images if not is_public(image)]
    return bool(charts) and not any(re.search(rf"\b{re.escape(name)}\b", " ".join(known)) for name in names)


def _search(selection: Selection, directory: Path) -> Choice:
    candidates = [item for item in find_candidates(directory) if _suits(item.format, selection)]
    options = [candidate.option for candidate in candidates]
    best = clear_choice(candidates, directory) if selection.may_search else None
    whole = None
    # Stored --image answers were given for the files that were chosen without the other parts.
    if candidates and candidates[0].format is Format.MANIFESTS and not selection.images:
        whole = None if candidates[0].rank.is_unsuitable else with_other_parts(candidates[0].paths, directory)
    if best and best.is_combined and whole:
        return _choose_candidate(whole, "it includes every service", options)
    if best:
        reason = explain_lead(best, candidates[1]) if options[1:] else "it is the only application in this directory"
        return _choose_candidate(best, reason, options[1:])
    if candidates:
        if whole:
            options = [item.option for item in candidates if set(item.paths) != set(whole.paths)]
            options.insert(0, option_for(*whole.option.flags, note="if these are one application"))
        problem = "which application should run? Choose one:"
        require_choice(problem, options, "Which application should run?", has_favorite(candidates))
    if selection.needs_chart:
        return Choice("")
    _fail_without_application(directory)


def _choose_candidate(best: Candidate, reason: str, alternatives: Sequence[Option]) -> Choice:
    note = f"Running as '{best.option.label}', because {reason}."
    if alternatives:
        note += f" The alternatives are:{format_options(alternatives, ALTERNATIVES_SHOWN)}"
    return replace(_classify(best.files, reason), note=note, is_searched=True)


def _fail_without_application(directory: Path) -> NoReturn:
    if question := offer_compose_file(directory):
        raise UnansweredError([question])
    fail(
        f"{directory} has no compose.yaml, and no manifests in it or in {', '.join(MANIFEST_DIRECTORIES)}: "
        "change to the application's directory, or specify its manifests or its Helm chart with -f or -k"
    )


def _suits(kind: Format, selection: Selection) -> bool:
    if selection.needs_chart:
        return kind is Format.CHART
    if kind is Format.SKAFFOLD:
        return selection.may_use_skaffold
    if kind is Format.COMPOSE:
        return not selection.images
    return True
