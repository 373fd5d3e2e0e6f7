"""Applies a change of this host's IP address, or of the load balancer range, while pods keep running.

This module stops the components that still use the old values, and notifies the other nodes if their control plane has
moved. The supervisor triggers this through ``ctl.admin.service`` when it detects a change.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

lazy import grpc

from knarr.concurrency.tasks import gather
from knarr.control.api.cluster import apiservers
from knarr.control.api.cluster.nodes import host_address
from knarr.control.api.errors import ApiError, NotFound
from knarr.control.api.meta import condition_is
from knarr.ctl.local.host import processes, supervisor_client
from knarr.ctl.local.host.clients import api_servers, client_of, kubelet_of, other_nodes
from knarr.ctl.local.host.converge import Reporter, missing
from knarr.ctl.local.membership.members import IF_MOVED
from knarr.ctl.local.state import addresses
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.resolution import resolve_settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.processes import subprocesses
from knarr.storage.files import replace_file
lazy from knarr.protos.k8s.core_v1_pb2 import ConfigMap, Node
lazy from knarr.protos.knarr.node_pb2 import MovedRequest
lazy from knarr.protos.knarr.node_pb2_grpc import NodeStub
lazy from knarr.rpc.serving import open_channel

TIMEOUT_S = 10.0
"""How long a node may take to respond."""
GRACE_S = 2.0
"""How long a component may take to exit. The time is short because connections from a lost address never drain."""


def stop_outdated_components(cluster: LocalCluster, report: Reporter) -> None:
    """Stop the components that still use the host's previous IP address or the previous load balancer range.

    Raises LocalClusterError, without stopping anything, if the host has no address or other settings have also changed.
    """
    layout = cluster.layout
    settings = cluster.settings
    if not addresses.is_local(settings.node_ip):
        raise LocalClusterError(
            f"this host has lost its address {settings.node_ip}, and {settings.card} has no other: connect that "
            "interface, or choose the address of another with 'ctl up --node-ip ADDRESS'"
        )
    stored = read_settings(layout) if layout.settings.exists() else settings
    previous = LocalCluster(layout, stored)
    followed = replace(stored, node_ip=settings.node_ip, members=settings.members, lan=settings.lan)
    before = components(previous)
    changed = {
        old.name for old, new in zip(before, components(LocalCluster(layout, followed)), strict=True) if old != new
    }
    if not changed:
        return
    # This call raises if a component that keeps running has different settings.
    missing(layout, [component for component in components(cluster) if component.name not in changed])
    if stored.node_ip != settings.node_ip:
        report(f"this host's address changed from {stored.node_ip} to {settings.node_ip}")
    running = [(component, process) for component in before if (process := processes.find(component, layout))]
    if supervisor_client.running(layout):  # otherwise it would restart them with the old settings
        supervisor_client.supervise(previous, [component for component, _ in running if component.name not in changed])
        supervisor_client.expect(previous, is_due=True)  # it starts them again if this command does not
    asyncio.run(_stop([process for component, process in running if component.name in changed]))


async def _stop(running: Iterable[processes.Process]) -> None:
    await gather([subprocesses.stop(process, GRACE_S) for process in running])


def check_own_node(cluster: LocalCluster, report: Reporter) -> None:
    """Check a joined host's Node before it starts. Raises LocalClusterError if another host has taken the Node over."""
    settings = cluster.settings

    async def own_node() -> Node:
        async with client_of(cluster, timeout_s=TIMEOUT_S) as client:
            return await client.get(Node, settings.node_name)

    if not addresses.reachable(servers := api_servers(cluster)):
        report(f"waiting for an API server at {', '.join(servers)}: run 'ctl up' there, too{IF_MOVED}")
        return
    try:
        node = asyncio.run(own_node())
    except NotFound:  # The node will get a new pod CIDR. If there is no bridge, no pod still uses the old CIDR.
        if not Path("/sys/class/net", settings.bridge).exists():
            for name in ("pod-cidr", "last-pod-cidr"):
                (cluster.layout.runtime_root / name).unlink(missing_ok=True)
        return
    except ApiError:
        return
    if host_address(node) not in ("", *settings.addresses) and condition_is(node.status.conditions, "Ready"):
        raise LocalClusterError(
            f"the host at {host_address(node)} has replaced this one as node {settings.node_name}: run what "
            "'ctl token create' prints, with --again and another --node-name; 'ctl leave' removes the files here"
        )


def add_control_plane(layout: Layout, host: str) -> None:
    """Put ``host`` first among the known API servers. Raises LocalClusterError."""
    settings = read_settings(layout)
    if settings.is_guest or not (settings.joined or settings.members):
        raise LocalClusterError(
            "--control-plane-ip is for a host of a knarr cluster with a control plane on another host"
        )
    known = api_servers(LocalCluster(layout, settings))
    servers = dict.fromkeys([*(f"{host}:{server.rpartition(':')[2]}" for server in known), *known])
    replace_file(layout.servers, "".join(f"{server}\n" for server in servers), shared=True)


async def notify_nodes(cluster: LocalCluster) -> list[str]:
    """Send this control plane's new address to the kubelets of all other hosts.

    Returns the names of the nodes that did not respond. Raises ApiError.
    """
    settings = cluster.settings
    request = MovedRequest(
        before=[settings.at(host, "apiserver") for host in settings.moved_from.split(",")],
        now=settings.at(settings.node_ip, "apiserver"),
    )

    async def notify(node: Node) -> bool:
        try:
            async with open_channel(kubelet_of(node), cluster.layout.admin_tls()) as channel:
                await NodeStub(channel).Moved(request, timeout=TIMEOUT_S)
        except grpc.aio.AioRpcError:
            return False
        return True

    others = await other_nodes(cluster)
    results = await gather([notify(node) for node in others])
    return [node.metadata.name for node, has_responded in zip(others, results, strict=True) if not has_responded]


def lan_range_error(cluster: LocalCluster) -> str:
    """Return the reason why the configured load balancer range is unusable, or an empty string if it is usable."""
    settings = cluster.settings
    if settings.joined:
        is_shared = settings.lan == resolve_settings(cluster.layout).lan
        return "" if is_shared else "--load-balancer-range is for the whole cluster: set it on a control plane"
    if not settings.lan:
        return ""
    taken = {route.gateway: "a router" for route in addresses.routes() if route.gateway}
    for host in {server.rpartition(":")[0] for server in api_servers(cluster)} - {settings.node_ip}:
        with suppress(ValueError):  # an IPv6 address
            taken[IPv4Address(host)] = "a control plane"
    reason = addresses.range_error(IPv4Network(settings.lan), addresses.interfaces(), taken)
    return reason and f"--load-balancer-range {settings.lan} {reason}"


async def publish_lan_range(cluster: LocalCluster) -> None:
    """Publish the range for load balancers, which the cluster's other hosts then apply. Raises ApiError."""
    async with client_of(cluster) as client:
        with suppress(NotFound):  # the cluster has no other hosts
            patch = {"data": {apiservers.LAN: cluster.settings.lan}}
            await client.patch(ConfigMap, apiservers.NAME, patch, apiservers.NAMESPACE)
