"""Matches devices against a request: CEL expressions, capacities and taints.

Source: Kubernetes' page "Dynamic Resource Allocation" and the API reference of CELDeviceSelector.

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any

from knarr.control.api.formats import quantity, semver
from knarr.control.scheduler.devices.inventory import PoolDevice
from knarr.protos.k8s import resource_v1_pb2 as resource
lazy from knarr.control.api.cel.budget import ExpressionError
lazy from knarr.control.api.cel.library.kubernetes import quantity_of, version_of
lazy from knarr.control.api.cel.program import evaluate
lazy from knarr.control.api.cel.values import LazyMap

BLOCKING_EFFECTS = ("NoSchedule", "NoExecute")


class SelectorFailed(ValueError):
    """Raised when a CEL selector cannot be evaluated for a device."""


@lru_cache(16384)
def satisfies(offered: PoolDevice, expressions: tuple[str, ...]) -> bool:
    """Whether all expressions hold for the device. Cached, since it is called for every node. Raises SelectorFailed."""
    if not expressions:
        return True
    variables = {"device": _to_cel_value(offered)}
    for text in expressions:
        try:
            result = evaluate(text, variables)
            if not isinstance(result, bool):
                raise ExpressionError("its value is neither true nor false")
        except ExpressionError as err:
            raise SelectorFailed(f"selector {text.strip()!r} fails for device {'/'.join(offered.key)}: {err}") from err
        if not result:
            return False
    return True


def _to_cel_value(offered: PoolDevice) -> dict[str, Any]:
    """Build the ``device`` variable for CEL selectors. Looking up an unknown domain in it returns an empty map."""
    driver = offered.key[0]
    device = offered.device
    attributes = LazyMap(lambda _: {})
    capacities = LazyMap(lambda _: {})
    for name, attribute in device.attributes.items():
        domain, _, plain = name.rpartition("/")
        attributes.setdefault(domain or driver, {})[plain] = value_of(attribute, version_of)
    for name, capacity in device.capacity.items():
        domain, _, plain = name.rpartition("/")
        capacities.setdefault(domain or driver, {})[plain] = quantity_of(capacity.value.string)
    described = {"driver": driver, "attributes": attributes, "capacity": capacities}
    return {**described, "allowMultipleAllocations": device.allowMultipleAllocations}


def value_of(attribute: resource.DeviceAttribute, read_version: Callable[[str], Any] = semver.parse) -> Any:
    """The value of an attribute, or the list of its values."""
    for field, value in attribute.ListFields():
        if field.name == "version":
            return read_version(value)
        if field.name == "versions":
            return [read_version(version) for version in value]
        return value if isinstance(value, int | bool | str) else [*value]
    return None


def attribute_of(offered: PoolDevice, name: str) -> Any:
    """Return the value of the device attribute ``domain/name``, or None if the device has no such attribute."""
    domain, _, plain = name.rpartition("/")
    attributes = offered.device.attributes
    if name in attributes:
        return value_of(attributes[name])
    return value_of(attributes[plain]) if domain == offered.key[0] and plain in attributes else None


def tolerates(offered: PoolDevice, tolerations: Iterable[resource.DeviceToleration]) -> bool:
    """Whether a request tolerates the taints of the device."""
    known = list(tolerations)
    return all(
        any(_covers(toleration, taint) for toleration in known)
        for taint in (*offered.device.taints, *offered.rule_taints)
        if taint.effect in BLOCKING_EFFECTS
    )


def _covers(toleration: resource.DeviceToleration, taint: resource.DeviceTaint) -> bool:
    if toleration.effect not in ("", taint.effect) or toleration.key not in ("", taint.key):
        return False
    return toleration.operator == "Exists" or (bool(toleration.key) and toleration.value == taint.value)


def has_capacity(offered: PoolDevice, requirements: resource.CapacityRequirements) -> bool:
    """Whether the device has the capacities that are requested."""
    offers = offered.device.capacity
    return all(
        name in offers and quantity.parse(offers[name].value.string) >= quantity.parse(amount.string)
        for name, amount in requirements.requests.items()
    )
