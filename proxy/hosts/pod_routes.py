"""The kernel's routes to the pods on other hosts.

A host on the same link is the next hop for its pods. Packets to any other host go through a VXLAN tunnel, whose
addresses are derived from the nodes' pod CIDRs, so that the hosts need not exchange them. All packets from and to a
rootless host use the tunnel as well.

In a cluster that encrypts, all packets go through the tunnel of ``wireguard.py`` instead.
Source: ip-route(8), ip-link(8) vxlan; flannel's page "Backends" for the addresses of the tunnel.
"""

import array
import fcntl
import logging
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

lazy from pyroute2 import IPRoute
lazy from pyroute2.netlink.exceptions import NetlinkError

from knarr.linux.constants import RTPROT_PODS
from knarr.network import tunnels
from knarr.proxy.hosts import routes
from knarr.proxy.hosts.wireguard import Key, Tunnel, mtu_towards, own_address, peers_of

log = logging.getLogger(__name__)

VXLAN_PORT = 8472
NTF_SELF = 2
"""The netlink flag that adds a forwarding entry to the VXLAN device itself, rather than to its bridge."""
SIOCETHTOOL, ETHTOOL_STXCSUM = 0x8946, 0x17
OVERHEAD_BYTES = 50
"""The number of bytes that VXLAN adds to each packet."""


@dataclass(frozen=True)
class Host:
    """A host's IP address, and the pod CIDR of one of its nodes.

    ``wireguard`` is ``PUBLIC_KEY:PORT`` if the host encrypts pod traffic.
    """

    address: str
    pod_cidr: str
    wireguard: str = ""
    is_rootless: bool = False

    @property
    def tunnel_ip(self) -> str:
        """The host's IP address inside the tunnel. It is the pod CIDR's network address, which no pod uses."""
        return own_address(self.pod_cidr)

    @property
    def tunnel_mac(self) -> str:
        """The host's MAC address inside the tunnel, derived from :attr:`tunnel_ip`."""
        return ":".join(["0a", "59", *(f"{int(part):02x}" for part in self.tunnel_ip.split("."))])


