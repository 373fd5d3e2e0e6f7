"""``ctl example``: prints the path of an example that is installed with knarr."""

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.lib.examples import examples_dir


@cli.command()
def example(
    context: Context,
    name: str = cli.argument(default="kubia", metavar="[NAME[/FILE]]"),
    lists: bool = cli.option("--list", help="Print the names of all examples."),
) -> None:
    """Print the path of an example that is installed with knarr. The default is kubia, a small web server.

    An upgrade replaces these files, so copy an example before you edit it.

    \b
        ctl image build -t kubia:v1 "$(ctl example)"
        ctl apply -f "$(ctl example learn/claim.yaml)"
        cp -r "$(ctl example shop)" shop
    """
    root = examples_dir()
    names = sorted(path.name for path in root.iterdir() if path.is_dir() and path.name[0] not in "._")
    if lists:
        return cli.echo("\n".join(names))
    directory, _, file = name.partition("/")
    if directory not in names:
        raise CtlError(f'example "{directory}" does not exist: the examples are {", ".join(names)}')
    if not (root / name).exists():
        files = sorted(path.name for path in (root / directory).iterdir() if path.name != "__pycache__")
        raise CtlError(f'example {directory} has no file "{file}": it has {", ".join(files)}')
    return cli.echo(str(root / name))
