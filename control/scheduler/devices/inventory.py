"""Index the devices that DRA drivers publish, by the nodes that can access them.

Source: the API reference of ResourceSlice.

This module is pure (it does no I/O).
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from knarr.control.api.formats import quantity, selectors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import resource_v1_pb2 as resource

Key = tuple[str, str, str]
"""A device's identity, as (driver, pool, device name)."""
Counters = dict[tuple[str, str, str, str], float]
"""Shared device counter amounts, keyed by (driver, pool, counter set, counter name)."""


@dataclass(frozen=True, eq=False)
class PoolDevice:
    """One device of a pool."""

    key: Key
    device: resource.Device
    node: str = ""
    """The only node that can access the device."""
    selector: core.NodeSelector | None = None
    """Selects the nodes that can access the device. Without ``selector`` or ``node``, every node has access."""
    rule_taints: tuple[resource.DeviceTaint, ...] = ()
    """The taints that DeviceTaintRules apply to the device, in addition to those in its ResourceSlice."""

    def reachable(self, labels: Mapping[str, str], node: str) -> bool:
        """Whether a node can use the device."""
        if self.node:
            return self.node == node
        return self.selector is None or selectors.node_selector_matches(self.selector, labels, {"metadata.name": node})

    def uses(self) -> Iterator[tuple[tuple[str, str, str, str], float]]:
        """Yield (counter key, amount) for each shared counter that the device consumes."""
        for consumption in self.device.consumesCounters:
            for name, counter in consumption.counters.items():
                yield (*self.key[:2], consumption.counterSet, name), float(quantity.parse(counter.value.string))


@dataclass
class Inventory:
    """The devices of all complete pools. A pool is incomplete while its driver replaces its slices."""

    by_node: dict[str, list[PoolDevice]] = field(default_factory=dict)
    shared: list[PoolDevice] = field(default_factory=list)
    counters: Counters = field(default_factory=dict)
    """The capacity of the shared counters of each pool."""
    incomplete: list[tuple[str, str, resource.ResourceSlice]] = field(default_factory=list)
    """The pools that are not fully published yet, as (driver, pool name, a ResourceSlice of the pool)."""

    def on(self, node: str, labels: Mapping[str, str]) -> list[PoolDevice]:
        """The devices that a node can access, its local devices first."""
        return [*self.by_node.get(node, ()), *(device for device in self.shared if device.reachable(labels, node))]

    def all(self) -> Iterator[PoolDevice]:
        """All devices."""
        for own in self.by_node.values():
            yield from own
        yield from self.shared


def inventory_of(slices: Iterable[resource.ResourceSlice], rules: Sequence[resource.DeviceTaintRule] = ()) -> Inventory:
    """Build the device inventory from ResourceSlices, using only the newest generation of each pool."""
    pools: defaultdict[tuple[str, str], list[resource.ResourceSlice]] = defaultdict(list)
    for slice_ in slices:
        pools[slice_.spec.driver, slice_.spec.pool.name].append(slice_)
    inventory = Inventory()
    for (driver, pool), pool_slices in sorted(pools.items()):
        newest = max(slice_.spec.pool.generation for slice_ in pool_slices)
        current = [slice_ for slice_ in pool_slices if slice_.spec.pool.generation == newest]
        if len(current) < current[0].spec.pool.resourceSliceCount:
            inventory.incomplete.append((driver, pool, current[0]))
            continue
        for slice_ in sorted(current, key=lambda item: item.metadata.name):
            _add(inventory, slice_, driver, pool, rules)
    return inventory


def _add(
    inventory: Inventory,
    slice_: resource.ResourceSlice,
    driver: str,
    pool: str,
    rules: Sequence[resource.DeviceTaintRule],
) -> None:
    for counters in slice_.spec.sharedCounters:
        for name, counter in counters.counters.items():
            inventory.counters[driver, pool, counters.name, name] = float(quantity.parse(counter.value.string))
    for device in slice_.spec.devices:
        if device.bindingConditions:  # such a device is ready only after its driver has prepared it for a node
            continue
        place = device if slice_.spec.perDeviceNodeSelection else slice_.spec
        selector = place.nodeSelector if place.HasField("nodeSelector") else None
        key = (driver, pool, device.name)
        taints = tuple(rule.spec.taint for rule in rules if _selects(rule.spec, key))
        offered = PoolDevice(key, device, place.nodeName, selector, taints)
        (inventory.by_node.setdefault(offered.node, []) if offered.node else inventory.shared).append(offered)


def _selects(rule: resource.DeviceTaintRuleSpec, key: Key) -> bool:
    """Return whether a DeviceTaintRule applies to a device. A rule without a selector applies to no device."""
    selected = (rule.deviceSelector.driver, rule.deviceSelector.pool, rule.deviceSelector.device)
    return rule.HasField("deviceSelector") and all(name in ("", part) for name, part in zip(selected, key, strict=True))
