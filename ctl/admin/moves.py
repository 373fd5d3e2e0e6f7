"""The last steps of ``ctl up`` after the state directory has moved. ``ctl/local/host/relocation.py`` runs earlier."""

from pathlib import Path

from knarr.ctl.client import cluster_kubeconfig
from knarr.ctl.client.images.docker_contexts import redirect_contexts
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host.converge import Reporter
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.location import read_location
from knarr.ctl.local.state.nodes import nodes
from knarr.raftstore.errors import EtcdError
lazy from knarr.control.api.codec import DecodeError
lazy from knarr.ctl.local.backup.volumes import relocate_volumes


def adopt_contexts(layout: Layout) -> None:
    """Update the kubectl and Docker contexts that still refer to a former path of the state directory."""
    for warning in cluster_kubeconfig.adopt_entries(layout):
        cli.echo(f"warning: {warning}", err=True)
    for place in read_location(layout).vacated:
        redirect_contexts(f"{place.run}/{layout.engine_socket.name}", str(layout.engine_socket.absolute()))


async def update_volume_paths(cluster: LocalCluster, report: Reporter) -> None:
    """Update the PersistentVolumes' paths after the state directory has moved. Kubelets find the data regardless."""
    if not any(any(node.files(cluster.layout).kubelet.glob("claims/*")) for node in nodes(cluster.settings)):
        return
    try:
        for path, before in (await relocate_volumes(cluster)).items():
            report(f"volume {path.name} is now in {path.parent}, instead of {Path(before).parent}")
    except (EtcdError, DecodeError) as err:
        report(f"warning: cannot check the paths of the PersistentVolumes: {err}")
