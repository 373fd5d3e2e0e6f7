"""The networks of one running container: reconciles its devices, routes and published ports with its endpoints."""

from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from ipaddress import ip_address, ip_interface, ip_network
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.engine.model.docker_types import (
    Endpoint,
    EndpointIPAMConfig,
)
from knarr.cri_runtime.engine.model.record import Container, Port
from knarr.cri_runtime.engine.model.translate import port_mapping
from knarr.cri_runtime.engine.networks import endpoints
from knarr.cri_runtime.engine.networks.catalog import Catalog, translate_network_errors
from knarr.cri_runtime.engine.networks.definition import BRIDGE, POD_NETWORKS, Network
from knarr.cri_runtime.engine.programs import find_program
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.linux import links
from knarr.cri_runtime.network.bridge import INTERFACE
from knarr.cri_runtime.network.bridge_devices import EXISTS, GONE, device_of
from knarr.cri_runtime.network.relay import Hop, Side
from knarr.cri_runtime.pod.extensions import NO_GATEWAY
from knarr.formats.go_json import zero_value
from knarr.linux.firewall.kernel import TUNNEL_BYTES, uplink_mtu
from knarr.linux.netlink import Netlink
from knarr.linux.netns import entered
from knarr.network.loopback.addresses import write_link
from knarr.protos.knarr import pods_pb2
lazy from knarr.cri_runtime.engine.networks import dns, iptables

if TYPE_CHECKING:
    from knarr.cri_runtime.engine.networks.dns import View

_HERE = Side()


