"""Declares commands: their functions, options and help texts, as data.

An option or argument is declared in the parameter that receives it::

    @cli.command()
    def logs(
        context: Context,
        name: str = cli.argument(metavar="POD"),
        follow: bool = cli.option("-f", "--follow", help="Follow the log."),
        tail: int = cli.option("--tail", default=-1, help="Show only the last N lines."),
    ) -> None: ...

The annotation ``bool`` makes an option a flag, and ``int`` and ``float`` convert its value. An option that several
commands share, or that goes to ``**values``, is a decorator instead; help pages list these last.

``parser.py`` parses command lines with the declarations, and ``helptext.py`` formats them as help pages. The
attributes are click's, but click is imported only for help: it takes longer to load than most commands run.
"""

import sys
lazy from pathlib import Path

from knarr.ctl.lib.messages import format_message
from knarr.ctl.lib.sanitize import printable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any

    Function = Callable[..., Any]
    _AnyValue = Any
else:
    _AnyValue = object


NUMBERS = {"int": int, "float": float}


def PATH(text: str) -> Path:
    """Convert a command-line value to a pathlib.Path."""
    return Path(text)


class Choice:
    """A parameter type that accepts only the values in ``choices``."""

    def __init__(self, choices: Sequence[str], ignores_case: bool = False) -> None:
        self.choices = choices
        self._ignores_case = ignores_case

    def __call__(self, text: str) -> str:
        """Return the choice that matches ``text``, or raise ValueError."""
        for candidate in self.choices:
            if candidate == text or (self._ignores_case and candidate.lower() == text.lower()):
                return candidate
        raise ValueError(f"{text!r} is not one of {', '.join(map(repr, self.choices))}")


def at_least(minimum: int) -> Callable[[str], int]:
    """Return a parameter type that accepts integers of at least ``minimum``."""

    def convert(text: str) -> int:
        if not text.isdecimal() or int(text) < minimum:
            raise ValueError(f"{text!r} is not an integer of at least {minimum}")
        return int(text)

    return convert


def choice(*values: str) -> Choice:
    """Return a parameter type that accepts only ``values``."""
    return Choice(values)


class DefaultInt(int):
    """An int subclass for option defaults, so that a command can tell whether the user has typed the number."""


class Parameter(_AnyValue):  # type: ignore[misc]  # so that mypy accepts it as the default of any parameter
    """An option or argument. As a decorator it adds itself to the parameters of a function.

    ``attributes``, as in click: ``help metavar hidden show_default required default multiple nargs is_flag flag_value
    envvar``, and ``type``, a function that converts the text or raises ValueError. With ``commas``, each value of a
    ``multiple`` option is a comma-separated list.
    """

    def __init__(self, kind: str, names: tuple[str, ...], attributes: Mapping[str, Any]) -> None:
        self.kind = kind
        self.names = names
        self.attributes = attributes
        bare = [name for name in names if name[0] != "-"]
        long = [name for name in names if name.startswith("--")]
        self.name = (bare or long or names or [""])[0].partition("/")[0].lstrip("-").replace("-", "_").lower()
        """The name of the Python parameter that receives the value, by default derived from the first long option."""

    def __call__[FunctionT: Function](self, function: FunctionT) -> FunctionT:
        """Prepend this parameter to the function's parameters."""
        function.__dict__["parameters"] = [self, *function.__dict__.get("parameters", ())]
        return function

    def bind(self, name: str, annotation: object) -> Parameter:
        """Return a copy bound to the function parameter ``name``, with its type inferred from ``annotation``."""
        attributes = dict(self.attributes)
        text = annotation.__name__ if isinstance(annotation, type) else str(annotation)  # a union, or a string already
        kind = text.removesuffix(" | None")
        if kind in NUMBERS:
            attributes.setdefault("type", NUMBERS[kind])
        elif kind == "bool" and not self.is_flag and "type" not in attributes:
            attributes["is_flag"] = True
        return Parameter(self.kind, self.names if name == self.name else (*self.names, name), attributes)

    @property
    def is_flag(self) -> bool:
        """Whether the option is a boolean flag that takes no value."""
        return bool(self.attributes.get("is_flag", any("/" in name for name in self.names)))

    @property
    def is_many(self) -> bool:
        """Whether the parameter collects multiple values in a tuple."""
        return "multiple" in self.attributes or "nargs" in self.attributes

    @property
    def is_required(self) -> bool:
        """Whether the parameter is required."""
        is_needed = self.kind == "argument" and not self.is_many and "default" not in self.attributes
        return bool(self.attributes.get("required", is_needed))

    @property
    def default(self) -> object:
        """The value to use if the parameter is not given."""
        return self.attributes.get("default", False if self.is_flag else None)


