"""The built-in network: one bridge per node, one veth pair and one address per pod, one nftables table.

Attaching writes the address's record first and then makes kernel objects, so after a crash at any point
:meth:`BridgeNetwork.reconcile` finds everything by record or as a port of the bridge. All kernel work happens in one
thread with long-lived netlink sockets; only it enters other network namespaces, and only to open a socket there.
"""

import asyncio
import errno
import logging
import os
import zlib
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from typing import TypeVar

from cri_runtime.linux import links
from cri_runtime.linux.links import Link
from cri_runtime.network import ruleset
from cri_runtime.network.errors import DeviceConflict, KernelRefused, NetworkError
from cri_runtime.network.hostports import HostPort, HostPorts, plan_host_ports
from cri_runtime.network.ipam import AddressPool
from cri_runtime.network.node import WITNESS, forward_packets, stop_forwarding, table_exists
from cri_runtime.network.types import Attachment, PodIdentity, PortMapping
from knarr.linux import nft
from knarr.linux.firewall import kernel as firewall
from knarr.linux.firewall import packets
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError

log = logging.getLogger(__name__)

INTERFACE = "eth0"
CLUSTER_CIDRS = ("10.244.0.0/16", "10.96.0.0/16", "10.98.0.0/24")
"""The ranges of all nodes' pods, of services and of load balancers. Pods reach them without masquerade."""

LOOK_S = 3.0
"""How often to look at the bridge and the sysctls, seconds. The kernel does not report all their changes."""

GONE = frozenset({errno.ENODEV})
EXISTS = frozenset({errno.EEXIST})

T = TypeVar("T")


