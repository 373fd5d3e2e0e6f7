"""Loads a project's Compose files, and reports all missing env files and variables at once.

The Compose loader stops at the first error. To find the remaining errors, this module retries with example files in
place of missing files, and with dummy values for missing variables. A project with dummy values is never deployed.
"""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from knarr.ctl.dev.project.choice import Choice, Selection, has_default_compose_file
from knarr.ctl.dev.project.discovery.dockerfiles import dev_name, sources_of_flags
from knarr.ctl.dev.project.examples import ask_to_create, find_example
from knarr.ctl.dev.project.questions import Choose, EnterVariable, Question, UnansweredError, option_for
from knarr.ctl.lib.errors import CtlError, causes
from knarr.ctl.projects.compose.interpolation import RequiredVariableError, UnsetVariableWarning
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import warn

TRIAL_VALUES = ("61", "62")
"""Dummy values for missing variables. Each is valid as a port, a number, a name and an image tag."""
EMPTY_FILE = Path(os.devnull)


@dataclass
class _Trial:
    """The result of one attempt to load the Compose files."""

    project: Project | None = None
    error: CtlError | None = None
    warnings: list[str] = field(default_factory=list)
    missing_files: dict[Path, set[str]] = field(default_factory=dict)
    """Maps each missing file to the services that need it. An empty name means that variable interpolation needs it."""

    @property
    def unset_variables(self) -> list[str]:
        """The names of the unset variables that were replaced with an empty string."""
        names = [text.name for text in self.warnings if isinstance(text, UnsetVariableWarning)]
        return list(dict.fromkeys(names))

    @property
    def required_variable(self) -> RequiredVariableError | None:
        """The error for the required variable that made loading fail, or None."""
        return next((cause for cause in causes(self.error) if isinstance(cause, RequiredVariableError)), None)

    @property
    def has_services(self) -> bool:
        return bool(self.project and self.project.services)

    @property
    def lacks_variables(self) -> bool:
        """Whether a variable is unset or no service is active. A .env file could fix either problem."""
        return bool(self.unset_variables) or not self.has_services


