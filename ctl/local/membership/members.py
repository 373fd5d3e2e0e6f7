"""Adds, moves and removes members of the store. Each control plane host has one member."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from typing import TYPE_CHECKING

from knarr.control.api.cluster.nodes import CONTROL_PLANE
from knarr.control.api.errors import NotFound
from knarr.control.client import Client
from knarr.ctl.lib.console.hangup import survive_hangup
from knarr.ctl.local.host import clients, supervisor_client
from knarr.ctl.local.host.clients import api_server_of, client_of, peer_of
from knarr.ctl.local.host.ports import check_ports
from knarr.ctl.local.host.readiness import waiting_for
from knarr.ctl.local.host.restart import restart_components
from knarr.ctl.local.host.rootless.namespaces import inside
from knarr.ctl.local.membership.cluster_info import SETTINGS, SETTINGS_NAMESPACE, write_shared
from knarr.ctl.local.state import unfinished
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components, store
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import PEER
from knarr.ctl.local.state.lock import exclusive_cluster
from knarr.ctl.local.state.pki import ensure_pki
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.raftstore import errors
from knarr.raftstore.peerclient import Members, Report, leader_of
lazy from knarr.ctl.local.external_etcd.control_planes import ControlPlanes, register
lazy from knarr.ctl.local.external_etcd.flags import check_reachable

if TYPE_CHECKING:
    from knarr.protos.etcd.rpc_pb2 import Member

LEADER_S = 300.0
"""How long ``ctl up`` waits for the hosts with the store's other members."""
CATCH_UP_S = 300.0
"""How long a new member may take to copy the store."""
RETRY_S = 1.0
REMOVED = "was removed from its cluster"
"""The log text that identifies a store member that exited because it was removed from the cluster."""
DELETED = (
    "this control plane was deleted from its cluster. To bring it back with its volumes, run what 'ctl token create "
    "--control-plane' prints on another, with --again; 'ctl leave' removes its files"
)
IF_MOVED = ". If a control plane has a new address, run 'ctl up --control-plane-ip ADDRESS' here"


def connect(cluster: LocalCluster) -> Members | ControlPlanes:
    """Return a client that manages the store's members, or the list of control planes if etcd is external."""
    if cluster.settings.store:
        return ControlPlanes(cluster)
    return own_members(cluster)


def own_members(cluster: LocalCluster) -> Members:
    """Return a membership client for the built-in store, which tries all current and original peer addresses."""
    initial = [word.partition("=")[2] for word in cluster.settings.members.split(",")]
    current = map(peer_of, clients.api_servers(cluster))
    return Members([*dict.fromkeys([cluster.settings.store_peer, *current, *initial])], cluster.layout.tls(PEER))


def format_members(members: Iterable[Member]) -> str:
    """The members as NAME=URL, comma-separated."""
    return ",".join(f"{member.name}={url}" for member in members for url in member.peerURLs)


def is_own(member: Member, settings: Settings) -> bool:
    """Return whether a store member is on this host. Addresses are compared, because names can be reused."""
    return any(f"https://{settings.at(host, 'store-peer')}" in member.peerURLs for host in settings.addresses)


def api_servers(members: Iterable[Member]) -> list[str]:
    """The addresses of all API servers."""
    return [api_server_of(url) for member in members for url in member.peerURLs if not member.isLearner]


def list_known(cluster: LocalCluster) -> Sequence[Member]:
    """List the store's members. Raises LocalClusterError if no member responds."""

    async def list_members() -> Sequence[Member]:
        async with connect(cluster) as members:
            return await members.list()

    try:
        return asyncio.run(list_members())
    except errors.EtcdError as err:
        raise LocalClusterError(str(err)) from err


def enable_peers(cluster: LocalCluster, report: Callable[[str], None]) -> Settings:
    """Make the store of a cluster with one control plane listen for peers, which restarts it once.

    Without root, this process enters the cluster's namespaces. Returns the new settings. Raises LocalClusterError.
    """
    if cluster.settings.members:
        return cluster.settings
    with survive_hangup(), ExitStack() as stack:
        if not cluster.settings.store:  # on the host, the port forwarder still has the old store's port
            stack.enter_context(inside(cluster.layout, unfinished.PEERS.command))
        return _enable_peers(stack.enter_context(exclusive_cluster(cluster.layout)), report)


def _enable_peers(cluster: LocalCluster, report: Callable[[str], None]) -> Settings:
    layout = cluster.layout
    settings = cluster.settings
    if settings.members:  # another command has enabled them while this one waited for the lock
        return settings
    changed = replace(settings, members="-")
    changed = replace(changed, members=f"{settings.node_name}={changed.store_peer}")
    local = LocalCluster(layout, changed)
    if settings.store:
        return _enable_peers_on_etcd(local)
    with unfinished.recorded(layout.state_dir, unfinished.PEERS):
        check_ports([replace(store(local), listens=[changed.at(changed.node_ip, "store-peer")])])
        write_settings(layout, changed)
        try:
            ensure_pki(layout.pki, changed)
            asyncio.run(_restart_with_peers(local, report))
        except BaseException:
            write_settings(layout, settings)
            raise
        supervisor_client.supervise(local, components(local))
    return changed


