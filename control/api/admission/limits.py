"""Limit ranges: default requests and limits for containers, and checks against minimum and maximum.

Source: Kubernetes' LimitRanger admission plugin, whose error messages this module repeats.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.formats.quantity import parse
from knarr.control.api.pods.resources import Amounts, pod_limits, pod_requests, text_of
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.protos.k8s.resource_pb2 import Quantity

Texts = Mapping[str, str]
"""A resource list with its quantities as strings."""


def apply_defaults(pod: core.Pod, ranges: Iterable[core.LimitRange]) -> None:
    """Give every container the default requests and limits that it does not set itself."""
    for item in _items(ranges, "Container"):
        for container in (*pod.spec.initContainers, *pod.spec.containers):
            check_budget()
            for resources, defaults in (
                (container.resources.requests, item.defaultRequest),
                (container.resources.limits, item.default),
            ):
                for name, value in defaults.items():
                    if name not in resources:
                        resources[name].CopyFrom(value)


def violations(obj: core.Pod | core.PersistentVolumeClaim, ranges: Iterable[core.LimitRange]) -> list[str]:
    """Return a message for each way in which a pod or PVC violates the LimitRanges."""
    ranges = list(ranges)
    if not ranges:
        return []
    if isinstance(obj, core.PersistentVolumeClaim):
        requests = _texts(obj.spec.resources.requests)
        return [
            reason
            for item in _items(ranges, "PersistentVolumeClaim")
            for reason in _item_violations(item, requests, None)
        ]
    reasons = [
        reason
        for item in _items(ranges, "Container")
        for container in (*obj.spec.initContainers, *obj.spec.containers)
        for reason in _item_violations(item, _texts(container.resources.requests), _texts(container.resources.limits))
    ]
    sums = _format_amounts(pod_requests(obj)), _format_amounts(pod_limits(obj))
    return reasons + [reason for item in _items(ranges, "Pod") for reason in _item_violations(item, *sums)]


def _items(ranges: Iterable[core.LimitRange], type_: str) -> Iterator[core.LimitRangeItem]:
    return (item for limit_range in ranges for item in limit_range.spec.limits if item.type == type_)


def _texts(resources: Mapping[str, Quantity]) -> Texts:
    return {name: value.string for name, value in resources.items()}


def _format_amounts(amounts: Amounts) -> Texts:
    return {name: text_of(name, value) for name, value in amounts.items()}


def _item_violations(item: core.LimitRangeItem, requests: Texts, limits: Texts | None) -> Iterator[str]:
    """Yield a message for each violation of one LimitRange item. ``limits`` is None when checking a PVC."""
    check_budget()
    for name, bound in sorted(item.max.items()):
        message = f"maximum {name} usage per {item.type} is {bound.string}"
        if limits is not None and name not in limits:
            yield f"{message}.  No limit is specified"
        elif over := _out_of_bounds(name, bound.string, requests, limits or {}, 1):
            yield f"{message}, but {over}"
    for name, bound in sorted(item.min.items()):
        message = f"minimum {name} usage per {item.type} is {bound.string}"
        if name not in requests:
            yield f"{message}.  No request is specified"
        elif under := _out_of_bounds(name, bound.string, requests, limits or {}, -1):
            yield f"{message}, but {under}"
    for name, bound in sorted(item.maxLimitRequestRatio.items()):
        message = f"{name} max limit to request ratio per {item.type} is {bound.string}"
        request, limit = (parse(texts.get(name, "0")) for texts in (requests, limits or {}))
        if not request or not limit:
            missing = "limit" if request else "request"
            yield f"{message}, but no {missing} is specified or {missing} is 0"
        elif limit / request > parse(bound.string):
            yield f"{message}, but provided ratio is {float(limit / request):f}"


def _out_of_bounds(name: str, bound: str, requests: Texts, limits: Texts, sign: int) -> str:
    """Describe the limit or request that violates ``bound``, or return "" if both comply.

    ``sign`` is 1 if the bound is a maximum, and -1 if it is a minimum.
    """
    both = (("limit", limits), ("request", requests))
    for label, texts in both if sign > 0 else reversed(both):
        if name in texts and (parse(texts[name]) - parse(bound)) * sign > 0:
            return f"{label} is {texts[name]}"
    return ""
