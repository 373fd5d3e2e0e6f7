"""Set operations on IPv4 addresses.

A set is a sorted tuple of inclusive ``(first, last)`` integer ranges, which neither overlap nor touch. This module is
pure (it does no I/O).
"""

import socket
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from ipaddress import ip_network

Ranges = tuple[tuple[int, int], ...]

LAST = 0xFFFFFFFF
EMPTY: Ranges = ()
EVERYWHERE: Ranges = ((0, LAST),)


def number(address: str) -> int:
    """Convert an IPv4 address to a number. Raises OSError for anything else."""
    return int.from_bytes(socket.inet_aton(address))


def network(cidr: str) -> Ranges:
    """Convert a CIDR to an address range. The result is empty for IPv6. Raises ValueError."""
    parsed = ip_network(cidr, strict=False)
    return EMPTY if parsed.version == 6 else ((int(parsed.network_address), int(parsed.broadcast_address)),)


def addresses(texts: Iterable[str]) -> Ranges:
    """Convert individual IPv4 addresses to sorted ranges."""
    return union((number(text), number(text)) for text in texts)


def union(ranges: Iterable[tuple[int, int]]) -> Ranges:
    """Sort the ranges, and merge those that overlap or are adjacent."""
    merged: list[tuple[int, int]] = []
    for first, last in sorted(ranges):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(last, merged[-1][1]))
        else:
            merged.append((first, last))
    return tuple(merged)


def invert(ranges: Ranges) -> Ranges:
    """Return all IPv4 addresses that are not in ``ranges``."""
    starts = [0, *(last + 1 for _, last in ranges)]
    ends = [*(first - 1 for first, _ in ranges), LAST]
    return tuple((first, last) for first, last in zip(starts, ends, strict=True) if first <= last)


def common(one: Ranges, other: Ranges) -> Ranges:
    """Return the intersection of two address sets."""
    return invert(union((*invert(one), *invert(other))))


def without(one: Ranges, other: Ranges) -> Ranges:
    """The addresses of ``one`` that are not in ``other``."""
    return common(one, invert(other))


def contains(ranges: Sequence[Sequence[int]], address: int) -> bool:
    """Whether ``address`` is in ``ranges``."""
    at = bisect_right(ranges, address, key=lambda span: span[0]) - 1
    return at >= 0 and address <= ranges[at][1]
