"""The steps of ``ctl join``, ``ctl leave`` and ``ctl delete node`` for a control plane."""

import asyncio
from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from knarr.control.api.security import jointokens
from knarr.ctl.local.membership import join_bundle, members
from knarr.ctl.local.membership.discovery import DiscoveredCluster, Refused
from knarr.ctl.local.membership.join_bundle import JoinBundle
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError, NotWritable
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.pki import ensure_pki, write_private
from knarr.ctl.local.state.resolution import check
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.raftstore import errors
from knarr.raftstore.peerclient import Report, leader_of
lazy from knarr.ctl.local.external_etcd.ownership import check as check_etcd

PEER_CONNECT_S = 25.0
"""How long to wait for the existing store members to connect to a new member."""
REMEDY = "run 'ctl token create --control-plane' on a control plane, and copy the whole command that it prints"


def fetch(cluster: DiscoveredCluster, token: jointokens.Token, key: str | None) -> JoinBundle:
    """Download and decrypt the join bundle for ``token``. Raises LocalClusterError."""
    if key is None:
        raise LocalClusterError(f"--control-plane needs --certificate-key: {REMEDY}")
    try:
        data = cluster.api.call("GET", join_bundle.path_of(token))["data"][join_bundle.DATA]
    except Refused as err:
        raise LocalClusterError(f"the token {token.id} is not for control planes: {REMEDY}") from err
    try:
        return join_bundle.unseal(b64decode(data), key)
    except ValueError as err:
        raise LocalClusterError(f"the --certificate-key does not decrypt the cluster's keys ({err}): {REMEDY}") from err


def settings_of(node: Settings, received: JoinBundle) -> Settings:
    """Combine a node's settings with a join bundle into a control plane's settings. Raises LocalClusterError."""
    merged = replace(node, **received.settings)
    merged = replace(merged, joined="", rest=True, tokens=True, members=",".join(received.members))
    return check(replace(merged, members=f"{merged.members},{merged.node_name}={merged.store_peer}"))


def add_member(cluster: LocalCluster, received: JoinBundle) -> None:
    """Store the cluster's keys, and add this host's member to the store, as a learner. Raises LocalClusterError."""
    layout = cluster.layout
    try:
        layout.pki.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name, content in received.files.items():
            write_private(layout.pki / name, content)
        ensure_pki(layout.pki, cluster.settings)
    except OSError as err:
        raise NotWritable(layout.state_dir, err) from err
    if cluster.settings.store:
        check_etcd(cluster)
    else:
        asyncio.run(_add(cluster))


async def _add(cluster: LocalCluster) -> None:
    settings = cluster.settings
    async with members.own_members(cluster) as store:
        try:
            for member in await store.list():
                if settings.store_peer in member.peerURLs and not member.isLearner:
                    raise LocalClusterError(
                        f"the store already has the member {member.name} at {settings.store_peer}: if that host is "
                        f"permanently lost, run 'ctl delete node {member.name}' on another control plane"
                    )
                if settings.store_peer in member.peerURLs:  # left by an attempt that was killed
                    await store.remove(member.ID)
            await store.add_learner(settings.store_peer)
        except errors.EtcdError as err:
            raise LocalClusterError(f"cannot add a member to the store: {err}") from err
    await _wait_for_peer_connection(settings.node_ip, settings.port("store-peer"))


async def _wait_for_peer_connection(host: str, port: int) -> None:
    """Listen on the new member's peer port until an existing member connects. Raises LocalClusterError on timeout."""
    connected = asyncio.Event()

    def on_connection(_: asyncio.StreamReader, caller: asyncio.StreamWriter) -> None:
        connected.set()
        caller.close()

    async with await asyncio.start_server(on_connection, host, port):
        try:
            async with asyncio.timeout(PEER_CONNECT_S):
                await connected.wait()
        except TimeoutError:
            raise LocalClusterError(
                f"the control planes cannot reach {host}:{port}: open this port in the firewall, or choose another "
                "address of this host with --node-ip"
            ) from None


def roll_back_join(cluster: LocalCluster) -> None:
    """Remove the store member that a failed ``ctl join`` added, if the cluster responds."""

    async def undo() -> None:
        async with members.connect(cluster) as store:
            for member in await store.list():
                if members.is_own(member, cluster.settings) and (
                    member.isLearner or member.name == cluster.settings.node_name
                ):
                    await store.remove(member.ID)

    with suppress(errors.EtcdError, OSError):
        asyncio.run(undo())


def describe_fault_tolerance(cluster: LocalCluster) -> str:
    """Describe which failures the cluster survives now. Raises LocalClusterError."""
    count = len([member for member in members.list_known(cluster) if not member.isLearner])
    return fault_tolerance_on_etcd(count) if cluster.settings.store else fault_tolerance(count)


