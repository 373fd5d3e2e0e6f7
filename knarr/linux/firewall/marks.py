"""Builds the nftables rules for the packet mark that lets cluster traffic through other programs' firewalls.

The mark is a single bit. It is set just before the filter chains run and is cleared after them, so routing and NAT
never see it.
"""

import struct

from knarr.linux import nft
from knarr.linux.netlink import Request

MARK = 0x1000
"""The packet mark bit that knarr uses. Kubernetes, Cilium, Calico, Tailscale and Docker use other bits by default."""

BEFORE, AFTER = -140, 290
"""The priorities of the chains that set and clear the packet mark.

The mark is set after conntrack and mangling. Ordinary filter chains run in between, at priority 0 or 10.
"""


def set_mark() -> list[bytes]:
    """Return the expressions that set knarr's bit in the packet mark."""
    return nft.change_mark(MARK, MARK)


def clear(table: str, name: str, hook: int) -> list[Request]:
    """Create the chain that clears the mark after the filter chains of ``hook``."""
    return [
        nft.add_base_chain(table, name, "filter", hook, AFTER),
        nft.add_rule(table, name, *nft.change_mark(MARK, 0)),
    ]


def accept(comment: str, is_xtables: bool) -> tuple[list[bytes], bytes]:
    """Return the expressions and user data for a rule that accepts marked packets.

    If ``is_xtables`` is set, the rule uses iptables matches, because older versions of iptables reject a table that
    contains native nftables matches.
    """
    if is_xtables:
        marked = struct.pack("=IIB7x", MARK, MARK, 0)
        matches = [nft.xt_match("mark", 1, marked), nft.xt_match("comment", 0, comment.encode().ljust(256, b"\0"))]
        return [*matches, nft.counter(), nft.verdict(nft.ACCEPT)], b""
    return [*nft.match_packet_mark(MARK), nft.counter(), nft.verdict(nft.ACCEPT)], nft.comment(comment)