def _enable_peers_on_etcd(cluster: LocalCluster) -> Settings:
    """Allow more control planes to join a cluster that uses an external etcd. Raises LocalClusterError."""
    check_reachable(cluster.settings.store)
    asyncio.run(register(cluster))
    write_settings(cluster.layout, cluster.settings)
    asyncio.run(announce(cluster))
    return cluster.settings


async def _restart_with_peers(cluster: LocalCluster, report: Callable[[str], None]) -> None:
    await restart_components(cluster, [store(cluster)], report)
    await reconcile_own_member(cluster, report)
    await announce(cluster)


async def announce(cluster: LocalCluster) -> None:
    """Publish all API servers to the cluster's hosts, and label this host's node as a control plane. Raises ApiError,
    LocalClusterError."""
    async with _api(cluster) as client:
        await _publish(client, cluster)
        if cluster.settings.has_node:
            await client.patch(core.Node, cluster.settings.node_name, {"metadata": {"labels": {CONTROL_PLANE: ""}}})


async def publish(cluster: LocalCluster, without: str = "") -> bool:
    """Update the ConfigMap that lists the cluster's API servers, leaving out the host named ``without``.

    Returns False if the ConfigMap does not exist. Raises ApiError, LocalClusterError.
    """
    async with _api(cluster) as client:
        return await _publish(client, cluster, without)


async def _publish(client: Client, cluster: LocalCluster, without: str = "") -> bool:
    settings = cluster.settings
    addresses = [settings.at(settings.node_ip, "apiserver")]
    if settings.members:
        async with connect(cluster) as members:
            try:
                addresses = api_servers(member for member in await members.list() if member.name != without)
            except errors.EtcdError as err:
                raise LocalClusterError(str(err)) from err
    data = write_shared(settings, ",".join(addresses))
    try:
        await client.patch(core.ConfigMap, SETTINGS, {"data": data}, SETTINGS_NAMESPACE)
    except NotFound:
        return False
    return True


def _api(cluster: LocalCluster) -> Client:
    if cluster.settings.control_plane.is_upstream:
        return client_of(cluster)
    return Client(
        cluster.settings.address("apiserver"), tls=cluster.layout.admin_tls(), more_servers=cluster.layout.servers
    )


async def remove(members: Members | ControlPlanes, name: str, url: str = "") -> bool:
    """Remove the members with this name or peer URL, and return whether any matched. Raises EtcdError."""
    # A new member has no name yet, so it can be matched only by its URL.
    matches = [member for member in await members.list() if member.name == name or url in member.peerURLs]
    for member in matches:
        await members.remove(member.ID)
    return bool(matches)


async def reconcile_own_member(cluster: LocalCluster, report: Callable[[str], None]) -> bool:
    """Promote this host's member to a voter as soon as it has caught up, and update its address if it has changed.

    Returns whether it was promoted. Waits for the other members if there is no leader. Raises LocalClusterError.
    """
    settings = cluster.settings
    async with own_members(cluster) as members:
        own = await _wait_for_leader(members, settings, report)
        try:
            if [*own.peerURLs] != [settings.store_peer]:
                await members.move(own.ID, settings.store_peer)
            if own.isLearner:
                with waiting_for(f"a copy of the store, which the others send to {settings.store_peer}"):
                    await members.promote(own.ID, CATCH_UP_S)
        except errors.EtcdError as err:
            raise LocalClusterError(f"this host's store member cannot join the others: {err}") from err
    return own.isLearner


async def _wait_for_leader(members: Members, settings: Settings, progress: Callable[[str], None]) -> Member:
    """Wait until the store has a leader, and return this host's member. Raises LocalClusterError."""
    deadline = asyncio.get_running_loop().time() + LEADER_S
    has_reported = False
    with waiting_for("a leader of the store"):
        while True:
            reports = await _reports(members)
            own = next((report for report in reports if report.url == settings.store_peer), None)
            if own is not None and leader_of(reports) is not None:
                return own.member
            if leader_of(reports) is not None and not any(is_own(report.member, settings) for report in reports):
                raise LocalClusterError(DELETED)
            unreachable = " and ".join(report.member.name for report in reports if not report.url)
            if asyncio.get_running_loop().time() >= deadline:
                raise LocalClusterError(
                    f"the store has no leader: there is no response from {unreachable or 'its members'}"
                )
            if unreachable and not has_reported:
                progress(f"waiting for the store's other members: run 'ctl up' on {unreachable}, too{IF_MOVED}")
                has_reported = True
            await members.introduce(reports)
            await asyncio.sleep(RETRY_S)


async def _reports(members: Members) -> Sequence[Report]:
    try:
        return await members.reports()
    except errors.Unavailable:
        return []
