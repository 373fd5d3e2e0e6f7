"""What only the user knows about a project, as values. Pure.

Code that reads a project never prompts. It raises ``UnansweredError``, whose message has the
remedies, and ``first_run/interview.py`` asks the same questions in a terminal.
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
"""In place of a flag: the directory in which the command runs."""


class Option(NamedTuple):
    """One answer to a ``Choose``."""

    label: str
    flags: Sequence[Flag]


@dataclass(frozen=True)
class Question:
    """``problem`` states what is missing, with the remedy.

    ``prompt`` asks for it, and identifies the question.
    """

    problem: str
    prompt: str


@dataclass(frozen=True)
class Choose(Question):
    """``refusal`` describes the answer that changes nothing; empty if there is none."""

    options: Sequence[Option]
    refusal: str = ""
    has_default: bool = False
    """Whether the first option is likelier than each other one, so that Enter may choose it."""


@dataclass(frozen=True)
class CreateFile(Question):
    """Without an ``example``, the file is created empty."""

    path: Path
    example: Path | None


@dataclass(frozen=True)
class EnterVariable(Question):
    """A variable of the Compose files, or a value that a chart requires. It may be a secret."""

    name: str
    is_for_chart: bool = False


@dataclass(frozen=True)
class EnterSetting(Question):
    """A chart's value that is no secret."""

    key: str
    default: str


class UnansweredError(CtlError):
    """The project cannot be loaded without these answers."""

    def __init__(self, questions: Sequence[Question]) -> None:
        super().__init__(format_problems(questions, "the project needs more to run:"))
        self.questions = questions


def format_problems(questions: Iterable[Question], heading: str) -> str:
    """One message for all questions. A single problem needs no heading."""
    problems = dict.fromkeys(question.problem for question in questions if question.problem)
    if len(problems) < 2:
        return "".join(problems)
    items = (problem.replace("\n", "\n  ") for problem in problems)
    return heading + "".join(f"\n- {item}" for item in items)


def option_for(*flags: Flag, note: str = "") -> Option:
    """The option that adds flags. Its label is the command."""
    label = format_command(flags)
    if note:
        label += f"  # {note}"
    return Option(label, flags)


def format_command(flags: Sequence[Flag], arguments: Sequence[str] = (), assignments: Sequence[str] = ()) -> str:
    """The shell command with ``arguments`` and then ``flags``, after variable ``assignments``."""
    prefix = ""
    words = [*assignments, "ctl", "dev", *arguments]
    for flag, value in flags:
        if flag == CHANGE_DIRECTORY:
            prefix += f"cd {shlex.quote(value)} && "
        else:
            words += [flag, value]
    return prefix + shlex.join(words)
