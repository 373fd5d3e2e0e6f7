"""The built-in network: one bridge per node, one veth pair and one address per pod, one nftables table. Each
network of the container engine is another such bridge.

Attaching writes the address's record first and then creates kernel objects, so after a crash at any point
:meth:`BridgeNetwork.reconcile` finds everything by record or as a port of the bridge. All kernel work happens in one
thread with long-lived netlink sockets; only it enters other network namespaces, and only to open a socket there.
"""

import asyncio
import errno
import logging
import os
import time
import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, IPv6Interface
from pathlib import Path

from knarr.concurrency.clock import until_tick
from knarr.concurrency.tasks import TaskGroup, in_executor, in_thread
from knarr.cri_runtime.linux import links
from knarr.cri_runtime.linux.links import Address, Interface, Link, mac_of
from knarr.cri_runtime.network import ruleset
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
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError, Request

log = logging.getLogger(__name__)

INTERFACE = "eth%d"
"""The name pattern for a pod's network interface. The kernel fills in the first free number."""
CLUSTER_CIDRS = ("10.244.0.0/16", "10.96.0.0/16", "10.98.0.0/24")
"""The cluster's pod, Service and load balancer CIDRs. Pod traffic to these ranges is not masqueraded."""

POOLS = ("addresses", "addresses6")
"""The directories with the records of IPv4 and IPv6 addresses."""

CHECK_INTERVAL_S = 3.0
"""The interval in seconds for polling the bridge and sysctls, because the kernel does not report every change."""

GONE = frozenset({errno.ENODEV})
EXISTS = frozenset({errno.EEXIST})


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
        self._mtu = mtu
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
        # Deleting a device is slow. So devices of stopped pods move to the device group ``_deleted``, which another
        # thread deletes.
        self._deleted = 0x6B6E0000 | zlib.crc32(bridge.encode()) & 0xFFFF
        self._thread = ThreadPoolExecutor(1, thread_name_prefix=f"network-{bridge}")
        self._deleter = ThreadPoolExecutor(1, thread_name_prefix=f"network-{bridge}-delete")
        self._pending_reconcile: set[str] | None = None  # the live sandboxes of a reconcile that waits for the setup
        self._deletion: Future[None] | None = None
        self._state = (False, "NetworkPluginNotReady", "the bridge network is not set up yet")
        self._route_conflict = ""  # this does not fail the setup, which a teardown needs too
        # Created by the first _setup, used only in the thread:
        self._sockets: tuple[Netlink, Netlink] | None = None
        self._index = 0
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
        await in_thread(self._deleter.shutdown)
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
        self._mtu = self._mtu or firewall.uplink_mtu()
        self._adopt_bridge()
        self._write_table()
        self._open_firewalls()
        self._routes.request(links.delete_group(self._deleted, tolerated=GONE))

    def _repair(self, with_forwarding: bool) -> None:
        """Restore the bridge's ports, address, route and nftables table, and optionally IP forwarding."""
        if not (self._state[0] and self._index):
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
        gateway = self._pool.gateway
        try:
            self._routes.request(links.add_bridge(self._bridge, self._mtu, mac_of(gateway)))
        except NetlinkError as err:
            if err.errno != errno.EEXIST:
                raise
        link = self._find(self._routes, self._bridge)
        if link.kind != "bridge":
            raise DeviceConflict(f"device {self._bridge} is not a bridge: remove it or choose another bridge name")
        self._routes.request(
            links.set_link_up(link.index),
            links.add_address(link.index, gateway, EXISTS),
            links.add_network_route(link.index, gateway, EXISTS),
            *self._ipv6_addresses(link.index, [pool.gateway for pool in self._pools]),
        )
        if link.index != self._index:  # the bridge may be new, and the pods older
            for sandbox_id in self._pool.owners().values():
                with suppress(NetlinkError):  # the pod is gone
                    self._routes.request(links.set_master(device_of(sandbox_id), link.index))
                    self._routes.request(*self._port_flags(device_of(sandbox_id)))
                    if self._ports.of(sandbox_id):
                        self._routes.request(links.set_hairpin(device_of(sandbox_id)))
        self._index = link.index
        if self._namespace:
            self._namespace.converge(self._routes, link.index, self._mtu)
        self._check_route()

    def _check_route(self) -> str:
        """Record and return a message about any host route that conflicts with the pod CIDR."""
        # The Docker engine checks the subnets of user-defined networks itself.
        if not self._user:
            self._route_conflict = route_conflict(self._bridge, IPv4Network(self._pool.network))
        return self._route_conflict

    def _ipv6_addresses(self, index: int, addresses: list[Interface]) -> list[Request]:
        """Return the netlink requests that add a device's IPv6 address, if the network uses IPv6.

        A link-local address is added too, because neighbor discovery needs it.
        """
        if not self.has_ipv6:
            return []
        link_local = IPv6Interface((0xFE80 << 112 | int(addresses[0]), 64))
        return [links.add_address(index, address, EXISTS) for address in (addresses[1], link_local)]

    def _port_flags(self, device: str) -> list[Request]:
        isolated = [links.set_isolated(device)] if self._user and not self._user.has_icc else []
        return [*isolated, links.set_link_up(device)]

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
            device = self._connect(owner, netns, addresses, interface, is_internal)
            self._publish(owner, mappings)
        except OSError, NetworkError:
            self._undo(owner)
            raise
        return Attachment([str(address.ip) for address in addresses], device.name, device.mac)

    def _connect(self, owner: str, netns: Path, addresses: list[Interface], interface: str, is_internal: bool) -> Link:
        descriptor = os.open(netns, os.O_RDONLY | os.O_CLOEXEC)
        try:
            index = self._create_veth(device_of(owner), descriptor, interface, mac_of(addresses[0]))
            with links.netlink_in(descriptor) as pod:
                link = self._configure(pod, index, addresses, is_internal)
            # The kernel lets a port and its bridge forward only some time after their carrier appears, and the first
            # packets would be lost. Since Linux 6.8, a query makes it do so at once.
            self._routes.request(links.get_link(device_of(owner)), links.get_link(self._index))
            return link
        finally:
            os.close(descriptor)

    def _create_veth(self, device: str, netns: int, interface: str, mac: bytes) -> int:
        """Create the veth pair, and return the index of the pod's end."""
        requests = (
            links.add_veth(device, self._index, self._mtu, interface, mac, netns),
            links.without_link_local(device),
            *self._port_flags(device),
            links.get_link(device),
        )
        try:
            responses = self._routes.request(*requests)
        except NetlinkError as err:
            if err.errno != errno.EEXIST:
                raise
            # A crash interrupted an earlier attempt to attach this sandbox: replace its device.
            self._routes.request(links.delete_link(device, GONE))
            responses = self._routes.request(*requests)
        return links.parse_link(responses[0]).peer

    def _configure(self, pod: Netlink, index: int, addresses: list[Interface], is_internal: bool) -> Link:
        # Pods on other hosts may be behind a tunnel, now or later. Larger datagrams would be lost there.
        mtu = self._mtu - firewall.TUNNEL_BYTES
        in_cluster = [cidr for cidr in self._cluster if cidr != self._pool.network]
        destinations: Sequence[IPv4Network | None] = in_cluster if is_internal else [None]
        routes = [] if self._user else [links.add_route(self._pool.gateway.ip, mtu, cidr) for cidr in destinations]
        responses = pod.request(
            links.set_link_up(links.LOOPBACK_INDEX),
            links.without_link_local(index),
            links.set_link_up(index),
            links.add_address(index, addresses[0]),
            *self._ipv6_addresses(index, addresses),
            *routes,
            links.get_link(index),
        )
        return links.parse_link(responses[0])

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
        self._delete_later([device_of(sandbox_id)])
        self._ports.release(sandbox_id, self._tables)
        self._publish_inside()
        self._private.release(sandbox_id, self._tables)
        for pool in self._pools:
            pool.release(sandbox_id)

    def _delete_later(self, devices: list[str]) -> None:
        if not devices:
            return
        self._routes.request(*(links.retire_link(device, self._deleted, GONE) for device in devices))
        if self._deletion is None or self._deletion.running() or self._deletion.done():
            self._deletion = self._deleter.submit(self._delete_group)

    def _delete_group(self) -> None:
        with Netlink() as routes:
            try:
                routes.request(links.delete_group(self._deleted, tolerated=GONE))
            except NetlinkError as err:
                log.warning("cannot delete devices of stopped pods", extra={"cause": str(err)})

    def _reconcile(self, live: set[str]) -> None:
        live_devices = {device_of(sandbox_id) for sandbox_id in live}
        ports = [links.parse_link(response).name for response in self._routes.request(links.dump_ports(self._index))]
        self._delete_later([name for name in ports if name not in live_devices])
        self._ports.reconcile(live, self._tables)
        self._publish_inside()
        self._private.reconcile(live, self._tables)
        for pool in self._pools:
            pool.reconcile(live)

    def _teardown(self) -> None:
        if self._index:  # otherwise the kernel has refused to create the bridge
            self._reconcile(set())
        self._index = 0
        if self._namespace:
            self._namespace.remove(self._routes)
            self._firewall.close(self._namespace.link)
        remove_bridge(self._bridge, self._routes, self._tables)

    def _close(self) -> None:
        for kernel in self._sockets or ():
            kernel.close()
        if self._namespace:
            self._namespace.close()

    @staticmethod
    def _find(kernel: Netlink, device: str) -> Link:
        return links.parse_link(kernel.request(links.get_link(device))[0])


