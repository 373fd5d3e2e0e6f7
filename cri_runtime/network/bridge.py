"""The built-in network: one bridge per node, one veth pair and one address per pod, one nftables table. Each
network of the container engine is another such bridge.

Attaching writes the address's record first and then creates kernel objects, so after a crash at any point
:meth:`BridgeNetwork.reconcile` finds everything by record or as a port of the bridge. All kernel work happens in one
thread with long-lived netlink sockets; only it enters other network namespaces, and only to open a socket there.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from knarr.concurrency.tasks import in_executor, in_thread
from knarr.cri_runtime.linux import links
from knarr.cri_runtime.linux.links import Address
from knarr.cri_runtime.network import ruleset
from knarr.cri_runtime.network.bridge_devices import BridgeDevices, device_of
from knarr.cri_runtime.network.bridge_repair import repair_forever
from knarr.cri_runtime.network.errors import DeviceConflict, KernelRefused, NetworkError
from knarr.cri_runtime.network.hostnet import HostNamespace
from knarr.cri_runtime.network.hostports import HostPorts, plan_host_ports, plan_listening_ports
from knarr.cri_runtime.network.ipam import AddressPool
from knarr.cri_runtime.network.node import firewall_of, remove_bridge, route_conflict, route_localhost, table_exists
from knarr.cri_runtime.network.private import PrivateAddresses
from knarr.cri_runtime.network.reservation import SOCKETS_MAX, Endpoint, ReservedPorts
from knarr.cri_runtime.network.types import Attachment, HostNetwork, PodIdentity, PortMapping, Subnet, UserNetwork
from knarr.linux import forwarding
from knarr.linux.firewall import kernel as firewall
from knarr.linux.firewall import packets
from knarr.linux.firewall.ruleset import Table
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError

log = logging.getLogger(__name__)

INTERFACE = "eth%d"
"""The name pattern for a pod's network interface. The kernel fills in the first free number."""
CLUSTER_CIDRS = ("10.244.0.0/16", "10.96.0.0/16", "10.98.0.0/24")
"""The cluster's pod, Service and load balancer CIDRs. Pod traffic to these ranges is not masqueraded."""

POOLS = ("addresses", "addresses6")
"""The directories with the records of IPv4 and IPv6 addresses."""


