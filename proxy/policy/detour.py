"""The nftables table that lets network policies see the traffic within a bridge if br_netfilter is missing.

A bridge passes frames between its ports without showing them to the packet filter, and only root can load the module
that changes this. The table therefore readdresses the frames between pods to the bridge itself. The node then routes
them back to the same bridge, which takes them through the rules in ``ruleset.py``. In nft syntax::

    table bridge knarr_detour_10_96_0_0 {
        chain prerouting { type filter hook prerouting priority 0
            iifname PORT accept                                  # for each port of another bridge
            ip daddr PODS meta pkttype set host ether daddr set BRIDGE }
        chain forward { type filter hook forward priority 0      # what is left: broadcasts and multicasts
            iifname PORT accept
            ip saddr vmap @senders }
        chain output { type filter hook output priority 0
            ip daddr PODS icmp type redirect drop }              # the node would recommend the direct way
    }

Not every kernel can match the name of a bridge. The table lists the ports of the other bridges instead of those of
the pods, so that it covers a new pod at once. This module is pure (it does no I/O).
"""

from knarr.control.api.networking.isolation import Isolation
from knarr.linux import nft
from knarr.linux.bridges import Layout
from knarr.linux.netlink import Request
from knarr.proxy.policy.ruleset import ACCEPT, DROP, check_senders
from knarr.proxy.policy.table import Table


def replace_table(name: str, layout: Layout, isolation: Isolation) -> list[Request]:
    """Return the transaction that creates or replaces the table."""
    table = Table(name, nft.NFPROTO_BRIDGE)
    skipped = [[*nft.match_device("in", port), ACCEPT] for port in layout.other_ports]
    detours = []
    redirects = []
    for network, mac in layout.subnets.items():
        to_pod = [*nft.match_ipv4_frame(), *nft.match_addresses("destination", int(network[1]), int(network[-2]))]
        detours.append([*to_pod, *nft.deliver_to_bridge(mac)])
        redirects.append([*to_pod, *nft.match_icmp_redirect(), DROP])
    senders = [*nft.match_ipv4_frame(), *check_senders(table, isolation)]
    table.base_chain("prerouting", nft.PRE_ROUTING, [*skipped, *detours])
    table.base_chain("forward", nft.FORWARD, [*skipped, senders])
    table.base_chain("output", nft.OUTPUT, redirects)
    return table.replacement()
