"""The resources that a pod requests, in whole numbers: millicores of CPU, bytes, counts. Pure."""

from collections.abc import Callable, Mapping
from functools import lru_cache

from control.api import quantity
from protos.k8s import core_v1_pb2 as core
from protos.k8s.resource_pb2 import Quantity

HUGE_PAGES = "hugepages-"
"""How the names of these resources begin."""
Amounts = dict[str, int]
"""Resource name to amount: millicores for cpu, units (bytes, devices) for the rest."""

UNSTATED_CPU_MILLI = 100
UNSTATED_MEMORY_BYTES = 200 << 20
"""The assumed requests of a container that states none. The scheduler uses them to score nodes, not to filter them."""


@lru_cache(8192)
def amount(name: str, text: str) -> int:
    """Convert the text of a quantity to an amount of resource ``name``, rounded up."""
    return quantity.milli(text or "0") if name == "cpu" else quantity.whole(text or "0")


def amounts(resources: Mapping[str, Quantity]) -> Amounts:
    """A resource list in whole numbers."""
    return {name: amount(name, value.string) for name, value in resources.items()}


def text_of(name: str, value: int) -> str:
    """Convert an amount of resource ``name`` to the text of a quantity."""
    return quantity.format_milli(value) if name == "cpu" else quantity.format_value(value, "binary")


def has_pod_level(pod: core.Pod) -> bool:
    """Whether the pod has requests or limits of its own (``spec.resources``), which its containers share."""
    return bool(pod.spec.resources.requests or pod.spec.resources.limits)


def pod_requests(pod: core.Pod) -> Amounts:
    """The resources that the pod needs: the sum of its containers, or the largest init container if that is more, and
    the overhead of its runtime class. What the pod itself requests counts instead of the sum.

    Init containers that keep running (restartPolicy Always) add to everything that starts after them.
    Source: Kubernetes resource requests of a pod, KEP-753.
    """
    total = container_total(pod, lambda resources: resources.requests) | amounts(pod.spec.resources.requests)
    _add(total, amounts(pod.spec.overhead))
    return total


def pod_limits(pod: core.Pod) -> Amounts:
    """The pod's limits, summed like its requests. A container without a limit adds nothing, and the overhead only adds
    to resources that have a limit."""
    total = container_total(pod, lambda resources: resources.limits) | amounts(pod.spec.resources.limits)
    _add(total, {name: value for name, value in amounts(pod.spec.overhead).items() if name in total})
    return total


def enforced_limits(pod: core.Pod) -> Amounts:
    """The limits that bound the pod as a whole: its own, and the sum for a resource that every container limits."""
    own = amounts(pod.spec.resources.limits)
    containers = [amounts(spec.resources.limits) for spec in (*pod.spec.initContainers, *pod.spec.containers)]
    return {
        name: value
        for name, value in pod_limits(pod).items()
        if own.get(name) or all(limits.get(name) for limits in containers)
    }


def container_total(pod: core.Pod, part: Callable[[core.ResourceRequirements], Mapping[str, Quantity]]) -> Amounts:
    """The total of all containers' requests or limits, which ``part`` returns."""
    total: Amounts = {}
    for spec in pod.spec.containers:
        _add(total, amounts(part(spec.resources)))
    beside: Amounts = {}
    peak: Amounts = {}
    for spec in pod.spec.initContainers:
        own = amounts(part(spec.resources))
        if spec.restartPolicy == "Always":
            _add(total, own)
            _add(beside, own)
            own = {}
        _raise_to(peak, {name: own.get(name, 0) + beside.get(name, 0) for name in {*own, *beside}})
    _raise_to(total, peak)
    return total


def scoring_requests(pod: core.Pod) -> tuple[int, int]:
    """(millicores, bytes) that the pod is expected to use: requests, and a guess for containers that state none."""
    if pod.spec.resources.requests:
        total, count = pod_requests(pod), len(pod.spec.containers)
        return total.get("cpu", count * UNSTATED_CPU_MILLI), total.get("memory", count * UNSTATED_MEMORY_BYTES)
    cpu = memory = 0
    for spec in pod.spec.containers:
        own = amounts(spec.resources.requests)
        cpu += own.get("cpu", UNSTATED_CPU_MILLI)
        memory += own.get("memory", UNSTATED_MEMORY_BYTES)
    return cpu, memory


def _add(total: Amounts, more: Amounts) -> None:
    for name, value in more.items():
        total[name] = total.get(name, 0) + value


def _raise_to(total: Amounts, floor: Amounts) -> None:
    for name, value in floor.items():
        total[name] = max(total.get(name, 0), value)
