"""``ctl envtest``: writes replacements for envtest's binaries, and prints their directory."""

from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.envtest.assets import default_directory, write_assets
from knarr.ctl.lib.parsing import cli


@cli.command()
def envtest(
    context: Context,
    directory: str = cli.option(
        "--dir",
        default="",
        metavar="DIR",
        help="Directory for the executables; default: a subdirectory of ~/.cache/knarr.",
    ),
) -> None:
    """Print a directory with etcd, kube-apiserver and kubectl for Go's envtest. It needs no root and no network.

    Each suite gets an empty API server without controllers. $KNARR_ENVTEST_CONTROLLERS turns on those that it lists.

    \b
        KUBEBUILDER_ASSETS="$(ctl envtest)" go test ./...
        make test ENVTEST="$(ctl envtest)/setup-envtest" -o envtest
        export KNARR_ENVTEST_CONTROLLERS=garbage-collector,namespace
    """
    cli.echo(str(write_assets(Path(directory) if directory else default_directory())))
