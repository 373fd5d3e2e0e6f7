"""Completes the command line with the user's answers: those that are stored, and new ones from the terminal.

It loads the project without a cluster, and asks what that load lacks, until it lacks nothing. Then it makes the offers
of ``project/offers.py``. Each question is asked at most once in a run.
"""

import io
import os
import re
import shlex
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, redirect_stderr
from dataclasses import replace
from pathlib import Path

from knarr.ctl.client.objects.charts import NO_CLUSTER, Release
from knarr.ctl.dev import prompts
from knarr.ctl.dev.first_run.answers import Choices, read_answers, write_answers
from knarr.ctl.dev.plan.images import link_references
from knarr.ctl.dev.project.application import Application, load_application, load_compose_project
from knarr.ctl.dev.project.choice import Selection, choose_files
from knarr.ctl.dev.project.custom_kinds import any_custom_kind
from knarr.ctl.dev.project.offers import NO_OWN_CODE, find_offers, offer_alternatives
from knarr.ctl.dev.project.questions import (
    CHANGE_DIRECTORY,
    Choose,
    CreateFile,
    EnterSetting,
    EnterVariable,
    Question,
    UnansweredError,
    format_command,
    format_problems,
)
from knarr.ctl.dev.project.startup import settle_files
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.progress import report_progress, warn

_PUBLIC_VARIABLE = re.compile(r"(.*[_.])?(port|host|name|user|username|tag|version|dir|path|domain)", re.IGNORECASE)
"""The values of all other variables are not shown while they are typed."""


