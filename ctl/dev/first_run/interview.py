"""Asks the user for settings that the command line lacks, and reuses the answers from earlier runs.

The project is loaded without a cluster, and the user is asked for anything that is missing. This repeats until the
project loads. Then the optional suggestions ("offers") from ``project/offers.py`` are presented. Each question is asked
at most once per run.

A typed value, such as a password, is saved immediately, because data may come to depend on it. A menu choice is saved
only after it has worked, so that later runs do not repeat a wrong choice.
"""

import os
import re
import shlex
import stat
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from knarr.ctl.client.helm.program import HelmError
from knarr.ctl.client.objects.charts import NO_CLUSTER, ChartError, Release
from knarr.ctl.dev import prompts
from knarr.ctl.dev.first_run.answers import Choices, read_answers, write_answers
from knarr.ctl.dev.plan.images import link_references
from knarr.ctl.dev.plan.needs import DataNeed, Need, find_needs, may_generate
from knarr.ctl.dev.plan.placement import PODS
from knarr.ctl.dev.plan.plan import Plan, Request, plan_for_pods
from knarr.ctl.dev.project.application import Application, load_application, load_compose_project
from knarr.ctl.dev.project.choice import OTHER_TOOLS, Selection, choose_files
from knarr.ctl.dev.project.custom_kinds import any_custom_kind
from knarr.ctl.dev.project.discovery.files import is_manifest
from knarr.ctl.dev.project.documents import images_of
from knarr.ctl.dev.project.offers import NO_OWN_CODE, find_offers, offer_alternatives
from knarr.ctl.dev.project.questions import (
    CHANGE_DIRECTORY,
    Choose,
    CreateFile,
    EnterVariable,
    Question,
    UnansweredError,
    format_command,
    format_problems,
    short_labels,
)
from knarr.ctl.dev.project.selection import refuse_subcommand
from knarr.ctl.dev.project.startup import settle_files, silently
from knarr.ctl.dev.targets.pods.supplies import can_supply, generate_password
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.progress import report_progress

_PUBLIC_VARIABLE = re.compile(
    r"(.*[_.])?(port|host|name|user|username|tag|version|dir|path|domain|image|repo|repository|registry)", re.IGNORECASE
)
"""Matches the names of variables that are not secret. Input for any other variable is hidden."""
_KEY = re.compile(r"[-.\w]+", re.ASCII)