class Ignored(Parameter):
    """A hidden option that is accepted for compatibility. Using it prints a warning."""

    def __init__(self, *names: str, **attributes: object) -> None:
        super().__init__("option", names, {**attributes, "hidden": True, "default": None})


class Implied(Parameter):
    """An option that is accepted but never read, because it requests what ctl does anyway."""

    def __init__(self, *names: str, **attributes: object) -> None:
        super().__init__("option", names, attributes)


def option(*names: str, **attributes: object) -> Parameter:
    """Declare an option, for use as a function parameter's default value or as a decorator."""
    return Parameter("option", names, attributes)


def options(*decorators: Function) -> Callable[[Function], Function]:
    """Combine several option decorators into one, preserving their order."""

    def add(function: Function) -> Function:
        for decorator in reversed(decorators):
            function = decorator(function)
        return function

    return add


def argument(*name: str, **attributes: object) -> Parameter:
    """Declare a positional argument, for use as a parameter's default value or, with a ``name``, as a decorator."""
    return Parameter("argument", name, attributes)


def parameters_of(function: Function) -> list[Parameter]:
    """The parameters that a function declares: those in its signature, then those of its decorators."""
    decorators = function.__dict__.get("parameters", ())
    while hasattr(function, "__wrapped__"):
        function = function.__wrapped__
    code, defaults = function.__code__, function.__defaults__ or ()  # inspect takes too long to load
    names = code.co_varnames[code.co_argcount - len(defaults) : code.co_argcount]
    declared = [
        default.bind(name, function.__annotations__.get(name))
        for name, default in zip(names, defaults, strict=True)
        if isinstance(default, Parameter)
    ]
    return [*declared, *decorators]


class Command:
    """A CLI command, whose function receives the Context followed by the parsed parameters as keyword arguments."""

    def __init__(
        self,
        function: Function,
        name: str = "",
        run: Function | None = None,
        short_help: str = "",
        options_first: bool = False,
        usage_code: int = 1,
    ) -> None:
        """Create a command from the parameters and docstring of ``function``.

        Args:
            run: the function to call instead of ``function``.
            short_help: the summary on the group's help page.
            options_first: whether option parsing stops at the first positional argument.
            usage_code: the exit code for an invalid command line.
        """
        self.run = run or function
        self.short_help = short_help or None
        self.options_first = options_first
        self.usage_code = usage_code
        self.name = name or function.__name__.replace("_", "-")
        self.text = function.__doc__
        self.parameters: Sequence[Parameter] = parameters_of(function)


def command(name: str = "", **attributes: Any) -> Callable[[Function], Command]:
    """Register a function as a command."""
    return lambda function: Command(function, name, **attributes)


class Group:
    """A group of subcommands. A subcommand may be given as a ``module:name`` string, which is imported on first use."""

    def __init__(
        self,
        text: str,
        commands: dict[str, Command | Group | str],
        aliases: Mapping[str, str] | None = None,
        parameters: Sequence[Parameter] = (),
        default_command: Command | None = None,
        begin: Function | None = None,
        is_program: bool = False,
    ) -> None:
        """Create a command group with the help text ``text``.

        Args:
            aliases: a map from alternative names to subcommand names.
            default_command: the command to run if no subcommand is given. Its options become the group's options.
            begin: a callback that receives the group's own options before a subcommand runs. These options must
                precede the subcommand.
            is_program: whether the group imitates another program, such as kind. If so, options may precede their
                subcommand, and ctl's global options are not accepted.
        """
        self.is_program = is_program
        self.text = text
        self.commands = commands
        self.aliases = aliases or {}
        self.default_command = default_command
        self.begin = begin
        self.parameters = default_command.parameters if default_command else parameters

    def find(self, name: str) -> Command | Group | None:
        """Return the subcommand with this name or alias, importing it if necessary, or None."""
        command = self.commands.get(self.aliases.get(name, name))
        return load(command) if isinstance(command, str) else command


def load(location: str) -> Any:
    """Import the object at ``module:name``."""
    module, _, name = location.partition(":")
    __import__(module)
    return getattr(sys.modules[module], name)


def echo(text: str | int = "", nl: bool = True, err: bool = False, raw: bool = False) -> None:
    """Print text and flush it immediately.

    Unless ``raw`` is set, control characters are escaped, and text for stderr is wrapped to fit a terminal. Text for
    stdout is not wrapped, because it may be a table or a document.
    """
    output = str(text)
    if not raw:
        output = format_message(output, sys.stderr) if err else printable(output)
    print(output, end="\n" if nl else "", file=sys.stderr if err else sys.stdout, flush=True)


def inform(text: str, nl: bool = True) -> None:
    """Print a message for the user on stdout, wrapped to fit a terminal."""
    echo(format_message(text, sys.stdout), nl=nl, raw=True)
