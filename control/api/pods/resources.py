"""The resources that a pod requests, as integers: millicores of CPU, bytes, counts.

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Mapping
from functools import lru_cache

from knarr.control.api.formats import quantity
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.resource_pb2 import Quantity

HUGE_PAGES = "hugepages-"
"""The name prefix of huge page resources."""
Amounts = dict[str, int]
"""Maps resource names to amounts. CPU is in millicores, and other resources are in whole units such as bytes."""

DEFAULT_CPU_MILLI = 100
DEFAULT_MEMORY_BYTES = 200 << 20
"""The assumed requests of a container that sets none. The scheduler uses them to score nodes, not to filter them."""


@lru_cache(8192)
def amount(name: str, text: str) -> int:
    """Convert the text of a quantity to an amount of resource ``name``, rounded up."""
    return quantity.milli(text or "0") if name == "cpu" else quantity.ceil_value(text or "0")


def amounts(resources: Mapping[str, Quantity]) -> Amounts:
    """Convert a resource list's quantities to integer amounts."""
    return {name: amount(name, value.string) for name, value in resources.items()}


def text_of(name: str, value: int) -> str:
    """Convert an amount of resource ``name`` to the text of a quantity."""
    return quantity.format_milli(value) if name == "cpu" else quantity.format_value(value, "binary")


def has_pod_level(pod: core.Pod) -> bool:
    """Whether the pod has requests or limits of its own (``spec.resources``), which its containers share."""
    return bool(pod.spec.resources.requests or pod.spec.resources.limits)


def pod_requests(pod: core.Pod) -> Amounts:
    """Return a pod's effective resource requests, including its RuntimeClass overhead.

    Each request is the sum over the containers, or the peak during initialization if that is higher. Sidecars count
    toward everything that starts after them (KEP-753). A pod-level request overrides the computed value.
    """
    total = container_total(pod, lambda resources: resources.requests) | amounts(pod.spec.resources.requests)
    _add(total, amounts(pod.spec.overhead))
    return total


def pod_limits(pod: core.Pod) -> Amounts:
    """Return a pod's effective resource limits, which are summed in the same way as its requests.

    Containers without a limit contribute nothing. The pod overhead is added only to resources that have a limit.
    """
    total = container_total(pod, lambda resources: resources.limits) | amounts(pod.spec.resources.limits)
    _add(total, {name: value for name, value in amounts(pod.spec.overhead).items() if name in total})
    return total


def enforced_limits(pod: core.Pod) -> Amounts:
    """Return the limits that apply to the whole pod.

    A resource is included if it has a pod-level limit, or if every container has a limit for it.
    """
    pod_level = amounts(pod.spec.resources.limits)
    containers = [amounts(spec.resources.limits) for spec in (*pod.spec.initContainers, *pod.spec.containers)]
    return {
        name: value
        for name, value in pod_limits(pod).items()
        if pod_level.get(name) or all(limits.get(name) for limits in containers)
    }


def container_total(pod: core.Pod, part: Callable[[core.ResourceRequirements], Mapping[str, Quantity]]) -> Amounts:
    """Return the effective total over a pod's containers. ``part`` selects either the requests or the limits."""
    total: Amounts = {}
    for spec in pod.spec.containers:
        _add(total, amounts(part(spec.resources)))
    sidecars: Amounts = {}
    peak: Amounts = {}
    for spec in pod.spec.initContainers:
        current = amounts(part(spec.resources))
        if spec.restartPolicy == "Always":
            _add(total, current)
            _add(sidecars, current)
            current = {}
        _raise_to(peak, {name: current.get(name, 0) + sidecars.get(name, 0) for name in {*current, *sidecars}})
    _raise_to(total, peak)
    return total


def scoring_requests(pod: core.Pod) -> tuple[int, int]:
    """Return the pod's CPU millicores and memory bytes for node scoring, using defaults for missing requests."""
    if pod.spec.resources.requests:
        total = pod_requests(pod)
        count = len(pod.spec.containers)
        return total.get("cpu", count * DEFAULT_CPU_MILLI), total.get("memory", count * DEFAULT_MEMORY_BYTES)
    cpu = memory = 0
    for spec in pod.spec.containers:
        requests = amounts(spec.resources.requests)
        cpu += requests.get("cpu", DEFAULT_CPU_MILLI)
        memory += requests.get("memory", DEFAULT_MEMORY_BYTES)
    return cpu, memory


def _add(total: Amounts, addition: Amounts) -> None:
    for name, value in addition.items():
        total[name] = total.get(name, 0) + value


def _raise_to(total: Amounts, floor: Amounts) -> None:
    for name, value in floor.items():
        total[name] = max(total.get(name, 0), value)
