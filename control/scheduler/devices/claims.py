"""Decide which nodes can satisfy a pod's ResourceClaims, and build the allocation for the chosen node."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from knarr.control.api import meta
from knarr.control.api.formats import selectors, times
from knarr.control.api.pods import devices
from knarr.control.scheduler.devices.allocation import CannotAllocate, Choice, allocate, applies_to
from knarr.control.scheduler.devices.inventory import Inventory, Key
from knarr.control.scheduler.devices.selection import SelectorFailed
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import resource_v1_pb2 as resource

ClassOf = Callable[[str], resource.DeviceClass | None]
ALTERNATIVES_MAX = 8
"""The most alternatives that the API allows in ``firstAvailable``."""


@dataclass(eq=False)
class PodClaims:
    """The claims of a pod, and the devices from which they can be satisfied."""

    missing: str = ""
    """Why the pod cannot run on any node yet."""
    allocated: Sequence[resource.ResourceClaim] = ()
    unallocated: Sequence[resource.ResourceClaim] = ()
    inventory: Inventory = field(default_factory=Inventory)
    classes: ClassOf = lambda name: None
    taken: Collection[Key] = ()
    """The devices that are already allocated."""
    _choices: dict[str, list[Choice]] = field(default_factory=dict)

    def refusal(self, labels: Mapping[str, str], node: str) -> str:
        """Return the reason why the pod's claims cannot be satisfied on a node, or "" if they can."""
        if self.missing:
            return self.missing
        for claim in self.allocated:
            allocation = claim.status.allocation
            if allocation.HasField("nodeSelector") and not selectors.node_selector_matches(
                allocation.nodeSelector, labels, {"metadata.name": node}
            ):
                return "resourceclaim not available on the node"
        try:
            if self.unallocated:
                self._choices[node] = allocate(self.unallocated, self.classes, self.inventory, node, labels, self.taken)
        except (CannotAllocate, SelectorFailed) as err:
            return str(err)
        return ""

    def preference(self, node: str) -> int:
        """Return more points for a node, the earlier the chosen alternatives are listed in ``firstAvailable``.

        ``refusal`` must have accepted the node beforehand.
        """
        chosen = {(choice.claim, choice.request) for choice in self._choices.get(node, ())}
        for number, claim in enumerate(self.allocated, len(self.unallocated)):
            chosen.update((number, result.request) for result in claim.status.allocation.devices.results)
        return sum(
            ALTERNATIVES_MAX - rank
            for number, claim in enumerate((*self.unallocated, *self.allocated))
            for request in claim.spec.devices.requests
            for rank, alternative in enumerate(request.firstAvailable)
            if (number, f"{request.name}/{alternative.name}") in chosen
        )

    def results(self, node: str) -> dict[str, resource.AllocationResult]:
        """Return the new allocations on ``node``, by claim key. ``refusal`` must have accepted the node beforehand."""
        return {
            meta.key(claim): allocation_of(
                claim, [choice for choice in self._choices[node] if choice.claim == number], node, self.classes
            )
            for number, claim in enumerate(self.unallocated)
        }


def pod_claims_of(
    pod: core.Pod,
    claim_of: Callable[[str], resource.ResourceClaim | None],
    inventory: Inventory,
    classes: ClassOf,
    taken: Collection[Key],
) -> PodClaims:
    """Collect a pod's ResourceClaims. ``claim_of`` looks up a claim by name."""
    claims = []
    for name in devices.claim_names(pod).values():
        claim = claim_of(name) if name else None
        if claim is None:
            reason = f'resourceclaim "{name}" not found' if name else "its resourceclaims have not been created yet"
            return PodClaims(reason)
        if meta.is_deleting(claim):
            return PodClaims(f'resourceclaim "{name}" is being deleted')
        if error := devices.ownership_error(claim, pod):
            return PodClaims(error)
        claims.append(claim)
    allocated = [claim for claim in claims if claim.status.HasField("allocation")]
    return PodClaims("", allocated, [claim for claim in claims if claim not in allocated], inventory, classes, taken)


def taken_by(allocations: Iterable[resource.AllocationResult]) -> frozenset[Key]:
    """Return the devices that the allocations occupy. Admin access does not occupy a device."""
    results = (result for allocation in allocations for result in allocation.devices.results)
    return frozenset((result.driver, result.pool, result.device) for result in results if not result.adminAccess)


def allocation_of(
    claim: resource.ResourceClaim, choices: Sequence[Choice], node: str, classes: ClassOf
) -> resource.AllocationResult:
    """The allocation for a claim's status: the devices, their configuration, and the nodes that can access them."""
    allocation = resource.AllocationResult()
    for choice in choices:
        driver, pool, device = choice.offered.key
        result = allocation.devices.results.add(request=choice.request, driver=driver, pool=pool, device=device)
        if choice.is_admin:
            result.adminAccess = True
    for name in dict.fromkeys(choice.request for choice in choices):
        class_ = classes(_class_of(claim, name))
        if class_ is None:
            continue
        for setting in class_.spec.config:
            allocation.devices.config.add(
                source="FromClass", requests=[name], deviceConfiguration=setting.deviceConfiguration
            )
    selected = {choice.request for choice in choices}
    for own in claim.spec.devices.config:
        if any(applies_to(own.requests, name) for name in selected):
            allocation.devices.config.add(
                source="FromClaim", requests=own.requests, deviceConfiguration=own.deviceConfiguration
            )
    if (selector := _node_selector(choices, node)) is not None:
        allocation.nodeSelector.CopyFrom(selector)
    allocation.allocationTimestamp.CopyFrom(times.now())
    return allocation


def _class_of(claim: resource.ResourceClaim, name: str) -> str:
    request, _, alternative = name.partition("/")
    for candidate in claim.spec.devices.requests:
        if candidate.name == request:
            if not alternative:
                return candidate.exactly.deviceClassName
            return next(sub.deviceClassName for sub in candidate.firstAvailable if sub.name == alternative)
    raise KeyError(name)


def _node_selector(choices: Sequence[Choice], node: str) -> core.NodeSelector | None:
    """Return a selector for the nodes that can access all chosen devices, or None if every node can."""
    if any(choice.offered.node for choice in choices):
        own = core.NodeSelector()
        own.nodeSelectorTerms.add().matchFields.add(key="metadata.name", operator="In", values=[node])
        return own
    combined = core.NodeSelector()
    for choice in choices:
        if choice.offered.selector is None:
            continue
        if not combined.nodeSelectorTerms:
            combined.nodeSelectorTerms.add()
        for term in choice.offered.selector.nodeSelectorTerms[:1]:  # validation allows one
            for name in ("matchExpressions", "matchFields"):
                known = getattr(combined.nodeSelectorTerms[0], name)
                known.extend(requirement for requirement in getattr(term, name) if requirement not in known)
    return combined if combined.nodeSelectorTerms else None
