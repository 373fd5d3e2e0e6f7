"""Divides the pods that connect to a listener into groups that may use the same backends.

Traffic policies, topology hints, network policies and source ranges can all make the choice of a backend depend on the
client. The kernel then needs separate rules for each group. This module is pure (it does no I/O).
"""

from itertools import pairwise
from typing import NamedTuple

from knarr.network import ranges
from knarr.proxy.planning.balancer import Backend
from knarr.proxy.planning.services import Listener


class ClientGroup(NamedTuple):
    """A range of client addresses, given by its first and last address, and the backends that they may use."""

    span: tuple[int, int]
    backends: tuple[Backend, ...]


def depends_on_client(listener: Listener) -> bool:
    """Return whether the rules for local pods must choose among the listener's backends by the client's address.

    If network policies deny the same clients for every backend, the table of the policies drops their packets.
    """
    denials = {backend.closed_to for backend in listener.backends}
    return not listener.from_outside and (listener.differs or bool(listener.sources) or len(denials) > 1)


def client_groups(listener: Listener) -> list[ClientGroup]:
    """Return groups that cover all IPv4 addresses without overlapping. A pod may always use itself as the backend."""
    if not depends_on_client(listener):
        return [ClientGroup(ranges.EVERYWHERE[0], listener.backends)]
    sources = ranges.union(span for cidr in listener.sources or ["0.0.0.0/0"] for span in ranges.network(cidr))
    admitted = {
        backend: ranges.without(sources, ranges.without(backend.closed_to, ranges.addresses([backend.address])))
        for backend in listener.backends
    }
    borders = {border for spans in admitted.values() for first, last in spans for border in (first, last + 1)}
    groups = []
    for first, end in pairwise(sorted({0, *borders, ranges.LAST + 1})):
        backends = tuple(backend for backend, spans in admitted.items() if ranges.contains(spans, first))
        groups.append(ClientGroup((first, end - 1), backends))
    return groups
