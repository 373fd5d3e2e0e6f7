"""Delivers a pod's traffic to sockets on its loopback addresses, in the kernel. In nft syntax::

    table inet knarr_intercept {                          # the kernel removes it when this process exits
        chain guard { type filter hook prerouting priority raw
            iifname != lo ip daddr 127.0.0.0/8 drop       # and the same for saddr
        }
        chain prerouting, output { type nat priority dstnat
            fib daddr type local tcp dport 8000 dnat ip to 127.0.0.1:8000 }
    }

That needs the sysctl route_localnet, which alone would let the pod's neighbors reach all of its loopback ports. So it
is set only after the guard exists. The pod's supervisor restores it (``cri_runtime/shim/lease.py``).
"""

from collections.abc import Collection
from pathlib import Path
from socket import IPPROTO_UDP

from knarr.linux import conntrack, nft
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, Request
from knarr.network.forwarded_ports import Port

TABLE = "knarr_intercept"
RAW = -300
DSTNAT = -100
ROUTE_LOCALNET = Path("/proc/sys/net/ipv4/conf/all/route_localnet")


class Redirects:
    """The nftables rules that redirect a pod's traffic to localhost. Use it only in the pod's network namespace."""

    def __init__(self) -> None:
        self._kernel = Netlink(NETLINK_NETFILTER)
        self._ports: set[Port] = set()

    def update(self, ports: set[Port]) -> None:
        """Replace the set of redirected IPv4 ports. Requires Linux 5.12 or later. Raises OSError."""
        if ports == self._ports:
            return
        self._kernel.request(*table(ports))
        ROUTE_LOCALNET.write_text("1")
        # A client that began to send earlier would keep its untranslated flow.
        changed = {port.number for port in ports ^ self._ports if port.protocol == IPPROTO_UDP}
        conntrack.forget_ports(self._kernel, changed)
        self._ports = ports


def table(ports: Collection[Port]) -> list[Request]:
    """Return the nftables transaction that redirects ``ports`` to localhost, replacing any earlier rules."""
    create = nft.add_table(TABLE, is_temporary=True)
    requests = [create, nft.delete_table(TABLE), create]
    requests.append(nft.add_base_chain(TABLE, "guard", "filter", nft.PRE_ROUTING, RAW))
    is_external = [*nft.match_ipv4(), *nft.match_device("in", "lo", equal=False)]
    for end in ("source", "destination"):
        is_loopback = nft.match_network(end, nft.ipv4("127.0.0.0"), nft.ipv4("255.0.0.0"))
        requests.append(nft.add_rule(TABLE, "guard", *is_external, *is_loopback, nft.verdict(nft.DROP)))
    for chain, hook in (("prerouting", nft.PRE_ROUTING), ("output", nft.OUTPUT)):
        requests.append(nft.add_base_chain(TABLE, chain, "nat", hook, DSTNAT))
        requests += [nft.add_rule(TABLE, chain, *_redirect(port)) for port in sorted(ports)]
    return nft.transaction(requests)


def _redirect(port: Port) -> list[bytes]:
    is_local = [*nft.match_ipv4(), *nft.match_local_destination()]
    is_port = [*nft.match_protocol(port.protocol), *nft.match_ports(port.number, port.number)]
    target = [nft.load(nft.ipv4(port.address), nft.R0), nft.load(nft.port(port.number), nft.R1)]
    return [*is_local, *is_port, *target, nft.dnat(nft.R0, nft.R1)]
