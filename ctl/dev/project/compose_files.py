"""Loads a project's Compose files, and finds all that they lack at once: env files and variables.

The loader stops at its first error. So each missing file is replaced by its example, and each missing variable by a
trial value, until the files load. A project with trial values is never deployed.
"""

import os
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from os.path import relpath
from pathlib import Path

from knarr.ctl.dev.project.choice import Choice, Selection, has_default_compose_file
from knarr.ctl.dev.project.discovery.dockerfiles import dev_name, sources_of_flags
from knarr.ctl.dev.project.examples import ask_to_create, find_example
from knarr.ctl.dev.project.questions import Choose, EnterVariable, Question, UnansweredError, option_for
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.interpolation import REQUIRED_VARIABLE, UNSET_VARIABLE
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import warn

TRIAL_VALUES = ("61", "62")
"""They are valid as a port, a number, a name and a tag."""
EMPTY_FILE = Path(os.devnull)


@dataclass
class _Trial:
    """One attempt to load the files."""

    project: Project | None = None
    error: CtlError | None = None
    warnings: list[str] = field(default_factory=list)
    missing_files: dict[Path, set[str]] = field(default_factory=dict)
    """The services that need each file. An empty name stands for the interpolation."""

    @property
    def unset_variables(self) -> list[str]:
        return [*dict.fromkeys(match[1] for text in self.warnings if (match := UNSET_VARIABLE.search(text)))]

    @property
    def lacks_variables(self) -> bool:
        """Whether a .env might help. It may also activate profiles."""
        return bool(self.unset_variables) or not (self.project and self.project.services)


@dataclass(frozen=True)
class ComposeFiles:
    """The Compose files of a choice. ``sources`` receives the files that are read or looked for."""

    choice: Choice
    selection: Selection
    directory: Path
    sources: set[Path]
    project_name: str = ""

    def load(self) -> Project:
        """The project as the application. Raises UnansweredError and other CtlErrors."""
        trial = self._try({}, uses_examples=False)
        is_complete = trial.project and trial.project.services and not self._needed_files(trial)
        if not is_complete and (questions := self._find_questions(trial)):
            raise UnansweredError(questions)
        for text in trial.warnings:
            warn(text)
        if trial.project is None:
            raise trial.error or CtlError("cannot load the Compose files")
        return _with_images(trial.project, self.selection.images, self.directory)

    def load_builds(self) -> Project | None:
        """The project beside manifests, which need only its builds and watch rules. Raises CtlError."""
        try:
            if not self.choice.compose_files and not has_default_compose_file(self.directory):
                return None
            return self._load_builds()
        except CtlError as err:
            if self.choice.compose_files:
                raise
            warn(f"the Compose file is not used for the builds, because of this:\n{err}")
            return None

    def _load_builds(self) -> Project:
        trial, variables = self._complete(uses_examples=False)
        if trial.project is None:
            raise trial.error or CtlError("cannot load the Compose files")
        if variables:
            other = self._try(dict.fromkeys(variables, TRIAL_VALUES[1]), uses_examples=False).project
            if other is None or _builds(other) != _builds(trial.project):
                raise UnansweredError([_ask_for(name, reason) for name, reason in variables.items()])
        for text in trial.warnings:
            warn(text)
        real = {name: value for name, value in trial.project.variables.items() if name not in variables}
        return replace(trial.project, variables=real)

    def find_offers(self) -> list[Question]:
        """Offer to create a missing .env, if the files load without it, but lack variables."""
        trial = self._try({}, uses_examples=False)
        should_ask = trial.lacks_variables and self.selection.may_copy_examples
        return [*map(ask_to_create, _with_examples(trial))] if should_ask else []

    def _find_questions(self, failed: _Trial) -> list[Question]:
        """All that the files lack, assuming that the user copies the examples."""
        uses_examples = self.selection.may_copy_examples
        trial, variables = self._complete(uses_examples)
        files = _with_examples(failed) if uses_examples and failed.lacks_variables else []
        questions: list[Question] = [*map(ask_to_create, dict.fromkeys([*files, *self._needed_files(trial)]))]
        questions += [_ask_for(name, reason) for name, reason in variables.items()]
        if trial.project and not trial.project.services:
            questions += _ask_for_profile(trial.project)
        # An error that remains has another cause, which must not be hidden.
        if trial.error and questions and str(trial.error) == str(failed.error):
            return []
        return questions

    def _complete(self, uses_examples: bool) -> tuple[_Trial, dict[str, str]]:
        """Load with trial values. Also returns the variables that needed one, each with the project's explanation."""
        variables: dict[str, str] = {}

        def attempt(names: Iterable[str]) -> _Trial:
            return self._try(dict.fromkeys(names, TRIAL_VALUES[0]), uses_examples)

        blank: list[str] = []
        while (trial := attempt([*variables, *blank])).error:
            match = REQUIRED_VARIABLE.search(str(trial.error))
            if match and match[1] not in variables:
                variables[match[1]] = match[2]
            elif trial.unset_variables:  # an empty value may be invalid, as for a port
                blank += trial.unset_variables
            else:
                return attempt(variables), variables
        for name in [*blank]:
            others = [other for other in blank if other != name]
            if (without := attempt([*variables, *others])).project:
                trial, blank = without, others
        return trial, variables | dict.fromkeys(blank, "")

    def _try(self, values: dict[str, str], uses_examples: bool) -> _Trial:
        trial = _Trial()

        def stand_in(path: Path, service: str) -> Path:
            trial.missing_files.setdefault(path, set()).add(service)
            return (find_example(path) if uses_examples else None) or EMPTY_FILE

        options = Options(self.choice.compose_files, self.project_name, profiles=self.selection.profiles)
        options = replace(options, defaults={**self.selection.variables, **values}, stand_in=stand_in)
        try:
            trial.project = load(options, self.directory, os.environ, trial.warnings.append, (), self.sources)
        except CtlError as err:
            trial.error = err
        return trial

    def _needed_files(self, trial: _Trial) -> list[Path]:
        """The missing env files of the services that are to run."""
        needed = {name for names in trial.missing_files.values() for name in names} - {""}
        if trial.project and self.selection.services:
            requested = {*map(object_name, self.selection.services)}
            names = [name for name in trial.project.services if object_name(name) in requested]
            with suppress(CtlError):
                needed &= {*trial.project.choose(names).services}
        return [path for path, names in trial.missing_files.items() if names & needed]


