"""``ctl leave``: removes this host from its cluster, and deletes its files."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from knarr.control.api.cluster.nodes import LEFT, admin_taints, host_address
from knarr.control.api.kinds import by_message
from knarr.control.api.storage import claims
from knarr.control.client import Client, errors
from knarr.ctl.admin.down import bring_down, purge_state
from knarr.ctl.client import cluster_kubeconfig
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.deletion import wait_until_gone
from knarr.ctl.client.objects.nodes import force_drain
from knarr.ctl.client.objects.targets import Target
from knarr.ctl.lib.console.hangup import survive_hangup
from knarr.ctl.lib.console.spinner import spinner
from knarr.ctl.lib.errors import explain
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host import processes, supervisor_client
from knarr.ctl.local.host.converge import STOP_GRACE_S
from knarr.ctl.local.host.readiness import waiting_for
from knarr.ctl.local.host.rootless.namespaces import as_root
from knarr.ctl.local.membership import controlplane
from knarr.ctl.local.state import unfinished
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import kubelet
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.lock import exclusive_cluster
from knarr.ctl.local.state.nodes import Node, nodes
from knarr.ctl.local.state.settings import Settings
from knarr.processes import subprocesses
from knarr.protos.k8s import core_v1_pb2 as core

DELETION_S = 25.0
"""How long a leaving host waits for the controller to delete its node, in seconds."""
CLAIM_LOOKUP_S = 10.0
"""The timeout for looking up which PersistentVolumeClaims use this host's volumes."""


@cli.command()
@survive_hangup()
@as_root("ctl leave")
@spinner("Leaving the cluster")
def leave(
    context: Context,
    force: bool = cli.option("--force", help="Leave even if the cluster does not respond, or would lose quorum."),
    delete_volumes: bool = cli.option(
        "--delete-volumes", help="Leave even if this host has volumes. Their data is lost."
    ),
) -> None:
    """Remove this host from its cluster: its pods are evicted, and its files are deleted.

    A control plane also removes its member from the store, unless the other members would lose quorum.
    """
    supervisor_client.interrupt(context.layout)
    with exclusive_cluster(context.layout) as cluster:
        _leave(context, cluster, force, delete_volumes)


def _leave(context: Context, cluster: LocalCluster, force: bool, delete_volumes: bool) -> None:
    """Check that this host may leave, remove it from its cluster, and delete its files. The caller holds the lock."""
    layout = cluster.layout
    settings = cluster.settings
    if not settings.joined and not settings.members:
        raise LocalClusterError(
            "this host has not joined a cluster: 'ctl down' stops its own, and --purge removes all its data"
        )
    is_member = bool(settings.members) and controlplane.check_departure(cluster, force)
    volumes = asyncio.run(_volumes(context, settings))
    if volumes and not delete_volumes:
        raise LocalClusterError(
            "only this host has the data of these volumes:"
            + "".join(f"\n  {label} in {path}" for path, label in volumes.items())
            + "\ncopy what you need, and leave with --delete-volumes"
        )
    is_deleted = False
    with unfinished.recorded(layout.state_dir, unfinished.LEAVE):
        with _ignore_errors_if(force), waiting_for("this host's pods to terminate, and the cluster to remove its node"):
            is_deleted = asyncio.run(_drain_and_delete(context, settings))
            if is_member:
                controlplane.remove_member(cluster, settings.node_name)
        bring_down(layout, cli.inform, keep=False)
        for warning in cluster_kubeconfig.release_context(layout, is_purged=True):
            cli.echo(f"warning: {warning}", err=True)
        purge_state(layout)
    cli.inform(f"left the cluster; removed all files of node {settings.node_name}")
    if not is_deleted:
        program = "kubectl" if settings.is_guest else "ctl"
        name = settings.node_name
        cli.inform(
            f"if the cluster still has a node {name} at {settings.node_ip}, run '{program} delete node {name}' there"
        )
    if lost := [label for label in volumes.values() if label.startswith("claim ")]:
        cli.inform(f"deleted the data of {', '.join(lost)}: their pods start elsewhere once you delete claim and pod")


@contextmanager
def _ignore_errors_if(force: bool) -> Iterator[None]:
    """Suppress all errors in the block if ``force`` is true. Otherwise convert expected errors to LocalClusterError."""
    try:
        yield
    except Exception as err:
        is_bug = explain(err) is None and not isinstance(err, OSError)
        if (is_bug or isinstance(err, LocalClusterError)) and not force:
            raise
        if not force:
            raise LocalClusterError(
                f"cannot remove the node from the cluster ({err}): try again, or leave with --force"
            ) from err


async def _volumes(context: Context, settings: Settings) -> dict[str, str]:
    """The directories of this host's volumes, each with its display name.

    The list comes from the disk, because the cluster may not respond.
    """
    volumes: dict[str, str] = {}
    for node in nodes(settings):
        files = node.files(context.layout)
        volumes |= {str(path): f"volume {path.name} of 'ctl container'" for path in files.volumes.glob("*/")}
        if provisioned := {str(path): f"volume {path.name}" for path in files.kubelet.absolute().glob("claims/*")}:
            named = await _claims(context, node.name)
            volumes |= {path: named.get(path, label) for path, label in provisioned.items()}
    return volumes


async def _claims(context: Context, node: str) -> dict[str, str]:
    """Map the path of each local volume to its claim. Returns an empty dict if the cluster does not respond."""
    try:
        async with asyncio.timeout(CLAIM_LOOKUP_S), context.client() as client:
            selector = "" if client.is_http else f"{claims.NODE_FIELD}={node}"  # Kubernetes lacks this field
            volumes = (await client.list(core.PersistentVolume, field_selector=selector)).items
    except errors.ApiError, TimeoutError:
        return {}
    return {
        spec.persistentVolumeSource.local.path: f"claim {spec.claimRef.namespace}/{spec.claimRef.name}"
        for spec in (volume.spec for volume in volumes)
        if spec.claimRef.name
    }


async def _drain_and_delete(context: Context, settings: Settings) -> bool:
    """Drain and delete this host's node, and return whether the node was deleted.

    If the node has a different IP address, another host has taken it over, so it is left alone.
    """
    is_deleted = True
    may_delete = not settings.control_plane.is_upstream  # Kubernetes does not let a node delete itself
    async with context.client() as client:
        for node in nodes(settings):
            with suppress(errors.NotFound):
                if host_address(await client.get(core.Node, node.name)) in ("", *settings.addresses):
                    await force_drain(client, node.name)
                    await _stop_kubelet(LocalCluster(context.layout, settings), node)
                    is_deleted &= may_delete and await _delete_node(client, node.name)
    return is_deleted


async def _delete_node(client: Client, name: str) -> bool:
    """Delete a node, and return whether it is gone.

    If the request is forbidden, ask the node controller to delete it.
    """
    with suppress(errors.Forbidden):
        await client.delete(core.Node, name)
        return True
    node = await client.patch(core.Node, name, {"metadata": {"annotations": {LEFT: "true"}}})
    if admin_taints(node):
        return False
    try:
        await wait_until_gone(
            client, Target(by_message(node), name, ""), node.metadata.uid, time.monotonic() + DELETION_S
        )
    except TimeoutError:
        return False
    return True


async def _stop_kubelet(cluster: LocalCluster, node: Node) -> None:
    """Stop the supervisor and then the kubelet, so that the node is not registered again after its deletion."""
    supervisor_client.stop(cluster.layout)
    if (process := processes.find(kubelet(cluster, node), cluster.layout)) is not None:
        await subprocesses.stop(process, STOP_GRACE_S)