class BridgeNetwork:
    """The network of a node whose pods are ports of ``bridge``, with addresses of ``pod_cidr``. See :class:`Network`.

    ``state_dir`` holds the records; ``mtu`` 0 takes the default route's.
    """

    is_blind = True

    def __init__(
        self,
        bridge: str,
        pod_cidr: str,
        state_dir: Path,
        *,
        cluster_cidrs: Sequence[str] = CLUSTER_CIDRS,
        mtu: int = 0,
    ) -> None:
        self._bridge = bridge
        self._mtu = mtu
        self._cluster = [IPv4Network(cidr) for cidr in cluster_cidrs]
        self._pool = AddressPool(state_dir / "addresses", pod_cidr)
        self._ports = HostPorts(state_dir / "hostports", bridge)
        # Deleting a device is slow. So devices of stopped pods move to the device group ``_deleted``, which another
        # thread deletes.
        self._deleted = 0x6B6E0000 | zlib.crc32(bridge.encode()) & 0xFFFF
        self._thread = ThreadPoolExecutor(1, thread_name_prefix=f"network-{bridge}")
        self._deleter = ThreadPoolExecutor(1, thread_name_prefix=f"network-{bridge}-delete")
        self._owed: set[str] | None = None  # the live sandboxes of a reconcile that waits for the setup
        self._deletion: Future[None] | None = None
        self._state = (False, "NetworkPluginNotReady", "the bridge network is not set up yet")
        # Made by the first _setup, used only in the thread:
        self._sockets: tuple[Netlink, Netlink] | None = None
        self._index = 0
        self._owes_forwarding = False

    # --- the contract ------------------------------------------------------------------------------------------------

    async def assign(self, pod_cidr: str) -> None:
        """Do nothing: the settings have the range."""

    async def setup(self) -> None:
        """Make or adopt the bridge, its address and its table; read the records. Raises NetworkError.

        When it fails the node is not ready, and each attach tries again.
        """
        try:
            await self._run(self._setup)
        except NetworkError as err:
            self._state = (False, "NetworkPluginNotReady", str(err))
            raise
        self._state = (True, "", "")
        if self._owed is not None:
            await self.reconcile(self._owed)

    async def attach(
        self, sandbox_id: str, netns: Path, pod: PodIdentity, port_mappings: Iterable[PortMapping] = ()
    ) -> Attachment:
        """Give the namespace ``eth0`` with an address, a default route, its host ports, and loopback. Raises
        NetworkError, having left nothing behind; so does cancellation."""
        if not self._state[0]:
            await self.setup()
        try:
            return await self._run(self._attach, sandbox_id, netns, list(port_mappings))
        except asyncio.CancelledError:
            self._thread.submit(self._undo, sandbox_id)  # runs after the attach, which a cancel cannot stop
            raise

    async def detach(self, sandbox_id: str, netns: Path | None = None) -> None:
        """Cut the pod off and free its address and host ports. Idempotent.

        When this returns nothing reaches the pod; its device is deleted within some 20 ms, :meth:`aclose` waits for it.
        """
        await self._run(self._detach, sandbox_id)

    async def reconcile(self, live: set[str]) -> None:
        """Free the addresses, host ports and devices of sandboxes that are not in ``live``. If the network is not set
        up yet, this happens after the setup."""
        self._owed = None if self._state[0] else live
        if self._owed is None:
            await self._run(self._reconcile, live)

    def ready(self) -> tuple[bool, str, str]:
        """CRI's NetworkReady condition: status, reason, message."""
        return self._state

    async def keep(self) -> None:
        """Repair what other programs do to the packet filter, the bridge and forwarding. Runs until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(firewall.follow([ruleset.table_of(self._bridge)], self._keep), name="packet filters")
            while True:
                await asyncio.sleep(LOOK_S)
                try:
                    await self._run(self._repair)
                except NetworkError as err:
                    log.warning("cannot repair the network of the pods", extra={"cause": str(err)})

    async def _keep(self) -> None:
        if self._state[0]:  # not by _run: follow() logs an OSError, while a NetworkError would end the daemon
            await asyncio.get_running_loop().run_in_executor(self._thread, self._pass_filters)

    async def teardown(self) -> None:
        """Remove the bridge, its table, and what :meth:`setup` changed on the node."""
        await self._run(self._teardown)
        self._state = (False, "NetworkPluginNotReady", "the bridge network was torn down")

    async def aclose(self) -> None:
        """Wait for deletions and close the sockets; pods keep their network. May be repeated."""
        await asyncio.to_thread(self._deleter.shutdown)
        await asyncio.to_thread(self._thread.shutdown)
        self._close()

    # --- in the thread -----------------------------------------------------------------------------------------------

    async def _run(self, work: Callable[..., T], *args: object) -> T:
        try:
            return await asyncio.get_running_loop().run_in_executor(self._thread, work, *args)
        except NetlinkError as err:
            raise KernelRefused(f"bridge {self._bridge}: cannot {err.filename}: {err.strerror}") from err
        except OSError as err:
            raise KernelRefused(f"bridge {self._bridge}: {err}") from err

    def _setup(self) -> None:
        if self._sockets is None:
            self._sockets = Netlink(), Netlink(NETLINK_NETFILTER)
            self._firewall = firewall.Firewall(f"pods of {self._bridge}", self._tables)
        self._pool.load()
        self._ports.load()
        self._mtu = self._mtu or firewall.uplink_mtu()
        self._adopt_bridge()
        self._write_table()
        self._owes_forwarding = table_exists(self._tables, WITNESS)
        self._pass_filters()
        self._routes.request(links.delete_group(self._deleted, tolerated=GONE))

    def _repair(self) -> None:
        """Restore the bridge with its ports, address and route, and forwarding."""
        if not (self._state[0] and self._index):
            return
        self._adopt_bridge()
        if forward_packets(self._bridge, self._tables):
            self._owes_forwarding = True
            log.warning("another program turned net.ipv4.ip_forward off: it is on again, since pods need it")

    def _write_table(self) -> None:
        entries = self._ports.load()
        forward_packets(self._bridge, self._tables)
        self._tables.request(*ruleset.replace_table(self._bridge, self._pool.network, self._cluster, entries))

    def _pass_filters(self) -> None:
        """Make the node's other packet filters let pods through. It costs some 100 µs when nothing is missing."""
        if not table_exists(self._tables, ruleset.table_of(self._bridge)):
            # Somebody flushed the ruleset, as nftables.service does on each reload. WITNESS is gone as well.
            if self._owes_forwarding:
                self._tables.request(*nft.transaction([nft.add_table(WITNESS)]))
            self._write_table()
        self._firewall.open(packets.of_pods(self._bridge, str(self._pool.network[2]), firewall.uplink()))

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
            raise DeviceConflict(f"device {self._bridge} is no bridge: remove it or choose another name for the bridge")
        self._routes.request(
            links.set_link_up(link.index),
            links.add_address(link.index, gateway, EXISTS),
            links.add_network_route(link.index, gateway, EXISTS),
        )
        if link.index != self._index:  # the bridge may be new, and the pods older
            for sandbox_id in self._pool.owners().values():
                with suppress(NetlinkError):  # the pod is gone
                    self._routes.request(links.set_master(device_of(sandbox_id), link.index))
                    if sandbox_id in self._ports.owners():
                        self._routes.request(links.set_hairpin(device_of(sandbox_id)))
        self._index = link.index

    def _attach(self, sandbox_id: str, netns: Path, mappings: list[PortMapping]) -> Attachment:
        try:
            address = self._pool.allocate(sandbox_id)
            self._connect(sandbox_id, netns, address)
            self._open_ports(sandbox_id, plan_host_ports(mappings, address.ip))
        except (OSError, NetworkError):
            self._undo(sandbox_id)
            raise
        return Attachment([str(address.ip)], INTERFACE, mac_of(address).hex(":"))

    def _connect(self, sandbox_id: str, netns: Path, address: IPv4Interface) -> None:
        descriptor = os.open(netns, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._plug(device_of(sandbox_id), descriptor, mac_of(address))
            with links.inside(descriptor) as pod:
                self._configure(pod, address)
        finally:
            os.close(descriptor)

    def _plug(self, device: str, netns: int, mac: bytes) -> None:
        plug = (
            links.add_veth(device, self._index, self._mtu, INTERFACE, mac, netns),
            links.without_link_local(device),
            links.set_link_up(device),
        )
        try:
            self._routes.request(*plug)
        except NetlinkError as err:
            if err.errno != errno.EEXIST:
                raise
            # An earlier attempt to attach this sandbox was cut short by a crash: replace its device.
            self._routes.request(links.delete_link(device, GONE))
            self._routes.request(*plug)

    def _configure(self, pod: Netlink, address: IPv4Interface) -> None:
        index = self._find(pod, INTERFACE).index
        pod.request(
            links.set_link_up(links.LOOPBACK_INDEX),
            links.without_link_local(INTERFACE),
            links.set_link_up(index),
            links.add_address(index, address),
            # Pods on other machines may be behind a tunnel, now or later. Larger datagrams would be lost there.
            links.add_route(self._pool.gateway.ip, self._mtu - firewall.TUNNEL_BYTES),
        )

    def _open_ports(self, sandbox_id: str, ports: list[HostPort]) -> None:
        if ports:
            # With br_netfilter the bridge itself translates addresses. When a pod connects to its own host port, the
            # bridge has to send the packets back to where they came from.
            self._routes.request(links.set_hairpin(device_of(sandbox_id)))
            self._ports.claim(sandbox_id, ports, self._tables)

    def _undo(self, sandbox_id: str) -> None:
        """Detach what was attached so far. What fails here is left to :meth:`reconcile`."""
        try:
            self._detach(sandbox_id)
        except (OSError, NetworkError) as err:
            log.warning("cannot undo an attach", extra={"sandbox": sandbox_id, "cause": str(err)})

    def _detach(self, sandbox_id: str) -> None:
        self._delete_later([device_of(sandbox_id)])
        self._ports.release(sandbox_id, self._tables)
        self._pool.release(sandbox_id)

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
        wanted = {device_of(sandbox_id) for sandbox_id in live}
        ports = [links.parse_link(answer).name for answer in self._routes.request(links.dump_ports(self._index))]
        self._delete_later([name for name in ports if name not in wanted])
        self._ports.reconcile(live, self._tables)
        self._pool.reconcile(live)

    def _teardown(self) -> None:
        missing = frozenset({errno.ENOENT})
        self._reconcile(set())
        self._index = 0
        self._routes.request(links.delete_link(self._bridge, GONE))
        try:
            self._tables.request(*nft.transaction([nft.delete_table(ruleset.table_of(self._bridge), missing)]))
        finally:
            self._firewall.close(self._bridge)
            stop_forwarding(self._tables)

    def _close(self) -> None:
        for kernel in self._sockets or ():
            kernel.close()

    @staticmethod
    def _find(kernel: Netlink, device: str) -> Link:
        return links.parse_link(kernel.request(links.get_link(device))[0])


def device_of(sandbox_id: str) -> str:
    """The name of the node's end of a pod's veth pair (at most 15 characters)."""
    return f"veth{sandbox_id[:11]}"


def mac_of(address: IPv4Interface | IPv4Address) -> bytes:
    """A locally administered MAC made of the address. So the entry in a neighbour's cache stays right when another pod
    gets the address."""
    return b"\x0a\x58" + address.packed