async def repair_forever(bridges: Mapping[str, BridgeNetwork]) -> None:
    """Watch the bridges and undo other programs' changes to them, until canceled.

    ``bridges`` is keyed by nftables table name. The caller may add bridges at any time, and must remove a bridge before
    closing it.
    """

    def current() -> Iterable[BridgeNetwork]:
        return (bridges[table] for table in list(bridges) if table in bridges)

    async def check_filters() -> None:
        known = None
        for bridge in current():
            try:
                known = await bridge.check_filters(known)
            except OSError as err:
                log.warning("cannot check the firewalls", extra={"table": bridge.table, "cause": str(err)})

    async def repair(is_complete: bool) -> None:
        # Only one bridge checks IP forwarding, because the cost of that check grows with the number of bridges.
        keeper = max(current(), key=lambda bridge: bridge.has_ipv6, default=None)
        for bridge in current():
            try:
                if is_complete or bridge is keeper:
                    await bridge.repair(with_forwarding=bridge is keeper)
            except NetworkError as err:
                log.warning("cannot repair the pod network", extra={"cause": str(err)})

    async with TaskGroup() as tasks:
        tasks.create_task(firewall.follow(bridges, check_filters), name="packet filters")
        with forwarding.Monitor() as changes:
            while True:
                due = time.monotonic() + until_tick(CHECK_INTERVAL_S)
                while await changes.wait(due - time.monotonic()):
                    await repair(is_complete=False)
                await repair(is_complete=True)


def device_of(sandbox_id: str) -> str:
    """The name of the node's end of a pod's veth pair (at most 15 characters)."""
    return f"veth{sandbox_id[:11]}"
