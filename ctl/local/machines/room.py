"""Checks whether further nodes of this machine have room beside those of other machines."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_network
from typing import Any

from ctl.local.state.errors import LabError
from ctl.local.state.layout import Layout
from ctl.local.state.nodes import Node, nodes
from ctl.local.state.settings import Settings, read_settings

ANSWER_S = 3.0


def check_ranges(layout: Layout, settings: Settings) -> None:
    """Raise LabError if a node that is to be new here would have pod addresses of another machine's node.

    While the cluster is down, the API server refuses such a node later.
    """
    if settings.nodes == 1 or not layout.servers.exists() or read_settings(layout).nodes >= settings.nodes:
        return
    import asyncio

    if problem := overlap(nodes(settings), asyncio.run(_known(layout, settings))):
        raise LabError(problem)


async def _known(layout: Layout, settings: Settings) -> Sequence[Any]:
    from control.client import Client, errors
    from protos.k8s import core_v1_pb2 as core

    with suppress(errors.ApiError):
        async with Client(settings.address("apiserver"), tls=layout.admin_tls(), timeout_s=ANSWER_S) as client:
            return (await client.list(core.Node)).items
    return []


def overlap(here: Sequence[Node], known: Iterable[Any]) -> str:
    """Which node of ``known`` has pod addresses that one of ``here`` wants; empty if there is none. Pure."""
    names = {node.name for node in here}
    for other in known:
        if other.metadata.name in names or not other.spec.podCIDR:
            continue
        for node in here:
            if node.pod_cidr and ip_network(node.pod_cidr).overlaps(ip_network(other.spec.podCIDR)):
                return (
                    f"node {node.name} would have the pod addresses {node.pod_cidr}, which node "
                    f"{other.metadata.name} has already: --nodes is for clusters that no other machine has joined yet"
                )
    return ""
