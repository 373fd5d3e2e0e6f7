"""The encrypted tunnel between machines: one WireGuard device, with every other machine of the cluster as a peer.

Each machine makes its own key. The public one stands in its Node objects, which only the machine itself may write.
Source: wg(8); the whitepaper's chapters on allowed addresses and roaming.
"""

import logging
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

log = logging.getLogger(__name__)

OVERHEAD_BYTES = {socket.AF_INET: 60, socket.AF_INET6: 80}
"""The tunnel adds so many bytes to each packet, by the version of IP between the machines."""


@dataclass(frozen=True)
class Key:
    """This machine's private key, in a file with wg(8)'s notation, and the port at which it is reached."""

    file: Path
    port: int


@dataclass(frozen=True)
class Peer:
    """Another machine: its public key, where it is reached, and the ranges of its pods."""

    key: str
    address: str
    port: int
    pod_cidrs: tuple[str, ...]


def peers_of(machines: Sequence[tuple[str, str, str]]) -> list[Peer]:
    """The machines behind (public key and port, address, range of pods) of each node. Pure.

    A node without a key is left out: its packets would not be encrypted.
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
    """Our end of the tunnel. Those that a killed predecessor made are adopted."""

    def __init__(self, device: str, key: Key) -> None:
        self._device, self._key = device, key
        self._peers: dict[str, Peer] | None = None

    def match(self, kernel: Any, own: str, peers: Sequence[Peer]) -> int:
        """Make the device and its peers match; ``own`` is our address in the tunnel. Return the device's index, 0 for
        none. Raises NetlinkError, OSError."""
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

    def _match_peers(self, wanted: dict[str, Peer]) -> None:
        from pyroute2 import WireGuard

        with WireGuard() as wireguard:
            if not self._peers:
                key = self._key.file.read_text().strip()
                wireguard.set(self._device, private_key=key, listen_port=self._key.port)
            known = self._peers if self._peers is not None else dict.fromkeys(_keys(wireguard.info(self._device)))
            for key in known.keys() - wanted.keys():
                wireguard.set(self._device, peer={"public_key": key, "remove": True})
            for key, peer in wanted.items():
                if known.get(key) != peer:
                    where = {"endpoint_addr": peer.address, "endpoint_port": peer.port}
                    allowed = {"allowed_ips": list(peer.pod_cidrs), "replace_allowed_ips": True}
                    wireguard.set(self._device, peer={"public_key": key, **where, **allowed})
        self._peers = wanted


def _keys(answers: Any) -> list[str]:
    """The public keys of the peers that the device has."""
    keys = []
    for answer in answers:
        for peer in answer.get_attr("WGDEVICE_A_PEERS") or ():
            keys.append(peer.get_attr("WGPEER_A_PUBLIC_KEY").decode())
    return keys


def mtu_towards(kernel: Any, address: str) -> int:
    """The MTU of the device through which packets to an address leave."""
    route = kernel.route("get", dst=address)[0]
    size: int = kernel.get_links(route.get_attr("RTA_OIF"))[0].get_attr("IFLA_MTU")
    return size


def own_address(pod_cidr: str) -> str:
    """The address of a machine in the tunnel: the first of the range of its pods, which no pod has. So answers to it
    come back through the tunnel."""
    return str(IPv4Network(pod_cidr).network_address)
