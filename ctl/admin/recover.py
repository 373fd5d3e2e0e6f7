"""``ctl recover``: makes this host the only control plane, keeping its volumes and images."""

import asyncio
import tempfile
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from knarr.control.api import errors
from knarr.control.api.cluster.nodes import CONTROL_PLANE, HOLLOW
from knarr.control.api.security import jointokens
from knarr.ctl.admin.down import bring_down
from knarr.ctl.admin.up import bring_up
from knarr.ctl.client import cluster_kubeconfig
from knarr.ctl.client.context import Context
from knarr.ctl.lib.console.hangup import survive_hangup
from knarr.ctl.lib.console.spinner import spinner
from knarr.ctl.lib.directories import set_aside
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.backup.restore import initialize_store
from knarr.ctl.local.host import supervisor_client
from knarr.ctl.local.host.clients import client_of
from knarr.ctl.local.host.rootless.namespaces import as_root
from knarr.ctl.local.membership import controlplane, members
from knarr.ctl.local.membership.join_bundle import CA_FILES
from knarr.ctl.local.state import unfinished
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError, NotWritable
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import exclusive_cluster
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.owned_files import SCRATCH_PREFIX
from knarr.ctl.local.state.resolution import resolve_settings
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.raftstore.errors import StorageError
from knarr.raftstore.snapshot import salvage
from knarr.storage.files import sync_directory


@cli.command()
@survive_hangup()
@as_root("ctl recover")
@spinner("Recovering the cluster")
def recover(
    context: Context,
    new_keys: bool = cli.option(
        "--new-keys",
        help="Also replace the CAs and the token signing key: "
        "existing certificates, kubeconfigs and tokens stop working.",
    ),
) -> None:
    """Make this host the only control plane, after the others were lost, or after keys have leaked.

    Objects, volumes and images are kept. The pods of this host restart. The nodes of the other control planes are
    deleted, and with --new-keys those of all other hosts; 'ctl join --again' brings such a host back.

    First make sure that the lost hosts are powered off. If they are only partitioned, you end up with two clusters.
    """
    layout = context.layout
    supervisor_client.interrupt(layout)
    operation = unfinished.NEW_KEYS if new_keys else unfinished.RECOVER
    with exclusive_cluster(layout) as cluster, unfinished.recorded(layout.state_dir, operation) as attempt:
        stored = cluster.settings
        if stored.joined:
            raise LocalClusterError("this host has no copy of the store: run 'ctl recover' on a control plane")
        is_store_replaced = attempt.is_resumed and stored.members == _own_member(stored)
        if not new_keys and not is_store_replaced:
            _check_recovery_needed(cluster)
        bring_down(layout, cli.inform)
        settings = resolve_settings(layout)
        try:
            if attempt.is_resumed:
                _put_back_store(layout)
            if settings.has_members:
                settings = _force_new_cluster(LocalCluster(layout, settings))
            if new_keys:
                _remove_keys(layout)
            layout.servers.unlink(missing_ok=True)
        except StorageError as err:
            raise LocalClusterError(f"this host's copy of the store cannot be used: {err}") from err
        except OSError as err:
            raise NotWritable(layout.state_dir, err) from err
        cluster = LocalCluster(layout, settings)
        bring_up(cluster, cli.inform)
        others = asyncio.run(_delete_other_nodes(cluster, new_keys))
        if settings.store and settings.members:
            for name in others:
                controlplane.remove_member(cluster, name)
    for line in cluster_kubeconfig.add_cluster(cluster, None, None):
        cli.inform(line)
    cli.inform(f"recovered{' with new keys' if new_keys else ''}: {settings.node_name} is the only control plane")
    if others:
        remedy = "run what 'ctl token create' prints there, with --again"
        cli.inform(f"deleted the nodes {', '.join(others)}; to bring a host back with its volumes, {remedy}")


def _check_recovery_needed(cluster: LocalCluster) -> None:
    """Raise LocalClusterError if the cluster can continue without this command."""

    async def has_leader() -> bool:
        async with members.own_members(cluster) as store:
            return await store.keeps_leader()

    if not cluster.settings.has_members:
        raise LocalClusterError("the store needs no other control plane: 'ctl up' starts what is missing")
    if asyncio.run(has_leader()):
        raise LocalClusterError(
            "the store has a leader, so the cluster works: 'ctl delete node NAME' removes a lost host"
        )


def _own_member(settings: Settings) -> str:
    return f"{settings.node_name}={settings.store_peer}"


def _put_back_store(layout: Layout) -> None:
    """Move the old store directory back if an interrupted recovery left the host without a store. Raises OSError."""
    store = layout.state_dir / "store"
    before = layout.state_dir / "store.before"
    if before.exists() and not store.exists():
        before.rename(store)


def _force_new_cluster(cluster: LocalCluster) -> Settings:
    """Replace the stopped member by a single-member store with the same data. Raises StorageError, OSError."""
    layout = cluster.layout
    settings = cluster.settings
    is_restored = settings.restored or not settings.is_founding_host
    changed = replace(settings, members=_own_member(settings), restored=is_restored)
    with tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX, dir=layout.state_dir) as scratch:
        snapshot, database, fresh = (Path(scratch, name) for name in ("snapshot", "database", "store"))
        database.mkdir()
        salvage(layout.state_dir / "store", snapshot, database)
        initialize_store(snapshot, fresh, changed)
        set_aside(layout.state_dir / "store")
        fresh.rename(layout.state_dir / "store")
    write_settings(layout, changed)
    return changed


def _remove_keys(layout: Layout) -> None:
    """Remove the signing keys and users' certificates. The next start generates new keys and renews the rest."""
    for path in (*(layout.pki / name for name in CA_FILES), layout.signing_key, *layout.pki.glob("user-*")):
        path.unlink(missing_ok=True)
    sync_directory(layout.pki)


async def _delete_other_nodes(cluster: LocalCluster, new_keys: bool) -> list[str]:
    """Delete the nodes of the other control planes, and return their names.

    If ``new_keys`` is true, also delete the nodes of all other hosts, and all join tokens.
    """
    local_nodes = {node.name for node in nodes(cluster.settings)}
    dropped = []
    async with client_of(cluster) as client:
        if new_keys:
            tokens = await client.list(core.Secret, jointokens.NAMESPACE, field_selector=f"type={jointokens.TYPE}")
            for secret in tokens.items:
                await client.delete(core.Secret, secret.metadata.name, jointokens.NAMESPACE)
        for node in (await client.list(core.Node, label_selector=f"!{HOLLOW}")).items:
            if node.metadata.name not in local_nodes and (new_keys or CONTROL_PLANE in node.metadata.labels):
                with suppress(errors.NotFound):
                    await client.delete(core.Node, node.metadata.name)
                dropped.append(node.metadata.name)
    return dropped
