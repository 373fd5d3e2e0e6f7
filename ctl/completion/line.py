"""Finds the cursor's place in a command line: the command, the words before, and the kind of word that is typed.
Pure."""

from __future__ import annotations

from ctl.parsing import cli
from ctl.parsing.cli import Command, Group, Parameter

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

Offer = tuple[str, str]
"""A word that may be typed, and its description."""

UNLOADED = frozenset(
    (
        *("get", "describe", "delete", "edit", "patch", "label", "annotate", "wait", "scale", "autoscale", "expose"),
        *("explain", "logs", "exec", "attach", "port-forward", "cp", "cordon", "uncordon", "drain", "taint"),
    )
)
"""Commands whose arguments can be completed without importing their modules, which would take most of the time. The
module is imported to look up an option that is not global. So these commands must not have options with the names of
global ones."""


class Spot:
    """The place of the typed word in the command line."""

    def __init__(self, root: Group, word: str) -> None:
        self.root = root
        self.command: Any = root
        """The group or command that the words before it name."""
        self.place = ""
        """The location of that command (``module:name``) until it is imported."""
        self.path: tuple[str, ...] = ()
        self.parameters: list[Parameter] = [*root.parameters]
        self.arguments: list[str] = []
        """The command's arguments so far, without options."""
        self.given: dict[str, list[str]] = {}
        """The values of options so far, by their names in the function."""
        self.option: Parameter | None = None
        """The option whose value is being typed."""
        self.only_arguments = False
        """Whether only arguments can follow: after ``--``, or in a command line for another program."""
        self.before, self.word = "", word
        """For a word like ``--output=js``: the part up to ``=``, and the part that is being typed."""


def split(text: str) -> list[str]:
    """Split a line into words like a shell. The last word is the one at the cursor, and may be empty."""
    import shlex

    for end in ("", "'", '"'):  # the cursor may be inside quotes
        try:
            words = shlex.split(f"{text}\0{end}", comments=False)
        except ValueError:
            continue
        return [*words[:-1], words[-1].rstrip("\0")]
    return [*text.split(" ")]


def spot_of(root: Group, words: Sequence[str]) -> Spot:
    """Find the cursor's place. ``words`` are those after the program's name; the last one is at the cursor."""
    spot = Spot(root, words[-1])
    for word in words[:-1]:
        _pass(spot, word)
    word = spot.word
    if spot.option is None and not spot.only_arguments and word.startswith("--") and "=" in word:
        name, _, text = word.partition("=")
        spot.option = option_named(spot, name)
        spot.before, spot.word = f"{name}=", text
    return spot


def _pass(spot: Spot, word: str) -> None:
    """Process a complete word."""
    if spot.option is not None:
        spot.given.setdefault(spot.option.name, []).append(word)
        spot.option = None
    elif word == "--" and not spot.only_arguments:
        spot.only_arguments = True
    elif word.startswith("-") and word != "-" and not spot.only_arguments:
        _pass_option(spot, word)
    elif isinstance(spot.command, Group):
        _enter(spot, word)
    else:
        spot.arguments.append(word)
        if isinstance(spot.command, Command) and spot.command.options_first:
            spot.only_arguments = True


def _pass_option(spot: Spot, word: str) -> None:
    is_long = word.startswith("--")
    name = word.partition("=")[0] if is_long else word[:2]
    option, text = option_named(spot, name), word[len(name) :]
    if option is None:
        return
    if option.is_flag:
        if text and not is_long and text[0] != "=":
            _pass_option(spot, f"-{text}")  # -it is -i -t
    elif text:
        spot.given.setdefault(option.name, []).append(text.removeprefix("="))
    elif "flag_value" not in option.attributes:
        spot.option = option


def option_named(spot: Spot, name: str) -> Parameter | None:
    """The option with this name. The command's own options come before the global ones."""
    for option in reversed(spot.parameters):
        if option.kind == "option" and name in [each for names in option.names for each in names.split("/")]:
            return option
    return option_named(spot, name) if load(spot) else None


def load(spot: Spot) -> bool:
    """Import the command of a spot. Returns False if it was imported already."""
    if not spot.place:
        return False
    spot.command, spot.place = cli.load(spot.place), ""
    spot.parameters += spot.command.parameters
    return True


def _enter(spot: Spot, word: str) -> None:
    if not spot.path and word in UNLOADED:
        spot.path, spot.place, spot.command = (word,), spot.command.commands[word], None
        return
    command = spot.command.find(word)
    if command is None:
        spot.only_arguments = True  # the rest of the line is unknown
        spot.command = None
        return
    spot.command = command
    spot.path = (*spot.path, word)
    spot.parameters += spot.command.parameters
