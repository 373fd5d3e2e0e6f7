"""Watches the nodes of the cluster, and maintains routes to the pods on other hosts."""

import asyncio
import logging
import socket
from collections.abc import Callable, Collection, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from knarr.concurrency.tasks import TaskGroup, in_executor
from knarr.control.api import meta
from knarr.control.api.cluster.nodes import HOLLOW, ROOTLESS, TUNNEL, host_address
from knarr.control.client import Client, Informer
from knarr.protos.k8s.core_v1_pb2 import Node
from knarr.proxy.hosts.lan import LanAddresses
from knarr.proxy.hosts.offline import OfflineAddress
from knarr.proxy.hosts.pod_routes import Host, PodRoutes
from knarr.proxy.planning.multinode import LocalNode

log = logging.getLogger(__name__)

RETRY_S = 5.0
ZONE = "topology.kubernetes.io/zone"


def split(nodes: Iterable[Node], is_local: Callable[[str], bool], own: str = "") -> tuple[list[Host], list[Host]]:
    """Divide the nodes into those on this host and those on other hosts.

    Nodes without an address or a pod CIDR are skipped. The node named ``own``, and any node with the same host address,
    always counts as local, even if the host's IP address has since changed.
    """
    here: list[Host] = []
    others: list[Host] = []
    nodes = sorted(nodes, key=lambda node: node.metadata.name)
    home = next((host_address(node) for node in nodes if node.metadata.name == own), "")
    for node in nodes:
        address = host_address(node)
        if address and node.spec.podCIDR:
            key = node.metadata.annotations.get(TUNNEL, "")
            is_rootless = ROOTLESS in node.metadata.labels
            machine = Host(address, node.spec.podCIDR, key, is_rootless)
            (here if address == home or is_local(address) else others).append(machine)
    return here, others


def is_local(address: str) -> bool:
    """Return whether an IP address belongs to this host."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
            probe.connect(probe.getsockname())  # with ip_nonlocal_bind, only this fails
        except OSError:
            return False
    return True


class NodeRoutes:
    """Watches the nodes, maintains routes to the pods on other hosts, and tells ``addresses`` which hosts are ready.

    The callback ``place`` receives this host's nodes and the pod CIDRs of all other nodes. ``node`` is the name of this
    host's first node.
    """

    def __init__(
        self,
        client: Client,
        routes: PodRoutes,
        addresses: LanAddresses,
        place: Callable[[Sequence[LocalNode], Collection[str]], None] = lambda *_: None,
        node: str = "",
        offline: OfflineAddress | None = None,
    ) -> None:
        self._place = place
        self._node = node
        self._offline = offline
        self._addresses = addresses
        self._nodes = Informer(client, Node)
        self._wake = asyncio.Event()
        self._routes = routes
        self._thread = ThreadPoolExecutor(1, "routes")  # a single thread, so that route changes never overlap
        self._matched: tuple[list[Host], list[Host]] | None = None

    def _node_changed(self, old: Node | None, new: Node | None) -> None:
        """Schedule a check of all nodes, unless the change is only a heartbeat."""
        if _routing_fields(old) != _routing_fields(new):
            self._wake.set()

    def renew(self) -> None:
        """Schedule a reconciliation of the routes. Call this when the kernel's routing table has changed."""
        self._matched = None
        self._wake.set()

    async def run(self) -> None:
        """Keep the routes up to date until canceled. They are left in place, because nftables rules rely on them."""
        self._nodes.add_handler(self._node_changed)
        async with TaskGroup() as tasks:
            tasks.create_task(self._nodes.run(), name="nodes")
            await self._nodes.synced()
            while True:
                self._wake.clear()
                nodes = self._nodes.list()
                ready = (node for node in nodes if meta.condition_is(node.status.conditions, "Ready"))
                node_hosts = {node.metadata.name: host_address(node) for node in nodes}
                self._addresses.follow([host_address(node) for node in ready], node_hosts)
                if self._offline is not None:
                    hosts = set(node_hosts.values()) - {""}
                    self._offline.keep(node_hosts.get(self._node, "") if len(hosts) == 1 else "")
                desired = split(nodes, is_local, self._node)
                local_addresses = {machine.address for machine in desired[0]}
                sites = [_site(node) for node in nodes if node_hosts[node.metadata.name] in local_addresses]
                self._place(sites, [machine.pod_cidr for machine in desired[1]])
                if desired != self._matched:
                    self._matched = desired
                    if not await self._match(*desired):
                        self._matched = None
                with suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_S if self._matched is None else None):
                        await self._wake.wait()

    async def _match(self, here: list[Host], others: list[Host]) -> bool:
        return await in_executor(self._thread, self._routes.match, here, others)


def zone_of(node: Node) -> str:
    """Return the value of the node's zone label, or "" if it has none."""
    return node.metadata.labels.get(ZONE, "")


def _site(node: Node) -> LocalNode:
    addresses = (entry.address for entry in node.status.addresses if entry.type == "InternalIP")
    address = "" if HOLLOW in node.metadata.labels else next(addresses, "")
    return LocalNode(node.metadata.name, zone_of(node), node.spec.podCIDR, address)


def _routing_fields(node: Node | None) -> tuple[str | bool, ...] | None:
    """Return the node's fields that affect routing, or None if the node is deleted or has no host address."""
    if node is None or not (machine := host_address(node)):
        return None
    is_ready = meta.condition_is(node.status.conditions, "Ready")
    key = node.metadata.annotations.get(TUNNEL, "")
    is_rootless = ROOTLESS in node.metadata.labels
    return machine, node.spec.podCIDR, zone_of(node), _site(node).address, key, is_rootless, is_ready
