"""``ctl help`` and ``ctl options``."""

from collections.abc import Sequence

from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli


@cli.command("help")
def help_(context: Context, words: Sequence[str] = cli.argument(nargs=-1, metavar="[COMMAND...]")) -> None:
    """Show the help of a command: 'ctl help get', 'ctl help create secret tls'."""
    from knarr.ctl.lib.parsing.parser import read
    from knarr.ctl.main import ROOT

    read(ROOT, [*words, "--help"], Context)


@cli.command()
def options(context: Context) -> None:
    """Show the options that all commands accept."""
    from knarr.ctl.lib.parsing.helptext import global_options
    from knarr.ctl.main import ROOT

    cli.echo(f"The following options can be passed to any command:\n\n{global_options(ROOT)}", nl=False)
