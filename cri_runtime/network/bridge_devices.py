"""Creates and deletes the kernel's devices of a bridge network: the bridge itself, and a veth pair for each pod."""

import errno
import logging
import os
import zlib
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Interface
from pathlib import Path

from knarr.cri_runtime.linux import links
from knarr.cri_runtime.linux.links import Interface, Link, mac_of
from knarr.cri_runtime.network.errors import DeviceConflict
from knarr.cri_runtime.network.ipam import AddressPool
from knarr.cri_runtime.network.types import UserNetwork
from knarr.linux.firewall import kernel as firewall
from knarr.linux.netlink import Netlink, NetlinkError, Request

log = logging.getLogger(__name__)

GONE = frozenset({errno.ENODEV})
EXISTS = frozenset({errno.EEXIST})


class BridgeDevices:
    """The devices of one bridge. Use it only in the bridge's thread, whose netlink socket ``routes`` returns."""

    def __init__(
        self,
        bridge: str,
        routes: Callable[[], Netlink],
        pools: Sequence[AddressPool],
        cluster: Sequence[IPv4Network],
        mtu: int,
        user: UserNetwork | None,
    ) -> None:
        self._bridge = bridge
        self._routes = routes
        self._pools = pools
        self._pool = pools[0]  # that of IPv4
        self._cluster = cluster
        self._user = user
        self.mtu = mtu
        self.index = 0
        """The bridge's interface index, or 0 if the bridge is not set up."""
        # Deleting a device is slow. So devices of stopped pods move to the device group ``_deleted``, which another
        # thread deletes.
        self._deleted = 0x6B6E0000 | zlib.crc32(bridge.encode()) & 0xFFFF
        self.deleter = ThreadPoolExecutor(1, thread_name_prefix=f"network-{bridge}-delete")
        self._deletion: Future[None] | None = None

    def adopt_bridge(self, has_host_ports: Callable[[str], object]) -> None:
        """Create the bridge or reuse it, and connect the existing pods to it. Raises DeviceConflict."""
        gateway = self._pool.gateway
        try:
            self._routes().request(links.add_bridge(self._bridge, self.mtu, mac_of(gateway)))
        except NetlinkError as err:
            if err.errno != errno.EEXIST:
                raise
        link = links.parse_link(self._routes().request(links.get_link(self._bridge))[0])
        if link.kind != "bridge":
            raise DeviceConflict(f"device {self._bridge} is not a bridge: remove it or choose another bridge name")
        self._routes().request(
            links.set_link_up(link.index),
            links.add_address(link.index, gateway, EXISTS),
            links.add_network_route(link.index, gateway, EXISTS),
            *self._ipv6_addresses(link.index, [pool.gateway for pool in self._pools]),
        )
        if link.index != self.index:  # the bridge may be new, and the pods older
            for sandbox_id in self._pool.owners().values():
                with suppress(NetlinkError):  # the pod is gone
                    self._routes().request(links.set_master(device_of(sandbox_id), link.index))
                    self._routes().request(*self._port_flags(device_of(sandbox_id)))
                    if has_host_ports(sandbox_id):
                        self._routes().request(links.set_hairpin(device_of(sandbox_id)))
        self.index = link.index

    def connect(self, owner: str, netns: Path, addresses: list[Interface], interface: str, is_internal: bool) -> Link:
        """Create and configure a veth pair between the bridge and ``netns``, and return the end inside ``netns``."""
        descriptor = os.open(netns, os.O_RDONLY | os.O_CLOEXEC)
        try:
            index = self._create_veth(device_of(owner), descriptor, interface, mac_of(addresses[0]))
            with links.netlink_in(descriptor) as pod:
                link = self._configure(pod, index, addresses, is_internal)
            # The kernel lets a port and its bridge forward only some time after their carrier appears, and the first
            # packets would be lost. Since Linux 6.8, a query makes it do so at once.
            self._routes().request(links.get_link(device_of(owner)), links.get_link(self.index))
            return link
        finally:
            os.close(descriptor)

    def _create_veth(self, device: str, netns: int, interface: str, mac: bytes) -> int:
        """Create the veth pair, and return the index of the pod's end."""
        requests = (
            links.add_veth(device, self.index, self.mtu, interface, mac, netns),
            links.without_link_local(device),
            *self._port_flags(device),
            links.get_link(device),
        )
        try:
            responses = self._routes().request(*requests)
        except NetlinkError as err:
            if err.errno != errno.EEXIST:
                raise
            # A crash interrupted an earlier attempt to attach this sandbox: replace its device.
            self._routes().request(links.delete_link(device, GONE))
            responses = self._routes().request(*requests)
        return links.parse_link(responses[0]).peer

    def _configure(self, pod: Netlink, index: int, addresses: list[Interface], is_internal: bool) -> Link:
        # Pods on other hosts may be behind a tunnel, now or later. Larger datagrams would be lost there.
        mtu = self.mtu - firewall.TUNNEL_BYTES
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

    def delete_later(self, devices: list[str]) -> None:
        """Disconnect devices at once, and delete them in another thread."""
        if not devices:
            return
        self._routes().request(*(links.retire_link(device, self._deleted, GONE) for device in devices))
        if self._deletion is None or self._deletion.running() or self._deletion.done():
            self._deletion = self.deleter.submit(self._delete_group)

    def _delete_group(self) -> None:
        with Netlink() as routes:
            try:
                routes.request(links.delete_group(self._deleted, tolerated=GONE))
            except NetlinkError as err:
                log.warning("cannot delete devices of stopped pods", extra={"cause": str(err)})

    def _ipv6_addresses(self, index: int, addresses: list[Interface]) -> list[Request]:
        """Return the netlink requests that add a device's IPv6 address, if the network uses IPv6.

        A link-local address is added too, because neighbor discovery needs it.
        """
        if len(self._pools) == 1:
            return []
        link_local = IPv6Interface((0xFE80 << 112 | int(addresses[0]), 64))
        return [links.add_address(index, address, EXISTS) for address in (addresses[1], link_local)]

    def _port_flags(self, device: str) -> list[Request]:
        isolated = [links.set_isolated(device)] if self._user and not self._user.has_icc else []
        return [*isolated, links.set_link_up(device)]

    def finish_deletions(self) -> None:
        """Delete the devices that an earlier process has only disconnected."""
        self._routes().request(links.delete_group(self._deleted, tolerated=GONE))


def device_of(sandbox_id: str) -> str:
    """The name of the node's end of a pod's veth pair (at most 15 characters)."""
    return f"veth{sandbox_id[:11]}"