class Interview:
    """Collects the user's answers about the project in the current directory.

    If the user chooses a project in a subdirectory, the process changes to that subdirectory.
    """

    def __init__(
        self,
        typed: Selection,
        namespace: str | None,
        asks_again: bool = False,
        run_on: str = "",
        current_namespace: str = "default",
    ) -> None:
        """Load the stored answers for this command line, or discard them if ``asks_again`` is set. Raises CtlError."""
        self._release = Release(NO_CLUSTER, namespace or current_namespace)
        self._plan: Plan | None = None
        self._application: Application | None = None
        self._typed = typed
        self._namespace = namespace
        self._run_on = run_on
        self._ask_again = format_command([], [*self.arguments(typed), "--ask"])
        self._directory = Path.cwd()
        self._answers = read_answers(self._directory)
        without_services = replace(typed, services=())
        key = shlex.join(without_services.arguments())
        if asks_again:
            self._answers.choices.pop(key, None)
            self._answers.variables.clear()
            self._answers.object_values.clear()
            write_answers(self._directory, self._answers)
        self._stored = self._answers.choices.setdefault(key, Choices())
        self._choices = replace(self._stored, flags=list(self._stored.flags))
        """The stored choices, plus any newly chosen flags that are not yet known to work."""
        self._asked: set[str] = set()
        self._broken: list[set[str]] = []
        """The sets of files that failed to load, and that are therefore left out of later menus."""
        self._may_copy_examples = True
        self._enter_directory()

    @property
    def selection(self) -> Selection:
        """The command-line selection, extended with the user's answers."""
        selection = self._typed.with_flags(self._choices.flags)
        typed_keys = {text.partition("=")[0] for text in self._typed.settings}
        answered = self._choices.chart_values
        values = {key: value for key, value in answered.items() if key not in typed_keys}
        return replace(
            selection,
            variables=dict(self._answers.variables),
            chart_values=values,
            object_values=dict(self._answers.object_values),
            may_copy_examples=self._may_copy_examples,
        )

    def complete(self, is_final: bool, check_plan: Callable[[Plan], None] | None = None) -> None:
        """Ask all open questions. If there is no terminal, print the suggestions instead. Raises CtlError.

        Unanswered questions are an error only if ``is_final`` is set, because a later load with a cluster may not need
        the answers. ``check_plan`` runs before the optional questions, so that the user does not answer them for a plan
        that cannot work.
        """
        for name, note in OTHER_TOOLS.items():
            if not self._typed.files and Path(name).is_file():
                report_progress(note)
        self._print_command("Using your earlier answers, which --ask replaces")
        asked_before = len(self._asked)
        while True:
            try:
                offers = self._find_offers()
            except UnansweredError as err:
                if self._ask(err.questions):
                    continue
                if is_final:
                    raise UnansweredError(self._with_full_commands(err.questions)) from err
                break
            if self._application:
                refuse_subcommand(self._application, self._typed.services)
            if check_plan and self._plan and images_of(self._plan.application.documents):
                check_plan(self._plan)
            open_offers = [offer for offer in offers if offer.prompt not in self._choices.refused]
            if not self._ask(open_offers, is_offer=True):
                self._print(offers)
                break
        if len(self._asked) > asked_before:
            self._print_command()

    def answer(self, error: UnansweredError) -> None:
        """Ask the questions that ``error`` carries. Raises UnansweredError if the user gives no new answer."""
        if not self._ask(error.questions):
            raise UnansweredError(self._with_full_commands(error.questions)) from error
        self._print_command()

    def remember(self, are_builds_ready: bool) -> None:
        """Save the user's choices after they have led to a successful deployment or plan.

        A new ``--image`` choice is saved only if ``are_builds_ready`` is set, because only a ready service shows that
        the right Dockerfile was chosen.
        """
        flags = self._choices.flags
        proven = [flag for flag in flags if are_builds_ready or flag[0] != "--image" or flag in self._stored.flags]
        if proven != self._stored.flags:
            self._stored.flags = proven
            write_answers(self._directory, self._answers)

    def ask_for_values(self, check_needs: Callable[[Plan], Sequence[Need]]) -> None:
        """Ask for the Secrets and ConfigMaps that the cluster lacks. Raises CtlError, ApiError."""
        if self._plan and self._answers.assign_namespaces([need.key for need in find_needs(self._plan, {})]):
            write_answers(self._directory, self._answers)
        if self._plan is None or not prompts.has_terminal():
            return
        stored = self._answers.object_values
        for need in check_needs(self._plan):
            if not isinstance(need, DataNeed) or not need.takes_values or can_supply(need, stored):
                continue
            values = _enter_values(need, stored.get(need.key.qualified, {}))
            if values:
                stored[need.key.qualified] = values
                write_answers(self._directory, self._answers)

    def _find_offers(self) -> list[Question]:
        """Load the project without a cluster, and return optional suggestions for the user.

        Raises UnansweredError if required input is missing, and CtlError if no application is found. Other errors are
        reported later, when the project is loaded for deployment.
        """
        directory = Path.cwd()
        release = self._release
        self._plan = None
        read: set[Path] = set()
        with silently(), any_custom_kind():
            choice = choose_files(self.selection, directory, set())
            try:
                selection, choice = settle_files(self.selection, directory, release)
                if project := load_compose_project(selection, directory, set()):
                    application = Application(project, [], is_compose=True)
                else:
                    application = load_application(selection, directory, read, release, self._namespace)
                self._application = application
                request = Request(selection, directory, PODS, release, self._namespace)
                with suppress(CtlError):  # other files would not fix the flags
                    self._plan = plan_for_pods(application, request)
                return find_offers(link_references(application), choice, self.selection, directory)
            except UnansweredError:
                raise
            except ChartError, HelmError:  # the chart may lack only the cluster
                return []
            except (CtlError, OSError) as err:
                listed = [str(path) for path in read if choice.skaffold_file and is_manifest(path)]
                self._broken.append(replace(choice, manifests=[*choice.manifests, *listed]).paths)
                proven = self._typed.with_flags(self._stored.flags)
                return offer_alternatives(
                    f"error: {err}\nThere is an error in", choice, proven, directory, self._broken
                )

    def _ask(self, questions: Sequence[Question], is_offer: bool = False) -> bool:
        """Ask the questions in order, and return whether anything changed.

        Stop early if an answer may make the remaining questions obsolete.
        """
        if not prompts.has_terminal():
            return False
        has_changed = False
        for question in questions:
            if question.prompt in self._asked:
                continue
            self._asked.add(question.prompt)
            before = self.selection
            is_accepted = self._ask_one(question)
            if is_offer and not is_accepted and question.prompt:
                self._choices.refused.append(question.prompt)
            write_answers(self._directory, self._answers)
            after = self.selection
            has_changed |= is_accepted or after != before
            has_other_sources = after.files != before.files or after.profiles != before.profiles
            if has_other_sources or isinstance(question, CreateFile):
                return True
        return has_changed

    def _ask_one(self, question: Question) -> bool:
        """Ask one question and record the answer. Return False if the user declines."""
        match question:
            case Choose() if question.options:
                return self._choose(question)
            case CreateFile():
                return self._confirm_file(question)
            case EnterVariable():
                return self._enter_variable(question)
            case _ if not question.prompt:  # it introduces the questions that follow
                report_progress(question.problem)
        return False

    def _choose(self, question: Choose) -> bool:
        labels = short_labels(question.options)
        if question.refusal:
            labels.append(question.refusal)
        index = prompts.choose(question.prompt, labels, question.has_default)
        if index >= len(question.options):
            return False
        option = question.options[index]
        files = {item for item in option.flags if item[0] in ("-f", "-k")}
        earlier = {item for item in self._choices.flags if item[0] in ("-f", "-k")}
        if files and not earlier <= files:  # the earlier choices were for files that these replace
            self._choices.flags = [item for item in self._choices.flags if item[0] == CHANGE_DIRECTORY]
        new_flags = [flag for flag in option.flags if flag not in self._choices.flags]
        self._choices.flags += new_flags
        self._enter_directory()
        return True

    def _confirm_file(self, question: CreateFile) -> bool:
        if not prompts.confirm(question.prompt, default=True):
            self._may_copy_examples = False
            return False
        create_file(question)
        return True

    def _enter_variable(self, question: EnterVariable) -> bool:
        is_secret = not _PUBLIC_VARIABLE.fullmatch(question.name)
        value = prompts.enter(question.prompt, is_secret=is_secret)
        if not value:
            return False
        if question.is_for_chart:
            self._choices.chart_values[question.name] = value
        else:
            self._answers.variables[question.name] = value
        return True

    def _print(self, offers: Sequence[Question]) -> None:
        """Print the suggestions that the user has neither been asked about nor declined."""
        new = [offer for offer in offers if offer.prompt not in self._asked]
        unseen = [offer for offer in new if offer.prompt not in self._choices.refused]
        refused = [offer for offer in new if offer.prompt in self._choices.refused]
        if any(NO_OWN_CODE in offer.problem for offer in refused):
            report_progress(f"{NO_OWN_CODE} To choose again, run: {self._ask_again}")
        if text := format_problems(self._with_full_commands(unseen), "Before you go on:"):
            report_progress(text)

    def _with_full_commands(self, questions: Sequence[Question]) -> list[Question]:
        """Return the questions with the current command-line flags added to each suggested command."""
        completed = []
        for question in questions:
            commands = {}
            for label, flags in question.options if isinstance(question, Choose) else ():
                has_files = any(flag in ("-f", "-k") for flag, _ in flags)
                selection = replace(self.selection, files=()) if has_files else self.selection
                directories = [flag for flag in (*self._choices.flags, *flags) if flag[0] == CHANGE_DIRECTORY]
                command = format_command(directories, self.arguments(selection.with_flags(flags)))
                commands[f"  {label}"] = f"  {label.replace(format_command(flags), command)}"
            lines = [commands.get(line, line) for line in question.problem.split("\n")]
            completed.append(replace(question, problem="\n".join(lines)))
        return completed

    def arguments(self, selection: Selection) -> list[str]:
        """Return the ``ctl dev`` arguments for ``selection``, including the current ``-n`` and ``--run-on``."""
        namespace = ["-n", self._namespace] if self._namespace else []
        run_on = ["--run-on", self._run_on] if self._run_on else []
        return [*namespace, *selection.arguments(), *run_on]

    def _print_command(self, heading: str = "The same without questions") -> None:
        """Print a command line that has the same effect as the user's answers, if there were any.

        The values of variables and Helm settings may be secret, so they are printed as "...".
        """
        flags = [*self._choices.flags, *(("--set", f"{key}=...") for key in self._choices.chart_values)]
        variables = [f"{name}=..." for name in self._answers.variables]
        if flags or variables:
            report_progress(f"{heading}: {format_command(flags, self.arguments(self._typed), variables)}")

    def _enter_directory(self) -> None:
        parts = [value for flag, value in self._choices.flags if flag == CHANGE_DIRECTORY]
        subdirectory = Path(*parts)
        try:
            os.chdir(self._directory / subdirectory)
        except OSError as err:
            fail(f"cannot use the directory {subdirectory} that you chose: {err.strerror}. Run: {self._ask_again}")