@dataclass(frozen=True)
class ComposeFiles:
    """Loads the chosen Compose files, and adds every path that it reads or looks for to ``sources``."""

    choice: Choice
    selection: Selection
    directory: Path
    sources: set[Path]
    project_name: str = ""

    def load(self) -> Project:
        """Load the project for deployment. Raises UnansweredError if user input is needed, or another CtlError."""
        trial = self._try({}, uses_examples=False)
        if not trial.has_services or self._needed_files(trial):
            questions = self._find_questions(trial)
            if questions:
                raise UnansweredError(questions)
        for text in trial.warnings:
            warn(text)
        if trial.project is None:
            raise trial.error or CtlError("cannot load the Compose files")
        return _with_images(trial.project, self.selection.images, self.directory)

    def load_builds(self) -> Project | None:
        """Load the Compose project, if any, only to use its builds and watch rules with manifests. Raises CtlError."""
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
        # Missing variables matter only if they affect the builds, so compare with different dummy values.
        if variables:
            other_values = dict.fromkeys(variables, TRIAL_VALUES[1])
            other = self._try(other_values, uses_examples=False).project
            if other is None or _builds(other) != _builds(trial.project):
                raise UnansweredError(_ask_for_variables(variables))
        for text in trial.warnings:
            warn(text)
        loaded = trial.project.variables
        real = {name: value for name, value in loaded.items() if name not in variables}
        return replace(trial.project, variables=real)

    def find_offers(self) -> list[Question]:
        """Offer to create a missing .env file if the Compose files load but some variables are unset."""
        trial = self._try({}, uses_examples=False)
        if not trial.lacks_variables or not self.selection.may_copy_examples:
            return []
        return [ask_to_create(path) for path in _with_examples(trial)]

    def _find_questions(self, failed: _Trial) -> list[Question]:
        """Return a question for each missing file, variable or profile, assuming that example files get copied."""
        uses_examples = self.selection.may_copy_examples
        trial, variables = self._complete(uses_examples)
        files = _with_examples(failed) if uses_examples and failed.lacks_variables else []
        files += self._needed_files(trial)
        questions: list[Question] = [ask_to_create(path) for path in dict.fromkeys(files)]
        questions += _ask_for_variables(variables)
        if trial.project and not trial.project.services:
            questions += _ask_for_profile(trial.project)
        # An error that remains has another cause, which must not be hidden.
        if trial.error and questions and str(trial.error) == str(failed.error):
            return []
        return questions

    def _complete(self, uses_examples: bool) -> tuple[_Trial, dict[str, str]]:
        """Load the Compose files, substituting a dummy value for each missing variable that prevents loading.

        Return the result of loading, and a dict that maps each such variable to the Compose file's error message.
        """

        def attempt(names: Iterable[str]) -> _Trial:
            return self._try(dict.fromkeys(names, TRIAL_VALUES[0]), uses_examples)

        variables: dict[str, str] = {}
        blank: list[str] = []
        trial = attempt([])
        while trial.error:
            required = trial.required_variable
            if required and required.name not in variables:
                variables[required.name] = required.reason
            elif trial.unset_variables:  # an empty value may be invalid, as for a port
                blank += trial.unset_variables
            else:
                return attempt(variables), variables
            trial = attempt([*variables, *blank])
        # Keep only the blank variables without which the files do not load.
        for name in blank.copy():
            others = [other for other in blank if other != name]
            without = attempt([*variables, *others])
            if without.project:
                trial = without
                blank = others
        return trial, variables | dict.fromkeys(blank, "")

    def _try(self, values: dict[str, str], uses_examples: bool) -> _Trial:
        trial = _Trial()

        def stand_in(path: Path, service: str) -> Path:
            trial.missing_files.setdefault(path, set()).add(service)
            example = find_example(path) if uses_examples else None
            return example or EMPTY_FILE

        options = Options(
            self.choice.compose_files,
            self.project_name,
            profiles=self.selection.profiles,
            defaults={**self.selection.variables, **values},
            stand_in=stand_in,
        )
        note = trial.warnings.append
        try:
            trial.project = load(options, self.directory, os.environ, note, sources=self.sources)
        except CtlError as err:
            trial.error = err
        return trial

    def _needed_files(self, trial: _Trial) -> list[Path]:
        """Return the env files that the selected services need but that do not exist."""
        needed = {name for names in trial.missing_files.values() for name in names if name}
        if trial.project and self.selection.services:
            requested = {object_name(name) for name in self.selection.services}
            names = [name for name in trial.project.services if object_name(name) in requested]
            with suppress(CtlError):
                chosen = trial.project.choose(names)
                needed &= set(chosen.services)
        return [path for path, names in trial.missing_files.items() if names & needed]


def _with_examples(trial: _Trial) -> list[Path]:
    """Return the missing interpolation files, such as .env, for which an example file exists."""
    missing = [path for path, services in trial.missing_files.items() if "" in services]
    return [path for path in missing if find_example(path)]


def _ask_for_variables(variables: dict[str, str]) -> list[EnterVariable]:
    questions = []
    for name, reason in variables.items():
        note = f" ({reason})" if reason else ""
        problem = f"required variable {name} is missing a value{note}: set it in the environment or in .env"
        questions.append(EnterVariable(problem, f"The value of {name}{note}:", name))
    return questions


def _ask_for_profile(project: Project) -> list[Question]:
    profiles = sorted({name for service in project.inactive.values() for name in service.get("profiles", ())})
    if not profiles:
        return []
    problem = f"no service selected: activate a profile with --profile: {', '.join(profiles)}"
    options = [option_for(("--profile", name)) for name in profiles]
    return [Choose(problem, "Which profile should run?", options, has_default=len(options) == 1)]


def _builds(project: Project) -> list[object]:
    """Return the ``image``, ``build`` and ``develop`` settings of each built or watched service."""
    services = project.services | project.inactive
    built = [service for service in services.values() if "build" in service or "develop" in service]
    return [(service.get("image"), service.get("build"), service.get("develop")) for service in built]


def _with_images(project: Project, flags: Sequence[str], directory: Path) -> Project:
    """Return the project with a build section for each service whose image matches an ``--image`` flag."""
    if not flags:
        return project
    images = sorted({project.image_of(name) for name in project.services})
    sources = sources_of_flags(flags, images, directory)
    services = project.services
    for name, service in project.services.items():
        image = project.image_of(name)
        if image in sources:
            services[name] = {**service, "image": dev_name(image), "build": sources[image].build_section()}
            services[name].pop("pull_policy", None)
    return project.with_services(services)
