"""Locates the cursor in a command line: the command, the preceding words, and the kind of word being typed.

This module is pure (it does no I/O).
"""

lazy import shlex

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.cli import Command, Group, Parameter

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

Candidate = tuple[str, str]
"""A completion candidate and its description."""

LAZY_COMMANDS = frozenset(
    (
        *("get", "describe", "delete", "edit", "patch", "label", "annotate", "wait", "scale", "autoscale", "expose"),
        *("explain", "logs", "exec", "attach", "port-forward", "cp", "cordon", "uncordon", "drain", "taint"),
    )
)
"""The commands whose arguments are completed without importing their modules, which saves time.

These commands must not reuse the name of a global option, because only an unknown option triggers the import.
"""


class Cursor:
    """The position of the word being completed."""

    def __init__(self, root: Group, word: str) -> None:
        self.root = root
        self.command: Any = root
        """The group or command that the preceding words select."""
        self.place = ""
        """The ``module:name`` of the selected command if it has not been imported yet, or else an empty string."""
        self.path: tuple[str, ...] = ()
        self.parameters: list[Parameter] = [*root.parameters]
        self.arguments: list[str] = []
        """The command's arguments so far, without options."""
        self.given: dict[str, list[str]] = {}
        """The option values typed so far, keyed by parameter name."""
        self.option: Parameter | None = None
        """The option whose value is being typed."""
        self.only_arguments = False
        """Whether options are no longer allowed at the cursor, for example after ``--``."""
        self.before = ""
        self.word = word
        """The text being completed. For ``--output=js``, this is ``js``, and ``before`` is ``--output=``."""


def split(text: str) -> list[str]:
    """Split a line into words like a shell. The last word is the one at the cursor, and may be empty."""
    for end in ("", "'", '"'):  # the cursor may be inside quotes
        try:
            words = shlex.split(f"{text}\0{end}", comments=False)
        except ValueError:
            continue
        return [*words[:-1], words[-1].rstrip("\0")]
    return [*text.split(" ")]


def locate_cursor(root: Group, words: Sequence[str]) -> Cursor:
    """Parse the words after the program name, and return the position of the last word, which is being completed."""
    cursor = Cursor(root, words[-1])
    for word in words[:-1]:
        _consume(cursor, word)
    word = cursor.word
    if cursor.option is None and not cursor.only_arguments and word.startswith("--") and "=" in word:
        name, _, text = word.partition("=")
        cursor.option = find_option(cursor, name)
        cursor.before = f"{name}="
        cursor.word = text
    return cursor


def _consume(cursor: Cursor, word: str) -> None:
    """Advance the cursor past one fully typed word."""
    if cursor.option is not None:
        cursor.given.setdefault(cursor.option.name, []).append(word)
        cursor.option = None
    elif word == "--" and not cursor.only_arguments:
        cursor.only_arguments = True
    elif word.startswith("-") and word != "-" and not cursor.only_arguments:
        _consume_option(cursor, word)
    elif isinstance(cursor.command, Group):
        _enter(cursor, word)
    else:
        cursor.arguments.append(word)
        if isinstance(cursor.command, Command) and cursor.command.options_first:
            cursor.only_arguments = True


def _consume_option(cursor: Cursor, word: str) -> None:
    is_long = word.startswith("--")
    name = word.partition("=")[0] if is_long else word[:2]
    option = find_option(cursor, name)
    text = word[len(name) :]
    if option is None:
        return
    if option.is_flag:
        if text and not is_long and text[0] != "=":
            _consume_option(cursor, f"-{text}")  # -it is -i -t
    elif text:
        cursor.given.setdefault(option.name, []).append(text.removeprefix("="))
    elif "flag_value" not in option.attributes:
        cursor.option = option


def find_option(cursor: Cursor, name: str) -> Parameter | None:
    """The option with this name. The command's own options come before the global ones."""
    for option in reversed(cursor.parameters):
        if option.kind == "option" and name in [alias for names in option.names for alias in names.split("/")]:
            return option
    return find_option(cursor, name) if load(cursor) else None


def load(cursor: Cursor) -> bool:
    """Import the command at the cursor. Returns False if it was already imported."""
    if not cursor.place:
        return False
    cursor.command = cli.load(cursor.place)
    cursor.place = ""
    cursor.parameters += cursor.command.parameters
    return True


def _enter(cursor: Cursor, word: str) -> None:
    if not cursor.path and word in LAZY_COMMANDS:
        cursor.path = (word,)
        cursor.place = cursor.command.commands[word]
        cursor.command = None
        return
    try:
        command = cursor.command.find(word)
    except CtlError:  # it needs Linux
        command = None
    if command is None:
        cursor.only_arguments = True  # the rest of the line is unknown
        cursor.command = None
        return
    cursor.command = command
    cursor.path = (*cursor.path, word)
    cursor.parameters += cursor.command.parameters
