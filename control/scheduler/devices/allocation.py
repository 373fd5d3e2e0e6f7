"""Chooses devices for the claims of one pod on one node.

The search tries devices in order and backtracks when the remaining requests cannot be met. Source: Kubernetes' page
"Dynamic Resource Allocation" and the API reference of ResourceClaim.

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from knarr.control.scheduler.devices.inventory import Counters, Inventory, Key, PoolDevice
from knarr.control.scheduler.devices.selection import attribute_of, has_capacity, satisfies, tolerates
from knarr.protos.k8s import resource_v1_pb2 as resource

STEPS_MAX = 20_000
"""How many devices the search tries before it gives up."""
DEVICES_MAX = 32
"""How many devices a claim can have."""


class CannotAllocate(ValueError):
    """Raised when no combination of devices satisfies the claims."""


@dataclass(frozen=True)
class Choice:
    """A device chosen for one request in a ResourceClaim. ``claim`` is an index into the claims being allocated."""

    claim: int
    request: str
    offered: PoolDevice
    is_admin: bool = False


@dataclass(frozen=True)
class Subrequest:
    """One alternative of a device request."""

    claim: int
    name: str
    """The request's name, or ``request/subrequest`` for an entry of ``firstAvailable``."""
    devices: tuple[PoolDevice, ...]
    """The devices that match the request, ignoring constraints between devices."""
    count: int
    """The number of devices requested. Zero means all matching devices."""
    is_admin: bool


def allocate(
    claims: Sequence[resource.ResourceClaim],
    classes: Callable[[str], resource.DeviceClass | None],
    inventory: Inventory,
    node: str,
    labels: Mapping[str, str],
    taken: Collection[Key],
) -> list[Choice]:
    """Choose devices that ``node`` can access for all claims. ``taken`` are the devices of other claims.

    Raises CannotAllocate, SelectorFailed.
    """
    devices = inventory.on(node, labels)
    requests = [
        [
            _build_subrequest(number, request.name, alternative, classes, devices)
            for alternative in _alternatives(request)
        ]
        for number, claim in enumerate(claims)
        for request in claim.spec.devices.requests
    ]
    wants_all = any(not subrequest.count for alternatives in requests for subrequest in alternatives)
    if wants_all:
        for driver, pool, slice_ in inventory.incomplete:
            if slice_.spec.nodeName in ("", node):
                raise CannotAllocate(f"pool {pool} of driver {driver} is incomplete: its driver is still publishing it")
    search = _Search(claims, requests, inventory, taken)
    if not search.solve(0):
        raise CannotAllocate("cannot allocate all claims")
    return search.selected


def _alternatives(request: resource.DeviceRequest) -> Sequence[Any]:
    return [request.exactly] if request.HasField("exactly") else request.firstAvailable


def _build_subrequest(
    number: int,
    name: str,
    request: resource.ExactDeviceRequest | resource.DeviceSubRequest,
    classes: Callable[[str], resource.DeviceClass | None],
    devices: Sequence[PoolDevice],
) -> Subrequest:
    class_ = classes(request.deviceClassName)
    if class_ is None:
        raise CannotAllocate(f"request {name}: device class {request.deviceClassName} does not exist")
    expressions = tuple(selector.cel.expression for selector in (*class_.spec.selectors, *request.selectors))
    fitting = tuple(
        device
        for device in devices
        if has_capacity(device, request.capacity)
        and satisfies(device, expressions)
        and tolerates(device, request.tolerations)
    )
    count = 0 if request.allocationMode == "All" else request.count or 1
    if isinstance(request, resource.ExactDeviceRequest):
        return Subrequest(number, name, fitting, count, request.adminAccess)
    return Subrequest(number, f"{name}/{request.name}", fitting, count, False)


class _Search:
    """A backtracking search for devices that satisfy all requests. A failed step undoes its own choices."""

    def __init__(
        self,
        claims: Sequence[resource.ResourceClaim],
        requests: Sequence[Sequence[Subrequest]],
        inventory: Inventory,
        taken: Collection[Key],
    ) -> None:
        self.selected: list[Choice] = []
        self._claims = claims
        self._requests = requests
        self._limits = inventory.counters
        self._taken = set(taken)
        self._used: Counters = {}
        self._steps = 0
        if self._limits:
            for offered in inventory.all():
                if offered.key in self._taken:
                    self._count(offered, 1)

    def solve(self, number: int) -> bool:
        """Try to satisfy the request at index ``number`` and all later requests. Return True on success."""
        if number == len(self._requests):
            return True
        return any(
            self._choose(subrequest, number, 0, subrequest.count or len(subrequest.devices))
            for subrequest in self._requests[number]
        )

    def _choose(self, subrequest: Subrequest, number: int, first: int, left: int) -> bool:
        """Try to choose ``left`` more devices for a request, and then to satisfy all later requests.

        Only devices at index ``first`` or later are considered.
        """
        if not subrequest.devices or len(self.selected) > DEVICES_MAX * len(self._claims):
            return False
        if not left:
            return self.solve(number + 1)
        for index in range(first, len(subrequest.devices) - left + 1):
            self._steps += 1
            if self._steps > STEPS_MAX:
                raise CannotAllocate("the claims have too many possible choices of devices")
            choice = Choice(subrequest.claim, subrequest.name, subrequest.devices[index], subrequest.is_admin)
            if self._take(choice):
                if self._choose(subrequest, number, index + 1, left - 1):
                    return True
                self._backtrack()
        return False

    def _take(self, choice: Choice) -> bool:
        offered = choice.offered
        if any(other.offered is offered and other.claim == choice.claim for other in self.selected):
            return False
        if not choice.is_admin and (offered.key in self._taken or not self._has_room(offered)):
            return False
        if not all(self._satisfies_constraint(choice, constraint) for constraint in self._constraints(choice)):
            return False
        if not choice.is_admin:
            self._taken.add(offered.key)
            self._count(offered, 1)
        self.selected.append(choice)
        return True

    def _backtrack(self) -> None:
        choice = self.selected.pop()
        if not choice.is_admin:
            self._taken.remove(choice.offered.key)
            self._count(choice.offered, -1)

    def _has_room(self, offered: PoolDevice) -> bool:
        return all(self._used.get(name, 0) + amount <= self._limits.get(name, 0) for name, amount in offered.uses())

    def _count(self, offered: PoolDevice, sign: int) -> None:
        for name, amount in offered.uses():
            self._used[name] = self._used.get(name, 0) + sign * amount

    def _constraints(self, choice: Choice) -> Iterator[resource.DeviceConstraint]:
        for constraint in self._claims[choice.claim].spec.devices.constraints:
            if applies_to(constraint.requests, choice.request):
                yield constraint

    def _satisfies_constraint(self, choice: Choice, constraint: resource.DeviceConstraint) -> bool:
        """Return whether a device satisfies a matchAttribute or distinctAttribute constraint, given the earlier
        choices.
        """
        name = constraint.matchAttribute or constraint.distinctAttribute
        value = attribute_of(choice.offered, name)
        if value is None:
            return False
        others = [
            attribute_of(selected.offered, name)
            for selected in self.selected
            if selected.claim == choice.claim and applies_to(constraint.requests, selected.request)
        ]
        return all(other == value for other in others) if constraint.matchAttribute else value not in others


def applies_to(requests: Collection[str], name: str) -> bool:
    """Return whether ``requests`` contains ``name`` or its parent request. An empty list matches every request."""
    return not requests or name in requests or name.partition("/")[0] in requests
