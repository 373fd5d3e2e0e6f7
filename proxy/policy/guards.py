"""Finds the clients that network policies deny at each Service, and keeps the result up to date.

A new pod can change the denied clients of every Service, so these clients are kept out of the listeners if possible.
Listeners with the same backends share a *guard*. Usually, all of a guard's backends deny the same clients. The
listeners then hold only the guard's number, under which the data plane finds the clients. Otherwise each backend lists
its own denied clients, and the Service must be planned again when they change.

This module is pure (it does no I/O).
"""

import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import reduce

from knarr.control.api.networking.isolation import Isolation
from knarr.network import ranges
from knarr.network.ranges import Ranges
from knarr.proxy.planning.services import Listener
from knarr.proxy.policy.ruleset import Closed


@dataclass
class _Guard:
    """The denied clients of a list of backends, each of which is an address and a port.

    ``denials`` has one entry per backend, or a single entry if all are equal. ``blocked`` are the clients that have no
    backend at all. A backend is never among them, because a pod can always reach itself.
    """

    number: int
    protocol: str
    backends: tuple[tuple[int, int], ...]
    services: set[str] = field(default_factory=set)
    denials: tuple[Ranges, ...] = ()
    blocked: Ranges = ()

    def evaluate(self, isolation: Isolation) -> bool:
        """Update the denied clients, and return whether they have changed."""
        denials = tuple(isolation.denied_clients(address, self.protocol, port) for address, port in self.backends)
        if denials.count(denials[0]) == len(denials):
            denials = denials[:1]
        if denials == self.denials:
            return False
        self.denials = denials
        own = ranges.union((address, address) for address, _ in self.backends)
        self.blocked = ranges.without(reduce(ranges.common, set(denials)), own)
        return True

    @property
    def is_uniform(self) -> bool:
        return len(self.denials) == 1


class Guards:
    """The guards of all Services. ``deny`` receives the denied clients of the guards that have changed, by number."""

    def __init__(self, deny: Callable[[dict[int, Ranges]], None]) -> None:
        self._deny = deny
        self._numbers = itertools.count(1)
        self._guards: dict[tuple[str, tuple[tuple[int, int], ...]], _Guard] = {}
        self._services: dict[str, list[tuple[Listener, _Guard]]] = {}

    def apply(self, service: str, listeners: list[Listener], isolation: Isolation | None) -> list[Listener]:
        """Return a Service's listeners with the restrictions of the policies. None means that there are no policies."""
        for _, guard in self._services.pop(service, ()):
            guard.services.discard(service)
        if isolation is None:
            return listeners
        return [self._apply(service, listener, isolation) for listener in listeners]

    def _apply(self, service: str, listener: Listener, isolation: Isolation) -> Listener:
        if ":" in listener.address or not listener.backends:
            return listener
        key = listener.protocol, tuple((ranges.number(backend.address), backend.port) for backend in listener.backends)
        if (guard := self._guards.get(key)) is None:
            guard = self._guards[key] = _Guard(next(self._numbers), *key)
            guard.evaluate(isolation)
            if guard.is_uniform:
                self._deny({guard.number: guard.denials[0]})
        guard.services.add(service)
        self._services.setdefault(service, []).append((listener, guard))
        if guard.is_uniform:
            return replace(listener, guard=guard.number)
        backends = (
            backend._replace(closed_to=ranges.union((*backend.closed_to, *denied)) if backend.closed_to else denied)
            for backend, denied in zip(listener.backends, guard.denials, strict=True)
        )
        return replace(listener, backends=tuple(backends))

    def update(self, isolation: Isolation) -> set[str]:
        """Evaluate the guards again, and return the Services for which :meth:`apply` must be called again."""
        outdated: set[str] = set()
        changed = {}
        for guard in self._guards.values():
            was_uniform = guard.is_uniform
            if not guard.evaluate(isolation):
                continue
            if guard.is_uniform:
                changed[guard.number] = guard.denials[0]
            if not (was_uniform and guard.is_uniform):
                outdated |= guard.services
        if changed:
            self._deny(changed)
        return outdated

    def drop_unused(self) -> None:
        """Forget the guards without listeners. Call this only after the data plane has been sent the new listeners."""
        if unused := [key for key, guard in self._guards.items() if not guard.services]:
            self._deny({self._guards.pop(key).number: () for key in unused})

    def closed(self) -> Iterator[Closed]:
        """Yield the Service addresses at which the packet filter must drop the packets of some clients."""
        for listener, guard in itertools.chain(*self._services.values()):
            if guard.blocked:
                yield Closed(listener.address, listener.protocol, listener.port, guard.blocked)