def fault_tolerance_on_etcd(count: int) -> str:
    """Describe which failures a cluster with ``count`` control planes and an external etcd survives."""
    if count == 1:
        return "there is 1 control plane; join another one for high availability"
    lost = "any one" if count == 2 else "all but one"
    return f"with {count} control planes, the cluster survives the loss of {lost}, as long as etcd is available"


def fault_tolerance(count: int) -> str:
    """Describe which failures a cluster with ``count`` control planes survives."""
    if count == 1:
        return "there is 1 control plane; join two more for high availability"
    if count == 2:
        return "with 2 control planes, the cluster needs both: join a third one"
    lost = (count - 1) // 2
    return f"with {count} control planes, the cluster survives the loss of {'any one' if lost == 1 else f'any {lost}'}"


def removal_blocker(reports: Sequence[Report], name: str, has_external_store: bool = False) -> str:
    """Return the reason why the control plane ``name`` cannot be removed safely, or an empty string if it can."""
    voters = [report for report in reports if not report.member.isLearner]
    others = [report for report in voters if report.member.name != name]
    if not others:
        return "it is the last control plane: 'ctl down --purge' removes the whole cluster, with all its data"
    if len(others) == len(voters) or has_external_store:
        return ""
    unreachable = [report.member.name for report in others if not report.url]
    if leader_of(reports) is None:
        return f"the store has no leader, because {' and '.join(unreachable)} cannot be reached: start those first"
    if len(others) - len(unreachable) > len(others) // 2:
        return ""
    lost = " and ".join(f"'ctl delete node {member}'" for member in unreachable)
    return (
        f"the other members would lose quorum, because there is no response from {' and '.join(unreachable)}: "
        f"start the hosts that are down, or, if one is permanently lost, run {lost}"
    )


def check_departure(cluster: LocalCluster, force: bool) -> bool:
    """Check that this control plane may leave, and return whether it is still a member of the store.

    Raises LocalClusterError if it is the last member. Unless ``force`` is true, it also raises if the cluster is
    unreachable or would lose quorum.
    """
    settings = cluster.settings
    try:
        known = asyncio.run(_reports(cluster))
    except LocalClusterError as err:
        if force:
            return False
        raise LocalClusterError(f"{err}: start a control plane, or leave with --force") from err
    if not any(members.is_own(report.member, settings) for report in known):
        return False
    is_last = all(report.member.name == settings.node_name for report in known)
    if (reason := removal_blocker(known, settings.node_name, bool(settings.store))) and (is_last or not force):
        raise LocalClusterError(f"this host cannot leave: {reason}")
    return True


def others(cluster: LocalCluster) -> list[str]:
    """Return the names of the other control plane hosts whose store members respond."""
    try:
        known = asyncio.run(_reports(cluster))
    except LocalClusterError:
        return []
    return [report.member.name for report in known if report.url and report.member.name != cluster.settings.node_name]


async def _reports(cluster: LocalCluster) -> Sequence[Report]:
    async with members.connect(cluster) as store:
        try:
            return await store.reports()
        except errors.EtcdError as err:
            raise LocalClusterError(str(err)) from err


def remove_member(cluster: LocalCluster, name: str) -> bool:
    """Remove the member of host ``name`` from the store, and its API server from the published list.

    Returns whether there was a member. Raises LocalClusterError.
    """

    async def leave() -> bool:
        await members.publish(cluster, without=name)  # first, because that host may serve this request
        async with members.connect(cluster) as store:
            return await members.remove(store, name)

    try:
        return asyncio.run(leave())
    except errors.EtcdError as err:
        raise LocalClusterError(f"cannot remove the member {name} from the store: {err}") from err


def control_planes_among(layout: Layout, nodes: Sequence[str], force: bool) -> list[str]:
    """Return those ``nodes`` that are store members. Without ``force``, raise LocalClusterError if any is running."""
    settings = read_settings(layout)
    if not settings.members:
        return []
    reports = asyncio.run(_reports(LocalCluster(layout, settings)))
    lost = [report for report in reports if report.member.name in nodes and len(reports) > 1]
    for report in lost:
        if report.url and not force:
            raise LocalClusterError(
                f"{report.member.name} is a running control plane: run 'ctl leave' there to remove it gracefully, "
                f"or use --force to remove it anyway"
            )
    return [report.member.name for report in lost]


def remove_lost_member(layout: Layout, name: str) -> str:
    """Remove the member of a lost host from the store. Returns a message for the user. Raises LocalClusterError."""
    settings = read_settings(layout)
    cluster = LocalCluster(layout, settings)
    remove_member(cluster, name)
    component = "API server" if settings.store else "copy of the store"
    return f"its {component} was also removed from the cluster: {describe_fault_tolerance(cluster)}"
