"""``ctl kustomize``: prints the manifests that a kustomization produces."""

from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli
from knarr.storage.files import writing_privately
lazy from knarr.ctl.lib.kustomize.build import build


@cli.command()
def kustomize(
    context: Context,
    directory: str = cli.argument(default=".", metavar="[DIRECTORY]"),
    file: str = cli.option("-o", "--output", default="", metavar="FILE", help="File to write the manifests to."),
) -> None:
    """Build the kustomization in a directory and print its manifests; 'ctl apply -k DIRECTORY' applies them."""
    text = build(Path(directory))
    if file:
        with writing_privately(Path(file)) as output:
            output.write(text.encode())
    else:
        cli.echo(text, nl=False, raw=True)
