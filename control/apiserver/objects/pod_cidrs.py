"""An index of the nodes' pod CIDRs, so that a new node can be checked without scanning all nodes."""

from bisect import bisect_left, insort
from collections.abc import Iterator
from functools import lru_cache
from ipaddress import ip_network
from typing import NamedTuple

from knarr.control.api import errors
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.store.cache import Cache, Cursor
from knarr.protos.k8s.core_v1_pb2 import Node

NODES = by_name("nodes")


class Range(NamedTuple):
    """An inclusive range of IP addresses, as integers, and the node that owns it."""

    version: int
    first: int
    last: int
    node: str = ""


class PodRanges:
    """An index of the nodes' pod CIDRs, updated incrementally from the watch cache."""

    def __init__(self, nodes: Cache) -> None:
        self._nodes = nodes
        self.are_exclusive = True
        """Whether to detect overlapping CIDRs.

        Test servers disable this, because tests give all nodes the same CIDR.
        """
        self._changes: Cursor | None = None
        self._taken: list[Range] = []  # Invariant: sorted, and no two overlap

    def owner(self, cidr: str, exclude: str) -> str:
        """Return the name of a node other than ``exclude`` whose pod CIDR overlaps ``cidr``, or an empty string."""
        if not self.are_exclusive:
            return ""
        self._follow()
        for requested in _range(cidr):
            at = bisect_left(self._taken, (requested.version, requested.last + 1))
            for taken in self._taken[max(at - 2, 0) : at]:  # one of them may be that of the node itself
                if taken.version == requested.version and taken.last >= requested.first and taken.node != exclude:
                    return taken.node
        return ""

    def _follow(self) -> None:
        try:
            changes = self._changes.take() if self._changes is not None else None
        except errors.ApiError:  # the cache no longer has all changes since the last time
            changes = None
        if changes is None:
            self._changes = self._nodes.cursor(self._nodes.revision)
            items = self._nodes.items(NODES.registry_prefix)
            self._taken = sorted(range_ for item in items for range_ in _ranges(item.obj))
            return
        for change in changes:
            before, now = ({*_ranges(node)} if node is not None else set() for node in (change.before, change.now))
            for removed in before - now:
                self._taken.remove(removed)
            for new in now - before:
                insort(self._taken, new)


def _ranges(node: Node) -> Iterator[Range]:
    for cidr in node.spec.podCIDRs or [node.spec.podCIDR]:
        for range_ in _range(cidr):
            yield range_._replace(node=node.metadata.name)


@lru_cache(maxsize=8192)
def _range(cidr: str) -> tuple[Range, ...]:
    """Parse a CIDR into a tuple with one Range. Return an empty tuple if the CIDR is invalid."""
    try:
        network = ip_network(cidr, strict=False)
    except ValueError:
        return ()
    return (Range(network.version, int(network.network_address), int(network.broadcast_address)),)
