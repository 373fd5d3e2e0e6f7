"""``ctl example``: prints the path of an example to build."""

from ctl.client.context import Context
from ctl.lib.parsing import cli


@cli.command()
def example(context: Context) -> None:
    """Print the directory of the example that comes with ctl: ctl image build -t kubia:v1 "$(ctl example)"."""
    from pathlib import Path

    import ctl

    cli.echo(str(Path(ctl.__path__[0], "demo", "kubia")))
