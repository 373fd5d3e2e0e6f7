"""Parses command lines, by the rules of Go's flag library, which kubectl, docker and crictl use.

click does not know Go's forms of flags (``-o=json``, ``--wait=false``), and loading it would take up to a fifth of a
short command's time. Only help pages and password prompts load it.
"""

import os
lazy import csv
lazy from difflib import get_close_matches

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.cli import Choice, Command, Group, Ignored, Parameter, echo
lazy from knarr.control.api.kinds import UnknownKind, by_name
lazy from knarr.ctl.lib.parsing import cluster_hints, docker_hints
lazy from knarr.ctl.lib.parsing.docker_hints import docker_alternative

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from typing import Any

Names = dict[str, tuple[Parameter, bool | None]]
"""Maps each option name to its parameter and the boolean that it sets, or None if the option takes a value."""
RawValues = dict[Parameter, list[str | bool]]
"""Maps each parameter to its unconverted values from the command line."""

HELP = Parameter("option", ("-h", "--help"), {"is_flag": True})

BOOLEANS = {
    **dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True),
    **dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), False),
}
"""The accepted spellings of a boolean flag's value, as in ``--wait=false``."""
VARIABLES = {**BOOLEANS, "yes": True, "on": True, "no": False, "off": False}
"""The accepted spellings of a boolean in an environment variable."""

FILES = (".yaml", ".yml", ".json")
"""File extensions of manifests."""


class UsageError(CtlError):
    """The command line is invalid."""

    path: Sequence[str] = ()
    """The command that ``read`` had reached. The error without ctl's hints is then in ``__cause__``."""


class InvalidValue(UsageError):
    """The value of a parameter is missing, or does not have its type."""


class UnknownCommand(UsageError):
    """The group has no command ``name``."""

    def __init__(self, name: str, text: str) -> None:
        super().__init__(text)
        self.name = name


class UnknownOption(UsageError):
    """The command has no option ``name``."""

    def __init__(self, name: str, hint: str) -> None:
        super().__init__(f"No such option '{name}'{hint}")
        self.name = name


class MissingParameter(UsageError):
    """A required option or argument has no value."""

    def __init__(self, parameter: Parameter) -> None:
        super().__init__(f"Missing {parameter.kind} {_display_name(parameter)}")
        self.parameter = parameter


class HelpRequested(Exception):
    """Raised when the user asks for help on the command at ``path``."""

    def __init__(self, *path: str) -> None:
        super().__init__(*path)
        self.path = path


def read(
    root: Group, words: Sequence[str], context_of: Callable[..., Any], program: str = "ctl"
) -> tuple[Command, Any, dict[str, Any]]:
    """Parse a command line, and return the command, its context object and its parameter values.

    ``context_of`` creates the context from the global options. Global options may also follow a command, unless the
    command has an option of the same name. Raises UsageError or HelpRequested.
    """
    command: Any = root
    path: list[str] = []
    inherited = () if root.begin else root.parameters
    if root.is_program:
        inherited = ()
        words = _commands_first(root, [*words])
    try:
        raw, rest = _split(root.parameters, words, options_first=True)
        context = context_of(**_values(root.parameters, raw, ()))
        context.given_flags = [option.name for option in raw]
        context.given_options = []
        while isinstance(command, Group):
            if command.default_command and not rest:
                return command.default_command, context, _values(command.parameters, raw, ())
            if not rest:
                raise HelpRequested
            _enter(command, root, context, raw, rest[0])
            command = _find(command, rest[0], path, program)
            context.command_path = path
            options_first = isinstance(command, Group) or command.options_first
            rest = rest[1:]
            if isinstance(command, Group) and command.is_program:
                inherited = ()
                rest = _commands_first(command, rest)
            raw, rest = _split([*inherited, *command.parameters], rest, options_first)
            context.given_options += [option.name for option in raw]
            for option in root.parameters:
                if option in raw:
                    setattr(context, option.name, _value(option, raw[option]))
                    context.given_flags.append(option.name)
        return command, context, _values(command.parameters, raw, rest)
    except UsageError as err:
        raise _with_hint(err, command, path, program) from err
    except HelpRequested:
        raise HelpRequested(*path) from None


def _commands_first(group: Group, words: list[str]) -> list[str]:
    """Move subcommand names in front of all options, so that options may precede their command, as in cobra."""
    switches = {name for name, (_, value) in _names([HELP, *group.parameters]).items() if value is not None}
    index = 0
    while index < len(words) and words[index].startswith("-") and words[index] != "--":
        word = words[index]
        is_whole_name = "=" not in word and (word.startswith("--") or len(word) == 2)
        # The command is not known yet, so each of its options is assumed to take a value.
        index += 2 if is_whole_name and word not in switches else 1
    command = group.find(words[index]) if index < len(words) else None
    if command is None:
        return words
    others = [*words[:index], *words[index + 1 :]]
    if isinstance(command, Group):
        others = _commands_first(command, others)
    return [words[index], *others]


