"""The encrypted tunnel between hosts: one WireGuard device, with every other host of the cluster as a peer.

Each host generates its own key. The public key is stored in its Node objects, which only the host itself may write.
Source: wg(8); the whitepaper's chapters on allowed addresses and roaming.
"""

import logging
import socket
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path
from typing import TYPE_CHECKING, Any

lazy from pyroute2 import WireGuard

if TYPE_CHECKING:
    from pyroute2 import IPRoute

log = logging.getLogger(__name__)

OVERHEAD_BYTES = {socket.AF_INET: 60, socket.AF_INET6: 80}
"""The number of bytes that WireGuard adds to each packet, keyed by the address family of the hosts."""


@dataclass(frozen=True)
class Key:
    """The file that contains this host's WireGuard private key, and the UDP port that WireGuard listens on."""

    file: Path
    port: int


@dataclass(frozen=True)
class Peer:
    """A WireGuard peer's public key, endpoint and pod CIDRs."""

    key: str
    address: str
    port: int
    pod_cidrs: tuple[str, ...]


def peers_of(machines: Sequence[tuple[str, str, str]]) -> list[Peer]:
    """Build one WireGuard peer per host from each node's (``KEY:PORT``, host address, pod CIDR).

    Nodes without a key are omitted, because their traffic cannot be encrypted.
    """
    by_machine: dict[tuple[str, str], list[str]] = {}
    for wireguard, address, pod_cidr in machines:
        if wireguard:
            by_machine.setdefault((wireguard, address), []).append(pod_cidr)
    return [
        Peer(wireguard.partition(":")[0], address, int(wireguard.partition(":")[2]), tuple(sorted(pod_cidrs)))
        for (wireguard, address), pod_cidrs in sorted(by_machine.items())
        if wireguard.partition(":")[2].isdecimal()
    ]


class Tunnel:
    """This host's WireGuard device. If an earlier proxy process left the device behind, it is reused."""

    def __init__(self, device: str, key: Key) -> None:
        self._device = device
        self._key = key
        self._peers: dict[str, Peer] | None = None

    def match(self, kernel: IPRoute, own: str, peers: Sequence[Peer]) -> int:
        """Configure the WireGuard device with the IP address ``own`` and these peers, and return its index.

        If there are no peers or no address, delete the device and return 0. Raises NetlinkError or OSError.
        """
        links = kernel.link_lookup(ifname=self._device)
        if not peers or not own:
            for old in links:
                kernel.link("del", index=old)
            self._peers = None
            return 0
        if not links:
            self._peers = {}
            overhead = OVERHEAD_BYTES[socket.AF_INET6 if ":" in peers[0].address else socket.AF_INET]
            mtu = mtu_towards(kernel, peers[0].address) - overhead
            kernel.link("add", ifname=self._device, kind="wireguard", mtu=mtu)
            links = kernel.link_lookup(ifname=self._device)
        index: int = links[0]
        self._match_peers({peer.key: peer for peer in peers})
        kernel.addr("replace", index=index, address=own, prefixlen=32)
        kernel.link("set", index=index, state="up")
        return index

    def _match_peers(self, desired: dict[str, Peer]) -> None:
        with WireGuard() as wireguard:
            if not self._peers:
                key = self._key.file.read_text().strip()
                wireguard.set(self._device, private_key=key, listen_port=self._key.port)
            known = self._peers if self._peers is not None else dict.fromkeys(_keys(wireguard.info(self._device)))
            for key in known.keys() - desired.keys():
                wireguard.set(self._device, peer={"public_key": key, "remove": True})
            for key, peer in desired.items():
                if known.get(key) != peer:
                    endpoint = {"endpoint_addr": peer.address, "endpoint_port": peer.port}
                    allowed = {"allowed_ips": list(peer.pod_cidrs), "replace_allowed_ips": True}
                    wireguard.set(self._device, peer={"public_key": key, **endpoint, **allowed})
        self._peers = desired


def _keys(responses: Iterable[Any]) -> list[str]:
    """Extract the peers' public keys from the kernel's description of a WireGuard device."""
    keys = []
    for response in responses:
        for peer in response.get_attr("WGDEVICE_A_PEERS") or ():
            keys.append(peer.get_attr("WGPEER_A_PUBLIC_KEY").decode())
    return keys


def mtu_towards(kernel: IPRoute, address: str) -> int:
    """The MTU of the device through which packets to an address leave."""
    route = kernel.route("get", dst=address)[0]
    size: int = kernel.get_links(route.get_attr("RTA_OIF"))[0].get_attr("IFLA_MTU")
    return size


def own_address(pod_cidr: str) -> str:
    """Return a host's IP address inside the tunnel, which is the network address of its pod CIDR.

    No pod uses that address, and replies to it are routed back through the tunnel.
    """
    return str(IPv4Network(pod_cidr).network_address)