def _with_examples(trial: _Trial) -> list[Path]:
    """The missing files for the interpolation that have an example."""
    return [path for path, names in trial.missing_files.items() if "" in names and find_example(path)]


def _ask_for(name: str, reason: str) -> EnterVariable:
    note = f" ({reason})" if reason and not re.match("set it in the environment", reason) else ""
    problem = f"required variable {name} is missing a value{note}: set it in the environment or in .env"
    return EnterVariable(problem, f"The value of {name}{note}:", name)


def _ask_for_profile(project: Project) -> list[Question]:
    profiles = sorted({name for service in project.inactive.values() for name in service.get("profiles", ())})
    problem = f"no service selected: activate a profile with --profile: {', '.join(profiles)}"
    options = [option_for(("--profile", name)) for name in profiles]
    return [Choose(problem, "Which profile should run?", options)] if profiles else []


def _builds(project: Project) -> list[object]:
    """What manifests use of a project."""
    services = [item for item in (project.services | project.inactive).values() if {"build", "develop"} & item.keys()]
    return [(service.get("image"), service.get("build"), service.get("develop")) for service in services]


def _with_images(project: Project, flags: Sequence[str], directory: Path) -> Project:
    """Let the services whose images ``--image`` names be built."""
    if not flags:
        return project
    sources = sources_of_flags(flags, sorted({*map(project.image_of, project.services)}), directory)
    services: dict[str, Service] = project.services
    for name, service in project.services.items():
        if source := sources.get(project.image_of(name)):
            services[name] = service = service.copy()
            service["image"] = dev_name(project.image_of(name))
            service["build"] = {
                "context": str(source.context),
                "dockerfile": relpath(source.dockerfile, source.context),
            }
            service.pop("pull_policy", None)
    return replace(project, model={**project.model, "services": services})