def _enter(group: Group, root: Group, context: object, raw: RawValues, name: str) -> None:
    """Process the options of a group that precede the command ``name``."""
    if group.begin:
        group.begin(context, **_values(group.parameters, raw, ()))
    elif group_options := [option for option in raw if option not in root.parameters]:
        if name not in group.commands and name not in group.aliases:
            raise UsageError(f"Got unexpected extra argument ({name})")
        raise UsageError(f"{group_options[0].names[0]} must follow {name}, or be used without it")


def _find(group: Group, name: str, path: list[str], program: str) -> Command | Group:
    """Look up a subcommand and append its name to ``path``. Raises UsageError if it is unknown."""
    command = group.find(name)
    if command is None:
        known = [candidate for candidate in (*group.commands, *group.aliases) if not candidate.startswith("_")]
        hint = _replacement_hint(path, name) or _suggestion(name, known)
        raise UnknownCommand(name, f'unknown command "{name}" for "{" ".join([program, *path])}"{hint}')
    path.append(group.aliases.get(name, name))
    return command


def _with_hint(err: UsageError, command: Command | Group, path: Sequence[str], program: str) -> UsageError:
    """Add the help command to the error message, and set the exit code of ``command``."""
    if isinstance(err, UnknownOption) and (hint := _option_hint(command, path, err.name)):
        err = UnknownOption(err.name, hint)
    lacks_image = isinstance(err, MissingParameter) and "--image" in err.parameter.names
    if path == ["run"] and (lacks_image or isinstance(err, UnknownOption)):
        err = UsageError(f"{err}\nTo run an image as 'docker run' does, use 'ctl container run'")
    flag = "--help" if "-h" in _names(command.parameters) else "-h"
    hinted = UsageError(f"{err}\nSee '{' '.join([program, *path])} {flag}' for help and examples")
    hinted.path = path
    hinted.code = getattr(command, "usage_code", 1)
    return hinted


def _option_hint(command: Command | Group, path: Sequence[str], name: str) -> str:
    """Return a hint for an unknown option. Docker-style commands never suggest kubectl's global options."""
    hint = _replacement_hint(path, name)
    if alternative := docker_alternative(path):
        options = [option for option in _names(command.parameters) if option.startswith("--")]
        return f"{hint or _suggestion(name, options, cutoff=0.8)}\n{alternative}"
    return hint


def _replacement_hint(path: Sequence[str], name: str) -> str:
    """Return a hint if ``name`` is another tool's command or option, or a kind or file name used as a command."""
    hint = cluster_hints.advice(path, name) or docker_hints.advice(path, name)
    if name.endswith(FILES):
        hint = f"specify files with -f, as in -f {name}"
    if not hint and not path and not name.startswith("-"):
        try:
            by_name(name)
            hint = f"use 'ctl get {name}'"
        except UnknownKind:
            pass
    return f": {hint}" if hint else ""


def _suggestion(name: str, known: Sequence[str], cutoff: float = 0.6) -> str:
    matches = get_close_matches(name, known, 1, cutoff)
    return f"; did you mean {matches[0]}?" if matches else ""


def _names(parameters: Iterable[Parameter]) -> Names:
    names: Names = {}
    for parameter in parameters:
        if parameter.kind != "option":
            continue
        for name in parameter.names:
            on, _, off = name.partition("/")
            names |= {on: (parameter, True if parameter.is_flag else None), off: (parameter, False)}
    return names


def _split(parameters: Iterable[Parameter], words: Iterable[str], options_first: bool) -> tuple[RawValues, list[str]]:
    """Separate options from positional arguments. Raises UsageError or HelpRequested.

    If ``options_first`` is set, option parsing stops at the first positional argument.
    """
    names = _names([HELP, *parameters])
    raw: RawValues = {}
    others: list[str] = []
    remaining = [*words]
    while remaining:
        word = remaining.pop(0)
        if word == "--":
            break
        if word.startswith("-") and word != "-":
            option, value = _take(names, word, remaining)
            if option is HELP:
                raise HelpRequested
            if isinstance(option, Ignored):
                echo(f"Warning: {option.names[0]} has no effect in ctl", err=True)
            raw.setdefault(option, []).append(value)
            continue
        others.append(word)
        if options_first:
            break
    return raw, [*others, *remaining]


