"""Writes help pages, with click's formatter."""

from collections.abc import Mapping, Sequence
from typing import Any

import click

from knarr.ctl.lib.parsing.cli import PATH, Choice, Command, Group, Parameter
from knarr.ctl.lib.parsing.helpexamples import examples_of

Sections = Mapping[str, Mapping[str, tuple[str, str]]]
"""Maps each heading of the main help page to its commands, with their import paths and summaries."""


def help_page(root: Group, path: Sequence[str], sections: Sections | None, program: str) -> str:
    """Return the help text for the command at ``path``, such as ``["image", "ls"]``. An empty one means the program."""
    settings: dict[str, Any] = {"help_option_names": ["-h", "--help"]}
    context = click.Context(_Page(root, program, sections), info_name=program, **settings)
    declared: Any = root
    for name in path:
        command = context.command.get_command(context, name)  # type: ignore[attr-defined]
        context = click.Context(command, info_name=name, parent=context)
        declared = declared.find(name)
    if isinstance(declared, Group):
        # The default command of a group that also has ``begin`` only prints a version or an error.
        is_command = declared.default_command is not None and declared.begin is None
        examples = examples_of(path, [*declared.commands], is_command)
    else:
        examples = examples_of(path)
    return context.get_help() + ("\n  ".join(["\n\nExamples:", *examples]) if examples else "")


def global_options(root: Group) -> str:
    """Return the help text for the global options."""
    formatter = click.HelpFormatter(width=120)
    page = _Page(root, "ctl")
    records = [record for param in page.params if (record := param.get_help_record(click.Context(page)))]
    formatter.write_dl(records)
    return formatter.getvalue()


class _Page(click.Group):
    """Adapts a command group to click, in order to format its help page."""

    def __init__(self, declared: Group, name: str, sections: Sections | None = None) -> None:
        parameters = _parameters(declared.parameters)
        may_be_alone = declared.default_command is not None
        super().__init__(name, help=declared.text, params=parameters, invoke_without_command=may_be_alone)
        self._declared = declared
        self._sections = sections

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted(self._declared.commands)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        command = self._declared.find(cmd_name)
        if isinstance(command, Group):
            return _Page(command, cmd_name)
        return _to_click_command(command) if command else None

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if not self._sections:
            return super().format_options(ctx, formatter)
        self.format_commands(ctx, formatter)
        formatter.write_paragraph()
        return formatter.write_text(f"'{self.name} options' lists the options of all commands, such as --namespace.")

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if not self._sections:
            return super().format_commands(ctx, formatter)
        width = max(map(len, self._declared.commands))
        for title, commands in self._sections.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), text) for name, (_, text) in commands.items()])


def _to_click_command(declared: Command) -> click.Command:
    parameters = _parameters(declared.parameters)
    return click.Command(declared.name, params=parameters, help=declared.text, short_help=declared.short_help)


def _parameters(declared: Sequence[Parameter]) -> list[click.Parameter]:
    return [_parameter(parameter) for parameter in declared]


def _parameter(declared: Parameter) -> click.Parameter:
    attributes = dict(declared.attributes)
    kind = attributes.pop("type", None)
    attributes.pop("commas", None)
    if isinstance(kind, Choice):
        attributes["type"] = click.Choice(kind.choices)
    elif kind in (int, float, bool):
        attributes["type"] = kind
    elif kind is PATH:
        attributes["type"] = click.Path()
    parameter: click.Parameter = {"option": click.Option, "argument": click.Argument}[declared.kind](
        declared.names, **attributes
    )
    return parameter
