"""Chooses the backend for each new connection.

These rules apply, in order:

1. A removed backend is *draining*. It keeps its open connections, but gets no new ones.
2. A client with session affinity gets its last backend, unless that is draining or has just failed.
3. A backend that recently refused a connection or timed out is chosen only if no other is left.
4. The balancing policy chooses among the rest.

A backend is never chosen for a client that network policies deny, but a pod may always reach itself. When the kernel
balances a pod's connection to that same pod, it passes the connection to the proxy, which keeps that choice.

The caller supplies the clock and the random number generator, and the module does no I/O.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Sequence
from enum import StrEnum
from random import Random
from typing import NamedTuple

from knarr.network.ranges import Ranges, contains, number

SUSPECT_S = 1.0
"""How many seconds to avoid a backend that refused a connection. Readiness probes handle longer failures."""

SILENT_S = 30.0
"""How many seconds to avoid a backend after a connection to it timed out.

This is long because each timeout delays a client, and the pods of a failed node stay Ready for most of a minute.
"""

AFFINITY_CLIENTS_MAX = 65_536
"""The maximum number of clients with affinity per listener, so that a scan cannot fill the memory. Eviction is LRU."""


class Policy(StrEnum):
    """How one of several equally good backends is chosen."""

    ROUND_ROBIN = "round-robin"
    RANDOM = "random"
    LEAST_CONNECTIONS = "least-connections"  # the better of two random backends, which is nearly optimal
    IN_ORDER = "in-order"  # the first that accepts; only for published ports


# Not a dataclass, because that would cost the worker process two megabytes.
class Backend(NamedTuple):
    """A pod address that receives connections. ``closed_to`` holds the client IP ranges that may not use it."""

    address: str
    port: int
    pod: str = ""
    node: str = ""
    closed_to: Ranges = ()
    denies_itself: bool = False  # otherwise, a pod may reach itself despite ``closed_to``


class Slot:
    """A backend with its connection counts and health state."""

    __slots__ = ("backend", "draining", "is_new", "open", "suspect_until", "total")

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.open = 0
        self.total = 0
        self.draining = False
        self.is_new = True  # no connection was made yet
        self.suspect_until = 0.0


class Balancer:
    """Chooses backends for one listener."""

    def __init__(
        self, clock: Callable[[], float], rng: Random, policy: Policy = Policy.ROUND_ROBIN, affinity_s: float = 0
    ) -> None:
        """``affinity_s`` is the session affinity timeout in seconds, or 0 to disable affinity."""
        self.policy = policy
        self.affinity_s = affinity_s
        self.allows_hairpin = False
        """Whether a pod that is one of the backends is always connected to itself. Set this before :meth:`update`."""
        self.denied: Callable[[], Ranges | None] = tuple
        """Returns the client IP ranges that no backend may serve, except that a backend may serve itself."""
        self._hairpin_slots: dict[str, Slot] = {}
        self._clock = clock
        self._rng = rng
        self._slots: dict[tuple[str, int], Slot] = {}
        self._active: list[Slot] = []
        self._turn = 0
        self._closed: list[Slot] = []  # the backends that deny some clients
        self._clients: OrderedDict[str, tuple[Slot, float]] = (
            OrderedDict()
        )  # client -> backend, last seen; oldest first

    def update(self, backends: Sequence[Backend]) -> None:
        """Set the backends that receive new connections. All other backends start draining."""
        desired = {(backend.address, backend.port): backend for backend in backends}
        for key, slot in list(self._slots.items()):
            slot.draining = key not in desired
            if slot.draining and not slot.open:
                del self._slots[key]
        for key, backend in desired.items():
            self._slots.setdefault(key, Slot(backend)).backend = backend
        first = not self._active
        self._active = [self._slots[key] for key in desired]
        self._closed = [slot for slot in self._active if slot.backend.closed_to]
        self._hairpin_slots = {slot.backend.address: slot for slot in self._active} if self.allows_hairpin else {}
        if first and self._active:  # so that the proxies of many nodes do not all begin with the same pod
            self._turn = self._rng.randrange(len(self._active))

    def slots(self) -> list[Slot]:
        """Return every backend, draining ones included."""
        return list(self._slots.values())

    def pick(self, client: str, tried: Collection[Slot] = ()) -> Slot | None:
        """Choose a backend for a new connection from ``client``, excluding ``tried``. Return None if none is left.

        The connection now counts as open, so the caller must later call either ``closed`` or ``failed``, exactly once.
        """
        if (denied := self.denied()) and contains(denied, number(client)):
            tried = (*tried, *(slot for slot in self._active if slot.backend.address != client))
        if self._closed:
            address = number(client)
            denying = (slot for slot in self._closed if contains(slot.backend.closed_to, address))
            tried = (
                *tried,
                *(slot for slot in denying if slot.backend.address != client or slot.backend.denies_itself),
            )
        slot = self._hairpin_slots.get(client) or (self._affinity_slot(client, tried) if self.affinity_s else None)
        if slot in tried:
            slot = None
        slot = slot or self._choose(tried)
        if slot is None:
            return None
        if self.affinity_s:
            self._remember(client, slot)
        slot.open += 1
        slot.total += 1
        return slot

    def closed(self, slot: Slot) -> None:
        """Record that a connection to ``slot`` was closed."""
        slot.open -= 1
        backend = slot.backend
        if slot.draining and not slot.open and self._slots.get((backend.address, backend.port)) is slot:
            del self._slots[(backend.address, backend.port)]

    def failed(self, slot: Slot, is_silent: bool = False) -> None:
        """Record that a connection to ``slot`` could not be made, and avoid that backend for a while."""
        slot.total -= 1
        slot.suspect_until = self._clock() + (SILENT_S if is_silent else SUSPECT_S)
        self.closed(slot)

    def avoid(self, address: str, port: int) -> None:
        """Avoid a backend for a while, because a connection that the kernel forwarded to it timed out."""
        if (slot := self._slots.get((address, port))) is not None:
            slot.suspect_until = self._clock() + SILENT_S

    def _affinity_slot(self, client: str, tried: Collection[Slot]) -> Slot | None:
        slot, last_seen = self._clients.get(client, (None, 0.0))
        if slot is None or slot.draining or slot in tried or self._clock() - last_seen > self.affinity_s:
            return None
        return slot

    def _remember(self, client: str, slot: Slot) -> None:
        now = self._clock()
        self._clients[client] = (slot, now)
        self._clients.move_to_end(client)
        while self._clients:
            oldest, (_, last_seen) = next(iter(self._clients.items()))
            if len(self._clients) <= AFFINITY_CLIENTS_MAX and now - last_seen <= self.affinity_s:
                break
            del self._clients[oldest]

    def _choose(self, tried: Collection[Slot]) -> Slot | None:
        active = self._active
        if self.policy is Policy.ROUND_ROBIN:
            return self._next_round_robin(tried)
        candidates = [slot for slot in active if slot not in tried] if tried else active
        if not candidates:
            return None
        now = self._clock()
        healthy = [slot for slot in candidates if slot.suspect_until <= now] or candidates
        if self.policy is Policy.IN_ORDER:
            return healthy[0]
        if self.policy is Policy.RANDOM or len(healthy) == 1:
            return healthy[self._rng.randrange(len(healthy))]
        one, other = self._rng.sample(healthy, 2)
        return other if other.open < one.open else one

    def _next_round_robin(self, tried: Collection[Slot]) -> Slot | None:
        """Return the next backend in round-robin order, skipping recently failed ones if possible."""
        active = self._active
        now = self._clock()
        fallback = None
        for _ in range(len(active)):
            self._turn = (self._turn + 1) % len(active)
            slot = active[self._turn]
            if slot in tried:
                continue
            if slot.suspect_until <= now:
                return slot
            fallback = fallback or slot
        return fallback
