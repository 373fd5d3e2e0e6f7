"""kubectl's plugins: ``ctl ns`` runs the program ``kubectl-ns``, if ctl has no command ``ns``."""

import os
import sys
lazy from pathlib import Path
lazy from shutil import which

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

PREFIX = "kubectl-"


def find_plugin(words: Sequence[str]) -> list[str]:
    """Return the command line of the kubectl plugin with the longest matching name, or [] if none matches."""
    names = [*words]
    for at, word in enumerate(words):
        if word.startswith("-"):
            names = names[:at]
            break
    while names:
        if path := which(PREFIX + "-".join(name.replace("-", "_") for name in names)):
            return [path, *words[len(names) :]]
        names.pop()
    return []


def exec_plugin(command: Sequence[str], selects_local_cluster: bool = True) -> None:
    """Replace this process with a kubectl plugin. ``$KUBECONFIG`` may default to the local cluster's kubeconfig."""
    if not selects_local_cluster:
        os.execv(command[0], [*command])
    kubeconfig = os.fspath(Context(state_dir=os.environ.get("KNARR_STATE_DIR")).layout.kubeconfig)
    environment = {"KUBECONFIG": kubeconfig} if os.access(kubeconfig, os.R_OK) else {}
    if not environment and os.environ.get("KNARR_STATE_DIR") and not os.environ.get("KUBECONFIG"):
        cli.echo(f"Warning: cannot read {kubeconfig}, so the plugin uses kubectl's current context", err=True)
    environment |= os.environ
    if os.access(sys.argv[0], os.X_OK):  # argv[0] is not executable if ctl was started with "python -m"
        environment["KUBECTL_PATH"] = str(Path(sys.argv[0]).absolute())
    os.execve(command[0], [*command], environment)


@cli.command("list")
def list_(
    context: Context, name_only: bool = cli.option("--name-only", help="Print names without directories.")
) -> None:
    """List the plugins in $PATH."""
    plugins = [*_executables()]
    if not plugins:
        raise CtlError("unable to find any kubectl plugins in your PATH")
    cli.echo("The following compatible plugins are available:\n")
    for path in plugins:
        cli.echo(path.name if name_only else str(path))


def _executables() -> Iterator[Path]:
    for directory in dict.fromkeys(os.environ.get("PATH", "").split(os.pathsep)):
        try:
            paths = sorted(Path(directory).iterdir())
        except OSError:
            continue
        programs = (path for path in paths if path.name.startswith(PREFIX) and path.is_file())
        yield from (path for path in programs if os.access(path, os.X_OK))


plugin = cli.Group("Manage kubectl plugins: 'ctl NAME' runs the program kubectl-NAME.", {"list": list_})