class PodRoutes:
    """Manages the kernel routes and the tunnel through which this host reaches pods on other hosts.

    ``cluster`` is an ID from which the tunnel devices are named. If ``key`` is given, WireGuard encrypts the traffic.
    """

    def __init__(self, cluster: str, key: Key | None = None) -> None:
        self._identifier = tunnels.identifier_of(cluster)
        self._device, self._encrypted = tunnels.devices_of(cluster)
        self._secure = Tunnel(self._encrypted, key) if key is not None else None
        self._failures: dict[str, str] = {}  # subject -> cause

    def match(self, here: list[Host], others: list[Host]) -> bool:
        """Update the kernel's routes to the pods on ``others``. Return False if any change failed.

        A pod CIDR that equals a directly connected network is skipped, so that the network keeps its route.
        """
        present = routes.read()
        attached = {route.network for route in present if route.protocol == routes.RTPROT_KERNEL}
        others = [machine for machine in others if machine.pod_cidr not in attached]
        has_tunnel = any(name in (self._device, self._encrypted) for _, name in socket.if_nameindex())
        if not (others or has_tunnel or any(route.protocol == RTPROT_PODS for route in present)):
            return True
        before, self._failures = self._failures, {}
        with IPRoute() as kernel:
            with self._recording_failure("tunnel"):
                self._remove(kernel, self._encrypted if self._secure is None else self._device)
                if self._secure is None:
                    self._add_routes(kernel, here, others)
                else:
                    others = self._add_encrypted_routes(kernel, self._secure, here, others)
            with self._recording_failure("old routes"):
                self._forget(kernel, {machine.pod_cidr for machine in others})
        for subject, cause in self._failures.items() - before.items():
            log.warning("pods on another host cannot be reached", extra={"what": subject, "cause": cause})
        return not self._failures

    @contextmanager
    def _recording_failure(self, subject: str) -> Iterator[None]:
        """Record a kernel error and continue, so that one failed route does not affect the other hosts."""
        try:
            yield
        except (NetlinkError, OSError) as err:
            self._failures[subject] = str(err)

    def _add_routes(self, kernel: IPRoute, here: list[Host], others: list[Host]) -> None:
        """Add a route to each remote pod CIDR, either directly through its host or through the VXLAN tunnel."""
        remote = []
        for machine in others:
            with self._recording_failure(machine.address):
                if any(host.is_rootless for host in (machine, *here)) or self._is_behind_router(
                    kernel, machine.address
                ):
                    remote.append(machine)
                else:
                    kernel.route("replace", dst=machine.pod_cidr, gateway=machine.address, proto=RTPROT_PODS)
        if not remote or not here:
            return self._remove(kernel, self._device)
        tunnel = self._tunnel(kernel, here[0], remote[0])
        if any(host.is_rootless for host in (*here, *remote)):
            _disable_checksum_offload(self._device)
        for machine in remote:
            with self._recording_failure(machine.address):
                self._add_tunnel_route(kernel, tunnel, machine)
        return None

    def _remove(self, kernel: IPRoute, device: str) -> None:
        """Remove a tunnel, if it exists."""
        for index in kernel.link_lookup(ifname=device):
            kernel.link("del", index=index)

    def _add_encrypted_routes(
        self, kernel: IPRoute, tunnel: Tunnel, here: list[Host], others: list[Host]
    ) -> list[Host]:
        """Route the remote pod CIDRs through the WireGuard tunnel. Return the hosts for which a route was added."""
        reached = [machine for machine in others if machine.wireguard] if here else []
        for machine in others:
            if machine not in reached:
                fields = {"machine": machine.address, "remedy": "let it join the cluster again"}
                log.warning("a host does not use encryption: its pods are unreachable", extra=fields)
        own = here[0].tunnel_ip if here else ""
        index = tunnel.match(kernel, own, peers_of([(host.wireguard, host.address, host.pod_cidr) for host in reached]))
        for machine in reached:
            kernel.route("replace", dst=machine.pod_cidr, oif=index, prefsrc=own, proto=RTPROT_PODS)
        return reached

    def _is_behind_router(self, kernel: IPRoute, address: str) -> bool:
        """Whether packets to an address pass a router."""
        route = kernel.route("get", dst=address)[0]
        return route.get_attr("RTA_GATEWAY") is not None

    def _tunnel(self, kernel: IPRoute, own: Host, remote: Host) -> int:
        """Ensure that the VXLAN device exists with the current addresses, and return its interface index."""
        for link in (kernel.get_links(index)[0] for index in kernel.link_lookup(ifname=self._device)):
            local = link.get_nested("IFLA_LINKINFO", "IFLA_INFO_DATA", "IFLA_VXLAN_LOCAL")
            if (local, link.get_attr("IFLA_ADDRESS")) != (own.address, own.tunnel_mac):
                self._remove(kernel, self._device)
        if not kernel.link_lookup(ifname=self._device):
            vxlan = {"vxlan_id": self._identifier, "vxlan_port": VXLAN_PORT, "vxlan_learning": False}
            kernel.link(
                "add", ifname=self._device, kind="vxlan", vxlan_local=own.address, address=own.tunnel_mac, **vxlan
            )
        index: int = kernel.link_lookup(ifname=self._device)[0]
        kernel.addr("replace", index=index, address=own.tunnel_ip, prefixlen=32)
        kernel.link("set", index=index, state="up", mtu=mtu_towards(kernel, remote.address) - OVERHEAD_BYTES)
        return index

    def _add_tunnel_route(self, kernel: IPRoute, tunnel: int, machine: Host) -> None:
        """Route a remote host's pod CIDR through the VXLAN tunnel."""
        kernel.fdb("replace", ifindex=tunnel, lladdr=machine.tunnel_mac, dst=machine.address, flags=NTF_SELF)
        kernel.neigh("replace", ifindex=tunnel, lladdr=machine.tunnel_mac, dst=machine.tunnel_ip, state="permanent")
        onlink = {"gateway": machine.tunnel_ip, "oif": tunnel, "flags": ["onlink"]}
        kernel.route("replace", dst=machine.pod_cidr, proto=RTPROT_PODS, **onlink)

    def _forget(self, kernel: IPRoute, desired: set[str]) -> None:
        """Remove the routes to hosts that no longer exist."""
        for route in kernel.get_routes(family=socket.AF_INET, proto=RTPROT_PODS):
            cidr = f"{route.get_attr('RTA_DST')}/{route['dst_len']}"
            if route["proto"] == RTPROT_PODS and cidr not in desired:
                kernel.route("del", dst=cidr, proto=RTPROT_PODS)


def _disable_checksum_offload(device: str) -> None:
    """Turn off transmit checksum offloading, like ``ethtool -K DEVICE tx off``. Raises OSError.

    The kernel normally leaves checksums to the network card. In a rootless cluster a userspace process forwards the
    packets, so the checksums might never be filled in.
    """
    off = array.array("I", [ETHTOOL_STXCSUM, 0])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        fcntl.ioctl(control, SIOCETHTOOL, struct.pack("16sP16x", device.encode(), off.buffer_info()[0]))
