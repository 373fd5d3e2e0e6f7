"""Creates the parts of the proxy for a node without namespaces.

Such a node has no packet filter and no routes of its own, and must leave those of the host alone even if it is root.
"""

import asyncio
from collections.abc import Callable, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network
from pathlib import Path
from typing import Self

from knarr.network.loopback.cluster import Cluster
from knarr.proxy.executors import Executor, Executors
from knarr.proxy.firewall import ServiceFilter
from knarr.proxy.hosts.pod_routes import Host, PodRoutes
from knarr.proxy.hosts.routes import AnyIPRoutes
from knarr.proxy.hosts.wireguard import Key
from knarr.proxy.isolation import Isolation
from knarr.proxy.kernel.table import KernelTable
from knarr.proxy.loopback.policies import PolicyFile
from knarr.proxy.loopback.publisher import Publisher
from knarr.proxy.loopback.redirects import TableRedirects
from knarr.proxy.planning.multinode import without_kernel
from knarr.proxy.planning.services import Listener
from knarr.proxy.policy.packetfilter import PacketFilter
from knarr.proxy.userspace.redirects import Redirects


class LoopbackIsolation(Isolation):
    """The parts that use the address table ``table``. ``report`` is the file that lists the ports on the host."""

    def __init__(self, networks: Sequence[str], table: str, report: Path) -> None:
        super().__init__(networks)
        self._cluster = Cluster(table)
        self._publisher = Publisher(self._cluster, report)

    def kernel_table(self, serves_pods: bool, near: Sequence[str]) -> KernelTable:
        return _NoKernelTable("", serves_pods=False)

    def redirects(self, lan: str) -> Redirects:
        return TableRedirects(self._cluster, self.networks, self._publisher.wake)

    def executors(self, proxy: Executor, kernel: KernelTable) -> Executors:
        return _OnlyUserspace(proxy, kernel)

    def local_routes(self) -> AnyIPRoutes:
        return _NoLocalRoutes(self.networks)

    def pod_routes(self, key: Key | None) -> PodRoutes:
        return _NoPodRoutes("")

    def service_filter(self) -> ServiceFilter:
        return _NoServiceFilter()

    def packet_filter(self) -> PacketFilter:
        return PolicyFile(self._cluster)

    async def follow_routes(self, *changed: Callable[[], None]) -> None:
        pass

    def add_nodes(self, addresses: Sequence[str]) -> None:
        for address in addresses:
            self._cluster.add_node(address)

    def host_address(self, pods: str) -> str:
        return str(ip_network(pods)[1])

    def is_forwarded(self) -> bool:
        return True

    async def forward_ports(self, on_ready: Callable[[], None]) -> None:
        await self._publisher.run(on_ready)


class _OnlyUserspace(Executors):
    def replace(self, service: str, plan: Sequence[Listener]) -> None:
        self.proxy.replace(service, without_kernel(plan))


class _NoKernelTable(KernelTable):
    is_stale = False

    def keep(self) -> None:
        self._changed.clear()


class _NoLocalRoutes(AnyIPRoutes):
    def _make(self, network: IPv4Network | IPv6Network) -> None:
        pass

    def _remove(self, network: IPv4Network | IPv6Network) -> None:
        pass


class _NoPodRoutes(PodRoutes):
    def match(self, here: list[Host], others: list[Host]) -> bool:
        return True


class _NoServiceFilter(ServiceFilter):
    def __init__(self) -> None:
        self.others = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    async def keep(self) -> None:
        await asyncio.Event().wait()