class Interview:
    """The answers for the current directory. If one of them is a subdirectory, it becomes the current one."""

    def __init__(self, typed: Selection, namespace: str | None, asks_again: bool = False, run_on: str = "") -> None:
        """The arguments are those of the command line. Raises CtlError."""
        self._typed, self._namespace, self._run_on = typed, namespace, run_on
        self._directory = Path.cwd()
        self._answers = read_answers(self._directory)
        key = shlex.join(replace(typed, services=()).arguments())
        if asks_again:
            self._answers.choices.pop(key, None)
            self._answers.variables.clear()
            write_answers(self._directory, self._answers)
        self._choices = self._answers.choices.setdefault(key, Choices())
        self._asked: set[str] = set()
        self._may_copy_examples = True
        self._enter_directory()

    @property
    def selection(self) -> Selection:
        """The command line with the answers."""
        selection = self._typed.with_flags(self._choices.flags)
        typed_keys = {text.partition("=")[0] for text in self._typed.settings}
        values = {key: value for key, value in self._choices.chart_values.items() if key not in typed_keys}
        selection = replace(selection, variables={**self._answers.variables}, chart_values=values)
        return replace(selection, may_copy_examples=self._may_copy_examples)

    def complete(self, is_final: bool) -> None:
        """Ask all questions in a terminal, and otherwise print the offers. Raises CtlError.

        Unless it ``is_final``, a load with the cluster follows, which may lack less than this one.
        """
        if self._choices.flags or self._choices.chart_values or self._answers.variables:
            report_progress(f"Using your earlier answers, which --ask replaces: {self._equivalent_command()}")
        answered = len(self._asked)
        while True:
            try:
                offers = self._find_offers()
            except UnansweredError as err:
                if self._ask(err.questions):
                    continue
                if is_final:
                    raise
                break
            if not self._ask([offer for offer in offers if offer.prompt not in self._choices.refused], is_offer=True):
                self._print(offers)
                break
        if len(self._asked) > answered:
            self._print_command()

    def answer(self, error: UnansweredError) -> bool:
        """Ask the questions of a later load. Returns whether there is a new answer."""
        if is_answered := self._ask(error.questions):
            self._print_command()
        return is_answered

    def _find_offers(self) -> list[Question]:
        """Raises UnansweredError, and CtlError if there is no application. The real load reports all other errors."""
        directory, release = Path.cwd(), Release(NO_CLUSTER, self._namespace or "default")
        with _silently(), any_custom_kind():
            choice = choose_files(self.selection, directory, set())
            try:
                selection, choice = settle_files(self.selection, directory, release)
                if project := load_compose_project(selection, directory, set()):
                    application = Application(project, [], is_converted=True)
                else:
                    application = load_application(selection, directory, set(), release, self._namespace)
                return find_offers(link_references(application), choice, self.selection, directory)
            except UnansweredError:
                raise
            except (CtlError, OSError, ValueError, LookupError) as err:
                # A chart may fail only for want of the cluster, and an error in a Compose file is the user's to fix.
                if choice.is_compose or "helm" in str(err).lower().split():
                    return []
                return offer_alternatives(f"error: {err}\nThere is an error in", choice, self.selection, directory)

    def _ask(self, questions: Sequence[Question], is_offer: bool = False) -> bool:
        """Ask until an answer may change the other questions. Returns whether anything has changed."""
        has_changed = False
        for question in questions if prompts.has_terminal() else ():
            if question.prompt in self._asked:
                continue
            self._asked.add(question.prompt)
            before = self.selection
            is_accepted = self._ask_one(question)
            if is_offer and not is_accepted and question.prompt:
                self._choices.refused.append(question.prompt)
            write_answers(self._directory, self._answers)
            after = self.selection
            has_changed = has_changed or is_accepted or after != before
            if isinstance(question, CreateFile) or (after.files, after.profiles) != (before.files, before.profiles):
                return True
        return has_changed

    def _ask_one(self, question: Question) -> bool:
        """Record the answer. Returns False if the user refuses."""
        match question:
            case Choose(options=options, refusal=refusal) if options:
                labels = [option.label for option in options]
                index = prompts.choose(question.prompt, [*labels, *filter(None, [refusal])])
                if index < len(options):
                    self._choices.flags += [flag for flag in options[index].flags if flag not in self._choices.flags]
                    self._enter_directory()
                return index < len(options)
            case CreateFile():
                if prompts.confirm(question.prompt, default=True):
                    create_file(question)
                    return True
                self._may_copy_examples = False
            case EnterVariable(name=name):
                if value := prompts.enter(question.prompt, is_secret=not _PUBLIC_VARIABLE.fullmatch(name)):
                    values = self._choices.chart_values if question.is_for_chart else self._answers.variables
                    values[name] = value
                return bool(value)
            case EnterSetting(key=key, default=default):
                value = prompts.enter(question.prompt + (f" [{default}]:" if default else ":")).strip() or default
                if value:
                    self._choices.flags.append(("--set", f"{key}={value}"))
                return bool(value)
            case _ if not question.prompt:  # it introduces the questions that follow
                report_progress(question.problem)
        return False

    def _print(self, offers: Sequence[Question]) -> None:
        """Print the offers that the user has not been asked about."""
        new = [offer for offer in offers if offer.prompt not in self._asked]
        unseen = [offer for offer in new if offer.prompt not in self._choices.refused]
        if any(NO_OWN_CODE in offer.problem for offer in new if offer not in unseen):
            report_progress(f"{NO_OWN_CODE} To choose again, run: ctl dev --ask")
        if text := format_problems(unseen, "Before you go on:"):
            report_progress(text)

    def _print_command(self) -> None:
        if self._choices.flags or self._choices.chart_values or self._answers.variables:
            report_progress(f"Your answers are remembered. The same without questions: {self._equivalent_command()}")

    def _equivalent_command(self) -> str:
        """It has the names of the variables, but not their values."""
        flags = [*self._choices.flags, *(("--set", f"{key}=...") for key in self._choices.chart_values)]
        arguments = [*(["-n", self._namespace] if self._namespace else []), *self._typed.arguments()]
        arguments += ["--run-on", self._run_on] if self._run_on else []
        return format_command(flags, arguments, [f"{name}=..." for name in self._answers.variables])

    def _enter_directory(self) -> None:
        subdirectory = Path(*(value for flag, value in self._choices.flags if flag == CHANGE_DIRECTORY))
        try:
            os.chdir(self._directory / subdirectory)
        except OSError as err:
            fail(f"cannot use the directory {subdirectory} that you chose: {err.strerror}. Run: ctl dev --ask")


def create_file(question: CreateFile) -> None:
    """Create the file of a question, but never replace one. Raises CtlError."""
    try:
        content = question.example.read_bytes() if question.example else b""
        # A container may mount the file, so it gets the example's permissions, as with cp.
        mode = stat.S_IMODE(question.example.stat().st_mode) & 0o666 if question.example else 0o666
        question.path.parent.mkdir(parents=True, exist_ok=True)
        with os.fdopen(os.open(question.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode | 0o600), "wb") as file:
            file.write(content)
    except FileExistsError:
        report_progress(f"{question.path} has been created meanwhile, and is kept.")
    except OSError as err:
        fail(f"cannot create {question.path}: {err.strerror}")


@contextmanager
def _silently() -> Iterator[None]:
    """Drop the messages of a load. The real load prints them."""
    try:
        with redirect_stderr(io.StringIO()):
            yield
    finally:
        warn.cache_clear()
