"""Sample packets for testing whether firewall rules block cluster traffic. This module is pure (it does no I/O)."""

import struct
from dataclasses import dataclass, replace
from ipaddress import ip_address

from knarr.linux import nft
from knarr.linux.firewall.marks import MARK

ESTABLISHED, NEW = 1 << 1, 1 << 3
"""The kernel's bit values for conntrack states."""
NODE_PORT = 30000
EXTERNAL, EXTERNAL_IPV6 = "192.0.2.1", "2001:db8::1"
"""Example addresses for hosts outside the node. They are reserved for documentation, so no real host uses them."""


@dataclass(frozen=True)
class Packet:
    """A sample packet at a netfilter hook. ``consequence`` tells the user what breaks if the packet is dropped."""

    consequence: str
    hook: int
    incoming: str = ""
    outgoing: str = ""
    source: str = EXTERNAL
    destination: str = EXTERNAL
    port: int = 80
    state: int = NEW
    is_translated: bool = False
    """Whether its destination address was translated, as for a published port."""
    mark: int = MARK

    @property
    def bridge(self) -> str:
        """The bridge of the pod that sends or receives the packet."""
        return self.outgoing if self.source == EXTERNAL else self.incoming

    @property
    def family(self) -> int:
        """NFPROTO_IPV4 or NFPROTO_IPV6."""
        return nft.NFPROTO_IPV6 if ":" in self.destination else nft.NFPROTO_IPV4

    @property
    def network_header(self) -> bytes:
        """The IP header."""
        if self.family == nft.NFPROTO_IPV6:
            source = self.source if ":" in self.source else EXTERNAL_IPV6
            addresses = ip_address(source).packed + ip_address(self.destination).packed
            return struct.pack("!IHBB", 6 << 28, 20, 6, 64) + addresses
        addresses = ip_address(self.source).packed + ip_address(self.destination).packed
        return struct.pack("!BBHHHBBH", 0x45, 0, 40, 0, 0, 64, 6, 0) + addresses

    @property
    def transport_header(self) -> bytes:
        """The TCP header, with the SYN flag."""
        return struct.pack("!HHIIBBHHH", 50000, self.port, 0, 0, 0x50, 2, 65535, 0, 0)


def pod_packets(bridge: str, pod: str, uplink: str) -> tuple[Packet, ...]:
    """Return sample packets for the traffic that pods on ``bridge`` need.

    ``pod`` is the address of any such pod, and ``uplink`` is the node's external network device.
    """
    pod_to_pod = Packet("pods cannot reach each other", nft.FORWARD, bridge, bridge, pod, pod)
    external = EXTERNAL_IPV6 if ":" in pod else EXTERNAL
    return (
        replace(pod_to_pod, consequence="pods cannot reach external hosts", outgoing=uplink, destination=external),
        pod_to_pod,
        Packet("published ports are unreachable", nft.FORWARD, uplink, bridge, destination=pod, is_translated=True),
        Packet("the node cannot reach its pods", nft.OUTPUT, "", bridge, destination=pod),
        Packet("pods cannot reply to the node", nft.INPUT, bridge, source=pod, destination=external, state=ESTABLISHED),
    )


def service_packets(bridge: str, pod: str, service: str, uplink: str) -> tuple[Packet, ...]:
    """Return sample packets for traffic to a Service address and to a node port."""
    from_pod = Packet("pods cannot reach services and the cluster DNS", nft.INPUT, bridge, "", pod, service)
    # The proxy redirects an IPv4 Service port to a port of its own, and firewalld accepts such connections.
    from_pod = replace(from_pod, is_translated=from_pod.family == nft.NFPROTO_IPV4)
    consequence = "node ports are unreachable from other hosts"
    return from_pod, Packet(consequence, nft.INPUT, uplink, destination=service, port=NODE_PORT)
