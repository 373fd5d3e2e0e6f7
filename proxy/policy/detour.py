"""Lets network policies see the traffic within a bridge if br_netfilter is missing.

Without the kernel module br_netfilter, which only root can load, traffic between the ports of a bridge bypasses the IP
packet filter. As a workaround, the node answers the pods' ARP requests for each other with its own MAC address. The
pods then send their packets to the node, which routes them back to the same bridge. Routed packets do pass through the
rules in ``ruleset.py``. An nftables table blocks the direct path between the pods::

    table bridge knarr_detour_10_96_0_0 {
        chain forward { type filter hook forward priority 0
            iifname PORT accept                                  # for each port of another bridge
            arp daddr ip PODS drop
            ip daddr PODS drop
            ip saddr vmap @senders }                             # what is left: broadcasts and multicasts
        chain output { type filter hook output priority 0
            ip daddr PODS icmp type redirect drop }              # a redirect would point to the direct path
    }

It would be simpler to rewrite each frame's destination MAC address, but recent kernels do not let rules in a user
namespace modify packets.

The table must not affect other bridges, but some kernels cannot match a bridge by name. The first rule therefore
accepts frames from the ports of the other bridges. Listing the pods' ports instead would require an update whenever a
pod starts.
"""

from contextlib import suppress
from ipaddress import IPv4Network

from knarr.control.api.networking.isolation import Isolation
from knarr.linux import bridges, nft
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.proxy.hosts import arp
from knarr.proxy.policy.ruleset import ACCEPT, DROP, check_senders
from knarr.proxy.policy.table import Table


def describe_table(table: Table, layout: bridges.Layout, isolation: Isolation) -> None:
    """Declare the content of the nftables table which blocks direct traffic between pods."""
    forward = [[*nft.match_device("in", port), ACCEPT] for port in layout.other_ports]
    output = []
    for network in layout.subnets:
        to_pod = [*nft.match_ipv4_frame(), *nft.match_addresses("destination", int(network[1]), int(network[-2]))]
        forward.append([*nft.match_arp_target(int(network[0]), int(network[-1])), DROP])
        forward.append([*to_pod, DROP])
        output.append([*to_pod, *nft.match_icmp_redirect(), DROP])
    forward.append([*nft.match_ipv4_frame(), *check_senders(table, isolation)])
    table.base_chain("forward", nft.FORWARD, forward)
    table.base_chain("output", nft.OUTPUT, output)


class Detour:
    """Routes the traffic between pods on the same bridge through the node. ``table`` is the nftables table's name."""

    def __init__(self, table: str) -> None:
        self.table = table
        self._rules = Table(table, nft.NFPROTO_BRIDGE)
        self._subnets: dict[IPv4Network, str] = {}

    def keep(self, pods: list[IPv4Network], isolation: Isolation) -> None:
        """Set up or repair the routing through the node, for the bridges of the subnets ``pods``. Raises OSError."""
        layout = bridges.layout_of(pods)
        for bridge in layout.subnets.values():
            bridges.set_proxy_arp(bridge, True)
        with Netlink(NETLINK_NETFILTER) as kernel:
            if not kernel.request(nft.in_family(nft.NFPROTO_BRIDGE, nft.get_table(self.table))):
                self._rules.forget()  # another program may have flushed the ruleset
                self._subnets = {}
            self._rules.write(kernel, lambda table: describe_table(table, layout, isolation))
        for network, bridge in layout.subnets.items() - self._subnets.items():
            # Running pods have cached each other's MAC addresses, so overwrite their ARP entries.
            arp.claim(bridge, map(str, network.hosts()))
        self._subnets = layout.subnets

    def release(self) -> None:
        """Stop answering ARP requests on behalf of pods. Call this after the nftables table has been removed."""
        for bridge in self._subnets.values():
            with suppress(OSError):  # the bridge may be gone
                bridges.set_proxy_arp(bridge, False)
        self._subnets = {}