class BridgeNetwork:
    """A pod network that connects pods to a Linux bridge and assigns them addresses from ``pod_cidr``.

    Allocations are stored in ``state_dir``. If ``mtu`` is 0, the default route's MTU is used. ``user`` configures a
    user-defined Docker network, whose subnets replace ``pod_cidr``. ``host`` gives the node a separate namespace for
    its hostNetwork pods.
    """

    is_pod_independent = True

    def __init__(
        self,
        bridge: str,
        pod_cidr: str,
        state_dir: Path,
        *,
        cluster_cidrs: Sequence[str] = CLUSTER_CIDRS,
        mtu: int = 0,
        user: UserNetwork | None = None,
        host: HostNetwork | None = None,
    ) -> None:
        self._user = user
        self._host = host
        self._bridge = bridge
        self._cluster = [IPv4Network(cidr) for cidr in cluster_cidrs]
        subnets: Sequence[str | Subnet] = user.subnets if user else [pod_cidr]
        self._pools = [AddressPool(state_dir / name, subnet) for name, subnet in zip(POOLS, subnets, strict=False)]
        self._pool = self._pools[0]  # that of IPv4
        self._ports = HostPorts(state_dir / "hostports", bridge, on_machine=host is None, is_user_defined=bool(user))
        self._namespace: HostNamespace | None = None
        if host:
            self._pool.reserve(IPv4Address(host.address))
            self._namespace = HostNamespace(host, bridge, str(self._pool.gateway.ip))
        self._private = PrivateAddresses(state_dir / "private", bridge, self._pool)
        self._reserved = ReservedPorts()
        self._pod_ports: list[Endpoint] = []  # replaced by the thread, read by the event loop
        self.table = ruleset.table_of(bridge)
        self._devices = BridgeDevices(bridge, lambda: self._routes, self._pools, self._cluster, mtu, user)
        self._thread = ThreadPoolExecutor(1, thread_name_prefix=f"network-{bridge}")
        self._pending_reconcile: set[str] | None = None  # the live sandboxes of a reconcile that waits for the setup
        self._state = (False, "NetworkPluginNotReady", "the bridge network is not set up yet")
        self._route_conflict = ""  # this does not fail the setup, which a teardown needs too
        # Created by the first _setup, used only in the thread:
        self._sockets: tuple[Netlink, Netlink] | None = None
        self._forwarding: list[forwarding.Forwarding] = []

    # --- the contract ------------------------------------------------------------------------------------------------

    async def assign(self, pod_cidr: str) -> None:
        """Do nothing, because this network's pod CIDR is fixed."""

    async def setup(self) -> None:
        """Create or reuse the bridge and its nftables table, and load the stored allocations. Raises NetworkError.

        After a failure, the network is not ready, and the setup is retried whenever a pod is attached.
        """
        try:
            await self._run(self._setup)
        except NetworkError as err:
            self._state = (False, "NetworkPluginNotReady", str(err))
            raise
        self._state = (True, "", "")
        if self._pending_reconcile is not None:
            await self.reconcile(self._pending_reconcile)

    async def attach(
        self, sandbox_id: str, netns: Path, pod: PodIdentity, port_mappings: Iterable[PortMapping] = ()
    ) -> Attachment:
        """Set up a pod's ``eth0``, address, default route, host ports and loopback interface.

        Raises NetworkError. All changes are rolled back after an error or a cancellation.
        """
        return await self.join(
            sandbox_id, netns, port_mappings=port_mappings, lineage=pod.lineage, is_internal=pod.is_internal
        )

    async def join(
        self,
        owner: str,
        netns: Path,
        requested: Sequence[Address] = (),
        interface: str = INTERFACE,
        port_mappings: Iterable[PortMapping] = (),
        lineage: str = "",
        is_internal: bool = False,
    ) -> Attachment:
        """Connect a network namespace to the bridge, optionally with specific addresses and an interface name.

        A user-defined Docker network sets no default route, because a container may be in several networks.
        """
        if not self._state[0]:
            await self.setup()
        try:
            return await self._run(
                self._attach, owner, netns, requested, interface, list(port_mappings), lineage, is_internal
            )
        except asyncio.CancelledError:
            await self._run(self._undo, owner)  # a cancellation cannot stop the attach
            raise

    async def publish(self, sandbox_id: str, port_mappings: Iterable[PortMapping]) -> None:
        """Replace a pod's host ports. If this raises NetworkError, the pod may be left without any host ports."""
        if not self._state[0]:
            await self.setup()
        await self._run(self._publish, sandbox_id, list(port_mappings))

    async def make_private(self, sandbox_id: str) -> None:
        """Let other hosts reach an attached sandbox only through its host ports. Raises NetworkError."""
        await self._run(self._private.add, sandbox_id, self._tables if self._state[0] else None)

    async def detach(self, sandbox_id: str, netns: Path | None = None) -> None:
        """Disconnect the pod and release its address and host ports. Idempotent.

        On return the pod is unreachable. Its device is deleted within about 20 ms; :meth:`aclose` waits for that.
        """
        await self._run(self._detach, sandbox_id)

    async def reconcile(self, live: set[str]) -> None:
        """Free the addresses, host ports and devices of sandboxes that are not in ``live``. If the network is not set
        up yet, this happens after the setup."""
        self._pending_reconcile = None if self._state[0] else live
        if self._pending_reconcile is None:
            await self._run(self._reconcile, live)

    def addresses_of(self, owner: str) -> list[str]:
        """Return the IP addresses of ``owner``. This must not run concurrently with other operations."""
        return [str(address) for pool in self._pools if (address := pool.address_of(owner))]

    @property
    def has_ipv6(self) -> bool:
        """Whether the network assigns IPv6 addresses in addition to IPv4 addresses."""
        return len(self._pools) > 1

    def ready(self) -> tuple[bool, str, str]:
        """Return the status, reason and message of CRI's NetworkReady condition."""
        if self._state[0] and (conflict := self._route_conflict):
            return False, "NetworkPluginNotReady", conflict
        return self._state

    async def keep(self) -> None:
        """Repair other programs' changes to the packet filter, the bridge and forwarding. Runs until canceled."""
        await repair_forever({self.table: self})

    async def repair(self, with_forwarding: bool = True) -> None:
        """Restore the bridge's configuration and, optionally, IP forwarding on the host. Raises NetworkError."""
        if self._state[0]:
            await self._run(self._repair, with_forwarding)

    async def check_filters(self, known: list[Table] | None) -> list[Table] | None:
        """Restore the bridge's nftables table and its accept rules in other firewalls. Raises OSError.

        Return the other firewalls' tables. Pass them as ``known`` for the next bridge, to avoid reading them again.
        """
        if not self._state[0]:
            return known
        return await in_executor(self._thread, self._open_firewalls, known)

    async def teardown(self) -> None:
        """Remove the bridge and its nftables table, and undo the changes that :meth:`setup` made to the node."""
        await self._run(self._teardown)
        self._state = (False, "NetworkPluginNotReady", "the bridge network was torn down")

    async def aclose(self) -> None:
        """Wait for pending device deletions, and close the sockets. Pods stay connected. Idempotent."""
        await in_thread(self._devices.deleter.shutdown)
        await in_thread(self._thread.shutdown)
        self._pod_ports = []
        self._reserved.replace(())
        self._close()

    # --- in the thread -----------------------------------------------------------------------------------------------

    async def _run[T](self, work: Callable[..., T], *args: object) -> T:
        try:
            return await in_executor(self._thread, self._work, work, *args)
        except NetlinkError as err:
            raise KernelRefused(f"bridge {self._bridge}: cannot {err.filename}: {err.strerror}") from err
        except OSError as err:
            raise KernelRefused(f"bridge {self._bridge}: {err}") from err
        finally:
            self._reserved.replace(self._pod_ports)

    def _work[T](self, work: Callable[..., T], *args: object) -> T:
        """Call ``work``, and then update the list of pod host ports to reserve with a socket."""
        try:
            return work(*args)
        finally:
            # The Docker engine reserves the ports of its containers itself.
            owners = [] if self._user or self._host else self._ports.owners()
            self._pod_ports = [
                (port.protocol, port.host_ip, port.host_port)
                for owner in owners
                if owner not in self._private
                for port in self._ports.of(owner)[:SOCKETS_MAX]
                if port.protocol in (ruleset.TCP, ruleset.UDP)
            ]

    def _setup(self) -> None:
        if self._sockets is None:
            self._sockets = Netlink(), Netlink(NETLINK_NETFILTER)
            self._firewall = firewall_of(self._bridge, self._tables)
            families = [forwarding.IPV4, forwarding.IPV6] if self.has_ipv6 else [forwarding.IPV4]
            self._forwarding = [forwarding.Forwarding(family, self._tables) for family in families]
        for pool in self._pools:
            pool.load()
        self._ports.load()
        self._devices.mtu = self._devices.mtu or firewall.uplink_mtu()
        self._adopt_bridge()
        self._write_table()
        self._open_firewalls()
        self._devices.finish_deletions()

    def _repair(self, with_forwarding: bool) -> None:
        """Restore the bridge's ports, address, route and nftables table, and optionally IP forwarding."""
        if not (self._state[0] and self._devices.index):
            return
        self._adopt_bridge()
        if not table_exists(self._tables, self.table):
            self._write_table()
        elif not with_forwarding:
            route_localhost(self._bridge)
        elif self._forward():
            log.warning("another program disabled packet forwarding: re-enabled it, since pods need it")

    def _forward(self) -> bool:
        """Enable IP forwarding, and return whether it was off. The bridge's nftables table must already exist."""
        was_off = [family.keep() for family in self._forwarding]
        route_localhost(self._bridge)
        return any(was_off)

    def _write_table(self) -> None:
        entries = [*self._ports.load(), *self._private.load()]
        pods = IPv4Network(self._pool.network)
        self._tables.request(*ruleset.replace_table(self._bridge, pods, self._cluster, entries, self._user, self._host))
        self._forward()
        self._publish_inside()

    def _publish_inside(self) -> None:
        if self._namespace:
            self._namespace.publish(self._ports.all())

    def _open_firewalls(self, known: list[Table] | None = None) -> list[Table]:
        """Make the node's other packet filters accept pod traffic. Takes about 100 µs when nothing is missing."""
        if not table_exists(self._tables, self.table):
            # Another program flushed the ruleset, as nftables.service does on each reload.
            self._write_table()
        uplink = firewall.uplink()
        samples = [packets.pod_packets(self._bridge, str(pool.network[2]), uplink) for pool in self._pools]
        if self._host:
            samples.append(packets.pod_packets(ruleset.link_of(self._bridge), self._host.address, uplink))
        self._firewall.open([packet for sample in samples for packet in sample], known)
        return self._firewall.tables

    @property
    def _routes(self) -> Netlink:
        assert self._sockets is not None, "setup comes first"
        return self._sockets[0]

    @property
    def _tables(self) -> Netlink:
        assert self._sockets is not None, "setup comes first"
        return self._sockets[1]

    def _adopt_bridge(self) -> None:
        self._devices.adopt_bridge(self._ports.of)
        if self._namespace:
            self._namespace.converge(self._routes, self._devices.index, self._devices.mtu)
        self._check_route()

    def _check_route(self) -> str:
        """Record and return a message about any host route that conflicts with the pod CIDR."""
        # The Docker engine checks the subnets of user-defined networks itself.
        if not self._user:
            self._route_conflict = route_conflict(self._bridge, IPv4Network(self._pool.network))
        return self._route_conflict

    def _attach(
        self,
        owner: str,
        netns: Path,
        requested: Sequence[Address],
        interface: str,
        mappings: list[PortMapping],
        lineage: str,
        is_internal: bool,
    ) -> Attachment:
        if self._route_conflict and self._check_route():  # the user may just have resolved it
            raise DeviceConflict(self._route_conflict)
        try:
            by_version = {address.version: address for address in requested}
            addresses = [pool.allocate(owner, by_version.get(pool.network.version), lineage) for pool in self._pools]
            device = self._devices.connect(owner, netns, addresses, interface, is_internal)
            self._publish(owner, mappings)
        except OSError, NetworkError:
            self._undo(owner)
            raise
        return Attachment([str(address.ip) for address in addresses], device.name, device.mac)

    def _publish(self, owner: str, mappings: list[PortMapping]) -> None:
        address = self._pool.address_of(owner)
        if address is not None:
            ports = plan_host_ports(mappings, address)
        elif self._host:
            ports = plan_listening_ports(mappings, self._host.address)
        else:
            raise NetworkError(f"sandbox {owner[:13]} is not attached to bridge {self._bridge}")
        if ports == self._ports.of(owner):
            return
        self._ports.release(owner, self._tables)
        if ports and address is not None:
            # With br_netfilter the bridge itself translates addresses. When a pod connects to its own host port, the
            # bridge has to send the packets back to where they came from.
            self._routes.request(links.set_hairpin(device_of(owner)))
        try:
            if ports:
                self._ports.claim(owner, ports, self._tables)
        finally:
            self._publish_inside()

    def _undo(self, sandbox_id: str) -> None:
        """Roll back a partial attach. Errors are only logged, and :meth:`reconcile` cleans up later."""
        try:
            self._detach(sandbox_id)
        except (OSError, NetworkError) as err:
            log.warning("cannot undo an attach", extra={"sandbox": sandbox_id, "cause": str(err)})

    def _detach(self, sandbox_id: str) -> None:
        self._devices.delete_later([device_of(sandbox_id)])
        self._ports.release(sandbox_id, self._tables)
        self._publish_inside()
        self._private.release(sandbox_id, self._tables)
        for pool in self._pools:
            pool.release(sandbox_id)

    def _reconcile(self, live: set[str]) -> None:
        live_devices = {device_of(sandbox_id) for sandbox_id in live}
        ports = [
            links.parse_link(response).name for response in self._routes.request(links.dump_ports(self._devices.index))
        ]
        self._devices.delete_later([name for name in ports if name not in live_devices])
        self._ports.reconcile(live, self._tables)
        self._publish_inside()
        self._private.reconcile(live, self._tables)
        for pool in self._pools:
            pool.reconcile(live)

    def _teardown(self) -> None:
        if self._devices.index:  # otherwise the kernel has refused to create the bridge
            self._reconcile(set())
        self._devices.index = 0
        if self._namespace:
            self._namespace.remove(self._routes)
            self._firewall.close(self._namespace.link)
        remove_bridge(self._bridge, self._routes, self._tables)

    def _close(self) -> None:
        for kernel in self._sockets or ():
            kernel.close()
        if self._namespace:
            self._namespace.close()
