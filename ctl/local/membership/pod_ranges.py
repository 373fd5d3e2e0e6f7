"""Checks that the pod ranges of additional nodes on this host do not overlap those of other hosts."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_network
from typing import Any
lazy import asyncio

from knarr.ctl.local.host.clients import client_of
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.nodes import Node, nodes
from knarr.ctl.local.state.settings_file import read_settings
lazy from knarr.control.client import errors
lazy from knarr.protos.k8s import core_v1_pb2 as core

TIMEOUT_S = 3.0


def check_ranges(cluster: LocalCluster) -> None:
    """Raise LocalClusterError if a new node on this host would get the pod addresses of another host's node.

    This cannot be checked while the cluster is down. In that case, the API server refuses the node later.
    """
    if (
        cluster.settings.nodes == 1
        or not cluster.layout.servers.exists()
        or read_settings(cluster.layout).nodes >= cluster.settings.nodes
    ):
        return
    if problem := overlap(nodes(cluster.settings), asyncio.run(_list_nodes(cluster))):
        raise LocalClusterError(problem)


async def _list_nodes(cluster: LocalCluster) -> Sequence[Any]:
    with suppress(errors.ApiError):
        async with client_of(cluster, timeout_s=TIMEOUT_S) as client:
            return (await client.list(core.Node)).items
    return []


def overlap(local: Sequence[Node], known: Iterable[Any]) -> str:
    """Describe a pod CIDR conflict between a ``local`` node and a ``known`` node, or return "" if there is none."""
    names = {node.name for node in local}
    for other in known:
        if other.metadata.name in names or not other.spec.podCIDR:
            continue
        for node in local:
            if node.pod_cidr and ip_network(node.pod_cidr).overlaps(ip_network(other.spec.podCIDR)):
                return (
                    f"node {node.name} would have the pod addresses {node.pod_cidr}, which node "
                    f"{other.metadata.name} already has: --nodes is for clusters that no other host has joined yet"
                )
    return ""