class Member:
    """A container's network state, from just before its start to its exit. Callers must hold the container's lock.

    ``netns`` is None if the engine cannot change the network, because it is shared or was created by CNI plugins.
    ``pod_ips`` are the sandbox's addresses in the pod network.
    """

    def __init__(
        self, container: Container, netns: Path | None, pod_ips: Sequence[str], catalog: Catalog, runtime: Runtime
    ) -> None:
        self.container = container
        self.netns = netns
        self._catalog = catalog
        self._runtime = runtime
        self.networks: list[Network] = []
        """The container's networks, including networks that it is joining or leaving."""
        self.dns: AsyncExitStack | None = None
        """The container's embedded DNS server. It runs until the container exits, as programs may cache resolv.conf."""
        self.is_announced = False
        """Whether the network "connect" events for the container have been published."""
        self.files: dict[str, str] = {}
        """The content that the engine last generated for the container's hosts and resolv.conf files, by file name."""
        self._sandbox_id = container.sandbox_id
        self._pod_ips = list(pod_ips)
        self._ips: dict[str, list[str]] = {}  # by the ID of a user-defined network
        self._publisher: Network | None = None
        self._routed: dict[int, tuple[Network, str]] = {}

    def ips(self, network: Network) -> list[str]:
        """Return the container's IP addresses on a network, with IPv4 first."""
        return self._pod_ips if network.name in POD_NETWORKS else self._ips.get(network.id, [])

    def owner(self, network: Network) -> str:
        """Return the ID under which the container is attached to a network's bridge."""
        return self._sandbox_id if network.name in POD_NETWORKS else endpoints.id_of(self._sandbox_id, network)

    def adopt(self, networks: list[Network]) -> None:
        """Recover the container's network state after an engine restart. The bridges must already be set up."""
        self.networks = networks
        for network in networks:
            if (bridge := self._catalog.bridges.get(network)) and (ips := bridge.addresses_of(self.owner(network))):
                self._ips[network.id] = ips
        self._publisher = self.gateway
        if self.netns:
            self._route(self.netns, replaces=False)  # a crash may have interrupted a change

    @property
    def gateways(self) -> list[Network]:
        """The networks with external connectivity, in order of preference."""
        priorities = {name: endpoint["GwPriority"] for name, endpoint in self.container.endpoints.items()}

        def rank(network: Network) -> tuple[int, bool, int, str]:
            return -priorities.get(network.name, 0), network.name not in POD_NETWORKS, -len(network.pools), network.name

        return sorted((network for network in self.networks if self.ips(network) and not network.is_internal), key=rank)

    @property
    def gateway(self) -> Network | None:
        """The network that carries the container's default route and published ports."""
        return next(iter(self.gateways), None)

    @property
    def host_address(self) -> str:
        """The IP address for ``host.docker.internal`` in the container's /etc/hosts, or "" to use the default.

        This class always uses the default, which ``host_gateway`` in ``names.py`` chooses.
        """
        return ""

    def hop_to(self, port: Port) -> Hop:
        """Return the route by which the engine connects to one of the container's ports. Raises OSError."""
        if not self.gateway:
            raise ConnectionRefusedError
        return Hop(_HERE, (self.ips(self.gateway)[0], port.container_port))

    async def serve_names(self, netns: Path, view: Callable[[], View]) -> None:
        """Start the embedded DNS server. Raises OSError."""
        self.dns = await dns.start(netns, view)

    async def add_iptables_rules(self, netns: Path) -> None:
        """Add Docker's iptables rules for the embedded DNS server, if the container has the NET_ADMIN capability."""
        if iptables.can_read_rules(self.container):
            program = await find_program(self._runtime, self.container, "iptables")
            await in_thread(iptables.add_dns_rules, self.container, netns, program)

    async def move_to(self, desired: list[Network]) -> None:
        """Connect the container to exactly the ``desired`` networks, and update its routes.

        It is safe to retry after an error. Raises EngineError, CallFailed, OSError.
        """
        new = [network for network in desired if network not in self.networks]
        had_pods = bool(self._pod_ips)
        self.networks += new
        if self.netns is None:
            return
        has_pods = any(network.name in POD_NETWORKS for network in desired)
        if self._pod_ips and not has_pods:
            await self._set_pod_network(False)
            await self._delete_device(self._sandbox_id)
        for network in [network for network in self.networks if network not in desired]:
            if await self.leave(network):
                await self._delete_device(self.owner(network))
        for network in desired:
            endpoint = self.container.endpoints[network.name]
            is_missing = not self.ips(network)
            if is_missing and network.name in POD_NETWORKS:
                await self._set_pod_network(True)
            elif is_missing and not network.is_predefined:
                await self._join(network, endpoint, self.netns)
            if self.ips(network) and (is_missing or network in new):
                self._configure_device(network, endpoint, self.netns)
        with suppress(FileNotFoundError):  # the sandbox has been removed
            write_link(str(self.netns.with_name(NO_GATEWAY)), "" if self.gateway else "yes")
        if (
            self._default_routes() != self._routed or bool(self._pod_ips) != had_pods
        ):  # else the container's own routes stay
            self._route(self.netns)

    async def _delete_device(self, owner: str) -> None:
        await in_thread(_delete, owner)

    async def _set_pod_network(self, is_attached: bool, ports: Sequence[Port] = ()) -> None:
        request = pods_pb2.SetNetworkRequest(
            pod_sandbox_id=self._sandbox_id, is_attached=is_attached, port_mappings=map(port_mapping, ports)
        )
        self._pod_ips = list((await self._runtime.pods.SetNetwork(request)).ips)

    async def _join(self, network: Network, endpoint: Endpoint, netns: Path) -> None:
        bridge = await self._catalog.bridge_of(network)
        interface = (endpoint["DriverOpts"] or {}).get(endpoints.IFNAME, INTERFACE)
        # A Compose service keeps its address when it is recreated, since a proxy may resolve its name only once.
        lineage = self.container.name if self.container.labels.get("com.docker.compose.oneoff") == "False" else ""
        with translate_network_errors():
            requested = endpoints.static_addresses(endpoint)
            joined = await bridge.join(self.owner(network), netns, requested, interface, lineage=lineage)
        self._ips[network.id] = joined.ips

    async def leave(self, network: Network) -> bool:
        """Release the container's addresses and ports on a user-defined network.

        Return whether the container had an address there. Raises EngineError.
        """
        if bridge := self._catalog.bridges.get(network):
            with translate_network_errors():
                await bridge.detach(self.owner(network))
        self.networks.remove(network)
        return self._ips.pop(network.id, None) is not None

    def _configure_device(self, network: Network, endpoint: Endpoint, netns: Path) -> None:
        """Set the MAC address, link-local addresses and sysctls of an endpoint's device."""
        mac = endpoint["MacAddress"]
        settings = endpoints.sysctls(endpoint)
        link_local = (endpoint["IPAMConfig"] or zero_value(EndpointIPAMConfig))["LinkLocalIPs"] or ()
        if not (mac or link_local or settings):
            return
        with Netlink() as node:
            index = links.parse_link(node.request(links.get_link(device_of(self.owner(network))))[0]).peer
        with netns.open("rb") as namespace, entered(namespace.fileno()), Netlink() as kernel:
            addresses = (ip_interface(f"{ip}/{64 if ':' in ip else 16}") for ip in link_local)
            changes = [links.add_address(index, address, EXISTS) for address in addresses]
            changes += [links.set_mac(index, bytes.fromhex(mac.replace(mac[2], "")))] if mac else []
            device = links.parse_link(kernel.request(*changes, links.get_link(index))[0]).name
            for match in filter(None, map(endpoints.SYSCTL.fullmatch, settings)):
                Path("/proc/sys/net", match[1], match[2], device, match[3]).write_text(match[4])

    def _default_routes(self) -> dict[int, tuple[Network, str]]:
        """The network and the gateway of the default route, by IP version."""
        pools = ((network, pool["Gateway"]) for network in reversed(self.gateways) for pool in network.pools)
        return {ip_address(gateway).version: (network, gateway) for network, gateway in pools}

    def _route(self, netns: Path, replaces: bool = True) -> None:
        """Set the container's default routes, while keeping cluster traffic on the pod network."""
        # Packets on the pod network must leave room for the tunnel's headers.
        mtu = uplink_mtu() - TUNNEL_BYTES
        self._routed = self._default_routes()
        routes = [
            links.add_route(ip_address(gateway), mtu if network.name in POD_NETWORKS else 0, replaces=replaces)
            for network, gateway in self._routed.values()
        ]
        if self._pod_ips and self.gateway and self.gateway.name not in POD_NETWORKS:
            pool = self._catalog.find(BRIDGE).pools[0]
            destinations = (ip_network(cidr) for cidr in self._catalog.cluster if cidr != pool["Subnet"])
            routes += [links.add_route(ip_address(pool["Gateway"]), mtu, destination) for destination in destinations]
        if routes:
            with netns.open("rb") as namespace, links.netlink_in(namespace.fileno()) as kernel:
                kernel.request(*routes)

    async def publish(self, ports: Sequence[Port]) -> None:
        """Forward the given host ports to the container. Raises EngineError, CallFailed."""
        if self.netns is None:
            return
        if ports and self._publisher and self._publisher is not self.gateway and self.ips(self._publisher):
            await self._publish_in(self._publisher, ())
        self._publisher = self.gateway
        if ports and self._publisher:
            await self._publish_in(self._publisher, ports)

    async def _publish_in(self, network: Network, ports: Sequence[Port]) -> None:
        if network.name in POD_NETWORKS:
            await self._set_pod_network(True, ports)
        else:
            with translate_network_errors():
                await (await self._catalog.bridge_of(network)).publish(self.owner(network), map(port_mapping, ports))


def _delete(owner: str) -> None:
    """Delete an endpoint's network interface right away, so that it is gone when the API request returns."""
    with Netlink() as kernel:
        kernel.request(links.delete_link(device_of(owner), GONE))
