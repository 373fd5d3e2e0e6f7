"""Creates the parts of the proxy that depend on the node's isolation. ``loopback/isolation.py`` has the others."""

from collections.abc import Callable, Sequence
from ipaddress import ip_network

from knarr.linux import host_access
from knarr.linux.addresses import source_address
from knarr.proxy.executors import Executor, Executors
from knarr.proxy.firewall import ServiceFilter, table_of
from knarr.proxy.hosts import routes
from knarr.proxy.hosts.pod_routes import PodRoutes
from knarr.proxy.hosts.routes import AnyIPRoutes
from knarr.proxy.hosts.wireguard import Key
from knarr.proxy.kernel.table import KernelTable
from knarr.proxy.policy.packetfilter import PacketFilter
from knarr.proxy.userspace.redirects import Redirects


class Isolation:
    """The parts for a node with namespaces, which use routes and nftables. ``networks`` are the Services' ranges."""

    def __init__(self, networks: Sequence[str]) -> None:
        self.networks = networks

    def kernel_table(self, serves_pods: bool, near: Sequence[str]) -> KernelTable:
        return KernelTable(table_of(self.networks, "pods"), serves_pods, near)

    def redirects(self, lan: str) -> Redirects:
        return Redirects(table_of(self.networks, "redirects"), [*self.networks, *filter(None, [lan])])

    def executors(self, proxy: Executor, kernel: KernelTable) -> Executors:
        return Executors(proxy, kernel)

    def local_routes(self) -> AnyIPRoutes:
        return AnyIPRoutes(self.networks)

    def pod_routes(self, key: Key | None) -> PodRoutes:
        return PodRoutes(",".join(self.networks), key)

    def service_filter(self) -> ServiceFilter:
        return ServiceFilter(self.networks)

    def packet_filter(self) -> PacketFilter:
        return PacketFilter(table_of(self.networks, "policy"), table_of(self.networks, "detour"))

    async def follow_routes(self, *changed: Callable[[], None]) -> None:
        """Call the callbacks whenever the kernel's routes change, until canceled."""
        await routes.follow(*changed)

    def add_nodes(self, addresses: Sequence[str]) -> None:
        """Learn the IP addresses of this host's nodes."""

    def host_address(self, pods: str) -> str:
        """Return the address at which the pods in an IPv4 range reach the host."""
        return host_access.host_address(source_address(str(ip_network(pods)[-2])))

    def is_forwarded(self) -> bool:
        """Return whether the host reaches the cluster only through forwarded ports."""
        return host_access.is_forwarded()

    async def forward_ports(self, on_ready: Callable[[], None]) -> None:
        """Open the cluster's ports on the host until canceled, unless they are open anyway or another process does."""
        on_ready()
