"""Delays new connections to services while the proxy restarts, instead of refusing them.

A temporary nftables table drops their first packets, which clients retransmit after a second. The kernel removes the
table when this process exits, for any reason.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from ipaddress import IPv4Address, IPv4Network

from knarr.ctl.local.state.settings import Settings
from knarr.linux import conntrack, nft
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, Request

NODE_PORTS = (30000, 32767)
ACCEPT = nft.verdict(nft.ACCEPT)
DROP = nft.verdict(nft.DROP)


@contextmanager
def hold_connections(settings: Settings) -> Iterator[None]:
    """Delay new connections to Services until the block ends. This has no effect on older kernels."""
    with Netlink(NETLINK_NETFILTER) as kernel:
        with suppress(OSError):  # the kernel does not support temporary tables, or we may not filter packets
            kernel.request(*table(settings))
        yield
        with suppress(OSError):
            _forget_held_connections(kernel, settings)


def _forget_held_connections(kernel: Netlink, settings: Settings) -> None:
    """Delete the conntrack entries of the delayed connections, so that they reach the new proxy.

    The kernel applies NAT rules only to a connection's first packet, so each retransmission must look like a new
    connection.
    """
    networks = _service_networks(settings)
    held = [
        entry
        for entry in conntrack.connections(kernel, conntrack.TCP)
        if not entry.is_open and (entry.server, entry.port) == (entry.original_address, entry.original_port)
        if any(IPv4Address(entry.server) in network for network in networks)
    ]
    conntrack.forget(kernel, held)


def _service_networks(settings: Settings) -> list[IPv4Network]:
    return [IPv4Network(cidr) for cidr in (settings.service_cidr, settings.load_balancer_cidr, settings.lan) if cidr]


def table(settings: Settings) -> list[Request]:
    """Return the nftables transaction that drops new connections to Services and node ports."""
    name = f"{settings.bridge}_hold"
    chain = "new"
    drops = [_match_destination(network) for network in _service_networks(settings)]
    drops.append([*nft.match_local_destination(), *nft.match_ports(*NODE_PORTS)])
    return nft.transaction(
        [
            nft.add_table(name, is_temporary=True),
            nft.add_base_chain(name, chain, "filter", nft.PRE_ROUTING, 0),
            nft.add_rule(name, chain, *nft.match_established(), ACCEPT),
            *(nft.add_rule(name, chain, *matches, DROP) for matches in drops),
        ]
    )


def _match_destination(network: IPv4Network) -> list[bytes]:
    address = network.network_address.packed
    mask = network.netmask.packed
    return [*nft.match_ipv4(), *nft.match_network("destination", address, mask)]
