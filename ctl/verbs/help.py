"""``ctl help`` and ``ctl options``."""

from collections.abc import Sequence

from ctl.connecting.context import Context
from ctl.parsing import cli


@cli.command("help")
@cli.argument("words", nargs=-1, metavar="[COMMAND...]")
def help_(context: Context, words: Sequence[str]) -> None:
    """Show the help of a command: 'ctl help get', 'ctl help create secret tls'."""
    from ctl.main import ROOT
    from ctl.parsing.words import read

    read(ROOT, [*words, "--help"], Context)


@cli.command()
def options(context: Context) -> None:
    """Show the options that all commands accept."""
    from ctl.main import ROOT
    from ctl.parsing.helptext import global_options

    cli.echo(f"The following options can be passed to any command:\n\n{global_options(ROOT)}", nl=False)
