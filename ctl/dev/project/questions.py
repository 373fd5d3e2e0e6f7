"""Data types for the questions that ``ctl dev`` may need to ask about a project.

Code that loads a project never prompts. Instead it raises ``UnansweredError``, whose message explains how to supply the
answers. In a terminal, ``first_run/interview.py`` catches the error and asks the questions. This module is pure (it
does no I/O).
"""

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.lib.errors import CtlError

Flag = tuple[str, str]
"""A flag of ``ctl dev`` and its value."""
CHANGE_DIRECTORY = "cd"
"""A pseudo-flag whose value is the directory to change to before running the command."""


class Option(NamedTuple):
    """A menu option, with the command-line flags that choosing it adds."""

    label: str
    flags: Sequence[Flag]


@dataclass(frozen=True)
class Question:
    """A question for the user.

    ``prompt`` is shown in a terminal, and also identifies the question. ``problem`` is printed when the question cannot
    be asked, and explains the fix.
    """

    problem: str
    prompt: str


@dataclass(frozen=True)
class Choose(Question):
    """A multiple-choice question. ``refusal`` is the label of an optional choice that changes nothing."""

    options: Sequence[Option]
    refusal: str = ""
    has_default: bool = False
    """Whether pressing Enter chooses the first option."""


@dataclass(frozen=True)
class CreateFile(Question):
    """Asks whether to create a missing file, as a copy of ``example`` or else as an empty file."""

    path: Path
    example: Path | None


@dataclass(frozen=True)
class EnterVariable(Question):
    """Asks for a Compose variable or a required Helm value. The answer may be a secret."""

    name: str
    is_for_chart: bool = False


@dataclass(frozen=True)
class EnterSetting(Question):
    """Asks for a Helm value that is not secret."""

    key: str
    default: str


class UnansweredError(CtlError):
    """Raised when the project cannot be loaded until the user answers some questions."""

    def __init__(self, questions: Sequence[Question]) -> None:
        super().__init__(format_problems(questions, "the project needs more to run:"))
        self.questions = questions


def format_problems(questions: Iterable[Question], heading: str) -> str:
    """Combine the questions' problem descriptions into one message, under ``heading`` if there are several."""
    problems = dict.fromkeys(question.problem for question in questions if question.problem)
    if len(problems) < 2:
        return "".join(problems)
    items = (problem.replace("\n", "\n  ") for problem in problems)
    return heading + "".join(f"\n- {item}" for item in items)


def option_for(*flags: Flag, note: str = "") -> Option:
    """Return a menu option that adds ``flags`` and is labeled with the equivalent command."""
    label = format_command(flags)
    if note:
        label += f"  # {note}"
    return Option(label, flags)


def format_command(flags: Sequence[Flag], arguments: Sequence[str] = (), assignments: Sequence[str] = ()) -> str:
    """Format a ``ctl dev`` shell command, preceded by any environment variable assignments."""
    prefix = ""
    words = [*assignments, "ctl", "dev", *arguments]
    for flag, value in flags:
        if flag == CHANGE_DIRECTORY:
            prefix += f"cd {shlex.quote(value)} && "
        else:
            words += [flag, value]
    return prefix + shlex.join(words)
