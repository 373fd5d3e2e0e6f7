"""Derive the missing pod-level requests and limits (``spec.resources``) from a pod's containers.

Unlike other defaults, these are set only when a pod is created or resized, and only after admission, so that they
include the containers that webhooks add. Source: DefaultPodLevelResources in Kubernetes' pkg/api/pod/util.go.

This module is pure (it does no I/O).
"""

from operator import attrgetter

from knarr.control.api.formats import quantity
from knarr.control.api.pods.qos import RESOURCES
from knarr.control.api.pods.resources import HUGE_PAGES, amount, container_total, has_pod_level
from knarr.protos.k8s import core_v1_pb2 as core


def default_pod_level(pod: core.Pod) -> None:
    """Complete the pod-level resources of a pod that has any. A request gets a limit if every container has one."""
    if not has_pod_level(pod):
        return
    default_pod_level_requests(pod)
    spec = pod.spec
    ephemeral = [container.ephemeralContainerCommon for container in spec.ephemeralContainers]
    limits = [container.resources.limits for container in (*spec.initContainers, *spec.containers)]
    limits += [container.resources.limits for container in ephemeral]
    for name, total in container_totals(pod, "limits").items():
        is_missing = name in spec.resources.requests and name not in spec.resources.limits
        if is_missing and _is_supported(name) and all(name in amounts for amounts in limits):
            request = spec.resources.requests[name].string
            spec.resources.limits[name].string = request if amount(name, request) > amount(name, total) else total


def default_pod_level_requests(pod: core.Pod) -> None:
    """Set the missing pod-level requests to the containers' total, or else to the limit. Also limit huge pages."""
    requests = pod.spec.resources.requests
    limits = pod.spec.resources.limits
    for name, total in container_totals(pod, "limits").items():
        if name.startswith(HUGE_PAGES) and name not in requests and name not in limits:
            limits[name].string = total
    for name, total in container_totals(pod, "requests").items():
        if name in RESOURCES and name not in requests:
            requests[name].string = total
    for name, limit in limits.items():
        if name not in requests and _is_supported(name):
            requests[name].CopyFrom(limit)


def _is_supported(name: str) -> bool:
    return name in RESOURCES or name.startswith(HUGE_PAGES)


def container_totals(pod: core.Pod, field: str) -> dict[str, str]:
    """Return the containers' total requests or limits, each in the notation of the first container that sets it."""
    part = attrgetter(field)
    parts = [part(container.resources) for container in (*pod.spec.containers, *pod.spec.initContainers)]
    totals = {}
    for name, total in container_total(pod, part).items():
        first = next(amounts[name].string for amounts in parts if name in amounts)
        notation = "binary" if first.endswith("i") else "decimal"
        totals[name] = quantity.format_milli(total) if name == "cpu" else quantity.format_value(total, notation)
    return totals
