"""Data types for the questions that ``ctl dev`` may need to ask about a project.

Code that loads a project never prompts. Instead it raises ``UnansweredError``, whose message explains how to supply the
answers. In a terminal, ``first_run/interview.py`` catches the error and asks the questions. This module is pure (it
does no I/O).
"""

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, NoReturn

from knarr.ctl.client.advice import suggest
from knarr.ctl.lib.errors import CtlError

COMMANDS_SHOWN = 15
FILES_SHOWN = 10
LABEL_WIDTH = 74
"""The longest label that fits on one line of a menu, in a terminal of 80 columns."""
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
    """Asks whether to create a missing file. It becomes a copy of ``example`` if that is set, or contains ``text``."""

    path: Path
    example: Path | None
    command: str
    """A shell command with which the user can create the file manually."""
    text: str = ""


@dataclass(frozen=True)
class EnterVariable(Question):
    """Asks for a Compose variable or a required Helm value. The answer may be a secret."""

    name: str
    is_for_chart: bool = False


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


def short_labels(options: Sequence[Option]) -> list[str]:
    """Return a menu label for each option. If any label is too long, shorten all to show only their differences."""
    labels = [option.label for option in options]
    if max(map(len, labels)) <= LABEL_WIDTH:
        return labels
    from_top = [_without_directory_change(option.flags) for option in options]
    shared = {flag for flag in from_top[0] if all(flag in flags for flags in from_top)}
    short = []
    for option, flags in zip(options, from_top, strict=True):
        own = [flag for flag in flags if flag not in shared] or flags
        files = ["this directory" if value == "." else value for flag, value in own if flag in ("-f", "-k")]
        if len(files) > FILES_SHOWN:
            files[FILES_SHOWN:] = [f"and {len(files) - FILES_SHOWN} more"]
        verb = "also deploy" if len(own) < len(flags) and any(flag == "-f" for flag, _ in shared) else "deploy"
        parts = [f"{verb} {', '.join(files)}"] if files else []
        for flag, value in own:
            image, _, dockerfile = value.partition("=")
            if flag == "--image":
                parts.append(f"build {image.rpartition('/')[2] or image} from {dockerfile}")
            elif flag not in ("-f", "-k"):
                parts.append(f"{flag} {value}")
        short.append(option.label.replace(format_command(option.flags), " and ".join(parts)))
    return short if len(set(short)) == len(short) else labels


def _without_directory_change(flags: Sequence[Flag]) -> list[Flag]:
    """Remove ``CHANGE_DIRECTORY`` from ``flags``, and add its directory to the paths of the files instead."""
    directory = Path(dict(flags).get(CHANGE_DIRECTORY, ""))
    kept = [item for item in flags if item[0] != CHANGE_DIRECTORY]
    return [(flag, str(directory / value) if flag in ("-f", "-k") else value) for flag, value in kept]


def format_options(options: Sequence[Option], limit: int = COMMANDS_SHOWN) -> str:
    """Format the commands of up to ``limit`` options as indented lines, each preceded by a newline."""
    lines = [option.label for option in options[:limit]]
    if len(options) > limit:
        lines.append(f"(and {len(options) - limit} more)")
    return "".join(f"\n  {line}" for line in lines)


def require_choice(problem: str, options: Sequence[Option], prompt: str, has_default: bool = False) -> NoReturn:
    """Raise UnansweredError with a multiple-choice question. The message lists a command for each option."""
    has_default = has_default or len(options) == 1
    question = Choose(problem + format_options(options), prompt, options[:COMMANDS_SHOWN], has_default=has_default)
    raise UnansweredError([question])


def format_command(flags: Sequence[Flag], arguments: Sequence[str] = (), assignments: Sequence[str] = ()) -> str:
    """Format a ``ctl dev`` shell command, preceded by any environment variable assignments."""
    prefix = ""
    words = ["ctl", "dev", *arguments]
    for flag, value in flags:
        if flag == CHANGE_DIRECTORY:
            prefix += f"cd {shlex.quote(value)} && "
        else:
            words += [flag, value]
    return prefix + " ".join([*map(shlex.quote, assignments), suggest(shlex.join(words))])