def _take(names: Names, word: str, remaining: list[str]) -> tuple[Parameter, str | bool]:
    """Parse the option in ``word``, and return it with its value, which may be taken from ``remaining``."""
    name = word.partition("=")[0] if word.startswith("--") else word[:2]
    if name not in names:
        raise UnknownOption(name, _suggestion(name, [known for known in names if known.startswith("-")]))
    option, value = names[name]
    is_alone = name == word
    is_set = word.startswith("=", len(name))
    text = word[len(name) + is_set :]
    if value is None:
        return option, _next_value(option, name, remaining) if is_alone else text
    if is_set:
        if text not in BOOLEANS:
            raise InvalidValue(f'invalid argument "{text}" for "{name}": must be true or false')
        return option, value is BOOLEANS[text]
    if not is_alone:
        remaining.insert(0, f"-{text}")  # -it is -i -t
    return option, value


def _next_value(option: Parameter, name: str, remaining: list[str]) -> str:
    """Take an option's value from the next argument, or use its implicit value if the value is optional."""
    if "flag_value" in option.attributes and not (remaining and _is_valid_value(option, remaining[0])):
        return str(option.attributes["flag_value"])
    if not remaining:
        raise InvalidValue(f"Option '{name}' requires an argument")
    return remaining.pop(0)


def _is_valid_value(option: Parameter, text: str) -> bool:
    """Return whether ``text`` can be converted to the option's type."""
    try:
        _convert(option, text)
    except UsageError:
        return False
    return True


def _values(parameters: Sequence[Parameter], raw: RawValues, words: Iterable[str]) -> dict[str, Any]:
    """Return the values of all parameters by name, assigning ``words`` to the positional arguments in order."""
    values = {}
    remaining = [*words]
    for parameter in parameters:
        texts = raw.get(parameter, [])
        if parameter.kind == "argument" and remaining:
            texts = [remaining.pop(0)]
            if parameter.attributes.get("nargs") == -1:
                texts += remaining
                remaining.clear()
        values[parameter.name] = _value(parameter, texts)
    if remaining:
        takes_files = any("--filename" in parameter.names for parameter in parameters)
        hint = f"; specify files with -f, as in -f {remaining[0]}" if takes_files else ""
        raise UsageError(f"Got unexpected extra argument{'s' if remaining[1:] else ''} ({' '.join(remaining)}){hint}")
    return values


def _value(parameter: Parameter, texts: Sequence[str | bool]) -> object:
    """The value of a parameter, from the command line, the environment, or the default."""
    if not texts and (text := os.environ.get(parameter.attributes.get("envvar", ""))):
        texts = [VARIABLES.get(text.lower(), text) if parameter.is_flag else text]
    if not texts and parameter.is_required:
        raise MissingParameter(parameter)
    if parameter.attributes.get("commas"):
        texts = [item for text in texts for item in _split_list(parameter, str(text))]
    if parameter.is_many:
        return tuple(_convert(parameter, item) for item in texts)
    return _convert(parameter, texts[-1]) if texts else parameter.default


def _split_list(parameter: Parameter, text: str) -> list[str]:
    """Split a comma-separated list with CSV quoting. The path of an existing file is not split."""
    is_file = "FILE" in parameter.attributes.get("metavar", "")
    if is_file and (os.path.exists(text) or not text):  # noqa: PTH110 - pathlib takes longer to load
        return [text]
    if '"' not in text:
        return text.split(",") if text else []
    try:
        return next(csv.reader([text], strict=True))
    except csv.Error as err:
        raise UsageError(f"Invalid value for {_display_name(parameter)}: {err}") from None


def _convert(parameter: Parameter, value: str | bool) -> object:
    """Convert a text to the type of the parameter."""
    kind = parameter.attributes.get("type", str)
    if isinstance(value, bool) or kind is str:
        return value
    try:
        return BOOLEANS[value] if kind is bool else kind(value)
    except (KeyError, ValueError) as err:
        names = {int: "integer", float: "number", bool: "boolean"}
        reason = f"{value!r} is not a valid {names[kind]}" if kind in names else str(err)
        raise InvalidValue(f"Invalid value for {_display_name(parameter)}: {reason}") from None


def _display_name(parameter: Parameter) -> str:
    """Return a parameter's name for error messages, such as ``'-f' / '--filename'``."""
    if parameter.kind == "option":
        return " / ".join(f"'{name}'" for name in parameter.names if name.startswith("-"))
    kind = parameter.attributes.get("type")
    choices = f" ({', '.join(kind.choices)})" if isinstance(kind, Choice) else ""
    return f"'{parameter.attributes.get('metavar') or parameter.name.upper()}'{choices}"
