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


def container_total(
    pod: core.Pod,
    part: Callable[[core.ResourceRequirements], Mapping[str, Quantity]],
    defaults: Amounts | None = None,
) -> Amounts:
    """Return the effective total over a pod's containers. ``part`` selects either the requests or the limits.

    ``defaults`` are the amounts of a container that does not specify a resource.
    """
    defaults = defaults or {}
    total: Amounts = {}
    for spec in pod.spec.containers:
        _add(total, defaults | amounts(part(spec.resources)))
    sidecars: Amounts = {}
    peak: Amounts = {}
    for spec in pod.spec.initContainers:
        current = defaults | amounts(part(spec.resources))
        if spec.restartPolicy == "Always":
            _add(total, current)
            _add(sidecars, current)
            current = {}
        _raise_to(peak, {name: current.get(name, 0) + sidecars.get(name, 0) for name in {*current, *sidecars}})
    _raise_to(total, peak)
    return total


def scoring_requests(pod: core.Pod) -> tuple[int, int]:
    """Return the pod's CPU millicores and memory bytes for node scoring, using defaults for missing requests."""
    defaults = {"cpu": DEFAULT_CPU_MILLI, "memory": DEFAULT_MEMORY_BYTES}
    pod_level: Amounts = {}
    if pod.spec.resources.requests:
        pod_level = amounts(pod.spec.resources.requests)
        defaults = {name: defaults[name] for name in defaults.keys() - pod_requests(pod)}
    total = container_total(pod, lambda resources: resources.requests, defaults) | pod_level
    if pod.spec.overhead:
        _add(total, amounts(pod.spec.overhead))
    return total.get("cpu", 0), total.get("memory", 0)


def with_held_requests(pod: core.Pod) -> core.Pod:
    """Return the pod with the requests that it occupies on its node, which differ from the spec during a resize.

    The larger of the old and the new request counts, unless the kubelet has rejected the resize as infeasible.
    """
    if pod.metadata.generation == 1:  # the spec has never changed
        return pod
    held = core.Pod()
    held.CopyFrom(pod)
    is_infeasible = any(c.type == "PodResizePending" and c.reason == "Infeasible" for c in pod.status.conditions)

    def hold(resources: core.ResourceRequirements, status: core.ContainerStatus | core.PodStatus | None) -> None:
        if status is None or not status.HasField("resources"):
            return
        requests = {} if is_infeasible else amounts(resources.requests)
        _raise_to(requests, amounts(status.resources.requests))
        _raise_to(requests, amounts(status.allocatedResources))
        resources.requests.clear()
        for name, value in requests.items():
            resources.requests[name].string = text_of(name, value)

    statuses = {status.name: status for status in (*pod.status.initContainerStatuses, *pod.status.containerStatuses)}
    for spec in long_running_containers(held):
        hold(spec.resources, statuses.get(spec.name))
    if held.spec.resources.requests:
        hold(held.spec.resources, pod.status)
        for name in set(held.spec.resources.requests) - set(pod.spec.resources.requests):
            del held.spec.resources.requests[name]
    return held


def long_running_containers(pod: core.Pod) -> list[core.Container]:
    """Return the pod's sidecars and regular containers."""
    return [*(spec for spec in pod.spec.initContainers if spec.restartPolicy == "Always"), *pod.spec.containers]


def _add(total: Amounts, addition: Amounts) -> None:
    for name, value in addition.items():
        total[name] = total.get(name, 0) + value


def _raise_to(total: Amounts, floor: Amounts) -> None:
    for name, value in floor.items():
        total[name] = max(total.get(name, 0), value)
