"""``ctl clusters``: lists the default cluster and the named ones."""

from contextlib import suppress

from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.table import render
from knarr.ctl.local.host.processes import read_pid_file
from knarr.ctl.local.state import named_clusters
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import DEFAULT_STATE_DIR, Layout

COLUMNS = ("NAME", "STATUS", "NODES", "CONTROL PLANE", "STATE DIRECTORY")


@cli.command()
def clusters(context: Context) -> None:
    """List the default cluster of 'ctl up' and those of 'ctl kind'. Select one for any command with --cluster NAME."""
    found = named_clusters.find_all()
    with suppress(OSError, LocalClusterError):
        found.insert(0, LocalCluster.load(Layout(DEFAULT_STATE_DIR)))
    if not found:
        cli.echo("No clusters found: 'ctl up' or 'ctl kind create cluster' starts one.", err=True)
        return
    cli.echo(render(COLUMNS, [*map(_row, found)]), nl=False)


def is_running(cluster: LocalCluster) -> bool:
    """Whether the cluster's API server or its first kubelet is running. ``ctl status`` checks their health."""
    return any(read_pid_file(cluster.layout.pid_file(name)) for name in ("apiserver", "kubelet"))


def _row(cluster: LocalCluster) -> tuple[str, ...]:
    settings = cluster.settings
    name = settings.cluster_name or named_clusters.DEFAULT_NAME
    status = "Running" if is_running(cluster) else "Stopped"
    return name, status, str(settings.nodes), settings.control_plane.name, str(cluster.layout.state_dir)