def _enter_values(need: DataNeed, known: dict[str, str]) -> dict[str, str]:
    """Prompt for the missing values of a Secret or ConfigMap, and return them merged with ``known``.

    A key that the user skips is left out, so that the next run asks only for that key.
    """
    report_progress(f"{need.referrer} needs {need.key.qualified}, which the project does not define.")
    values = dict(known)
    for name in need.data_keys:
        if value := values.get(name) or _enter_value(need, name):
            values[name] = value
    if skipped := [name for name in need.data_keys if name not in values]:
        if values:
            report_progress(f"  Your other answers are saved. The next run asks only for {', '.join(skipped)}.")
        return values
    while need.uses_all_keys:
        name = prompts.enter("  A variable that it should have (Enter if no more):").strip()
        if not name:
            break
        if not _KEY.fullmatch(name):
            report_progress("  Type only its name, such as DB_PASSWORD.")
        elif value := _enter_value(need, name):
            values[name] = value
    return values


def _enter_value(need: DataNeed, name: str) -> str:
    is_generated = may_generate(need.key.name, name)
    is_secret = need.key.kind == "Secret" and not _PUBLIC_VARIABLE.fullmatch(name)
    hint = "Enter generates one" if is_generated else "Enter skips"
    value = prompts.enter(f"  {name} ({hint}):", is_secret=is_secret)
    if is_generated and not value:
        return generate_password()
    return value


def create_file(question: CreateFile) -> None:
    """Create the file that ``question`` proposes, unless it already exists. Raises CtlError."""
    try:
        content = question.text.encode()
        mode = 0o666
        if question.example:
            content = question.example.read_bytes()
            # A container may mount the file, so it gets the example's permissions, as with cp.
            mode &= stat.S_IMODE(question.example.stat().st_mode)
        question.path.parent.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(question.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode | 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
    except FileExistsError:
        report_progress(f"{question.path} has been created meanwhile, and is kept.")
    except OSError as err:
        fail(f"cannot create {question.path}: {err.strerror}")
