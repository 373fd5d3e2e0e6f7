"""The commands ``help`` and ``options``, for whichever program was called."""

from collections.abc import Sequence

from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.lib.parsing.helptext import global_options
lazy from knarr.ctl.lib.parsing.parser import read


@cli.command("help")
def help_(context: Context, words: Sequence[str] = cli.argument(nargs=-1, metavar="[COMMAND...]")) -> None:
    """Show the help of a command or a subcommand."""
    read(context.program.root, [*words, "--help"], Context, context.program.name)


@cli.command()
def options(context: Context) -> None:
    """Show the options that all commands accept."""
    cli.echo(f"The following options can be passed to any command:\n\n{global_options(context.program.root)}", nl=False)
