"""Waits until a node of this host is Ready, or says why it is not."""

from contextlib import aclosing
from ipaddress import IPv4Network
from typing import TYPE_CHECKING

from knarr.concurrency.tasks import race
from knarr.ctl.local.host.converge import HEALTH_DEADLINE_S
from knarr.ctl.local.host.health import fail_if_refused
from knarr.ctl.local.host.processes import find, log_tail
from knarr.ctl.local.host.readiness import wait_adjusted_for_load, waiting_for
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import kubelet
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.nodes import Node
lazy from knarr.control.client import errors
lazy from knarr.cri_runtime.network.node import route_conflict
lazy from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.control.client import Client

RUNTIME_NOT_READY = "RuntimeReady=false"
"""The text that appears in a Node condition's message when the container runtime is not ready."""


async def wait_for_node(client: Client, cluster: LocalCluster, node: Node, since_s: int) -> None:
    """Return when ``node`` reports that it is Ready, with a heartbeat after ``since_s``.

    Raises LocalClusterError if the wait times out. The error is raised sooner if the node has a route conflict, if its
    runtime cannot start pods, or if the API server keeps rejecting its kubelet.
    """
    try:
        agent = kubelet(cluster, node)
        ready = race(_until_ready(client, node, since_s), fail_if_refused(agent, cluster.layout))
        with waiting_for(f"node {node.name} to become Ready", cluster.layout.log(node.kubelet)):
            await wait_adjusted_for_load(ready, lambda: find(agent, cluster.layout), HEALTH_DEADLINE_S)
    except (TimeoutError, errors.ApiError) as err:
        reason = f": {err}" if str(err) else f" after {HEALTH_DEADLINE_S:.0f} s"
        log = cluster.layout.log(node.kubelet)
        tail = "".join(f"\n  | {line}" for line in log_tail(log))
        raise LocalClusterError(f"node {node.name} is not Ready{reason}; the last lines of {log}:{tail}") from err


async def _until_ready(client: Client, node: Node, since_s: int) -> None:
    while not await _watch_until_ready(client, node, since_s):
        pass


async def _watch_until_ready(client: Client, node: Node, since_s: int) -> bool:
    """Watch the node until it is Ready. Returns False if the server closes the watch first."""
    async with aclosing(client.watch(core.Node, field_selector=f"metadata.name={node.name}")) as events:
        async for event in events:
            if event.type in ("ADDED", "MODIFIED"):
                if _is_ready(event.object, since_s):
                    return True
                _check_route(event.object, node.bridge)
                _check_runtime(event.object, since_s)
    return False


def _is_ready(node: core.Node, since_s: int) -> bool:
    return any(
        condition.type == "Ready" and condition.status == "True" and condition.lastHeartbeatTime.seconds >= since_s
        for condition in node.status.conditions
    )


def _check_route(node: core.Node, bridge: str) -> None:
    """Raise LocalClusterError if the node's status reports a route conflict, and the conflict still exists."""
    for condition in node.status.conditions:
        if node.spec.podCIDR and node.spec.podCIDR in condition.message:
            conflict = route_conflict(bridge, IPv4Network(node.spec.podCIDR))
            if conflict and conflict in condition.message:
                raise LocalClusterError(f"node {node.metadata.name} is not Ready: {conflict}")


def _check_runtime(node: core.Node, since_s: int) -> None:
    """Raise LocalClusterError if the runtime responds, and reports that it is not ready."""
    for condition in node.status.conditions:
        if RUNTIME_NOT_READY in condition.message and condition.lastHeartbeatTime.seconds >= since_s:
            raise LocalClusterError(f"node {node.metadata.name} is not Ready: {condition.message}")
