"""Resource quotas: how much objects use, and whether another object still fits.

Amounts are integers, millicores for cpu. Source: Kubernetes' page on quotas and its admission plugin.

This module is pure (it does no I/O).
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from knarr.control.api import meta
from knarr.control.api.formats.selectors import Requirement
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KNOWN, Kinds
from knarr.control.api.pods.qos import qos_class
from knarr.control.api.pods.resources import Amounts, amount, amounts, has_pod_level, pod_limits, pod_requests, text_of
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from collections.abc import Sequence

    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s.resource_v1_pb2 import DeviceRequest, DeviceSubRequest, ExactDeviceRequest

MEASURED = ("Pod", "Service", "PersistentVolumeClaim", "ResourceClaim")
"""The kinds for which quotas track more than the number of objects, such as CPU or storage."""
ALL_DEVICES = 32
"""The number of devices charged to a quota for ``allocationMode: All``. It is the maximum for one claim."""
MUST_BE_SPECIFIED = ("cpu", "memory")
CLAIM_SCOPE = "VolumeAttributesClass"
"""The only quota scope that applies to PVCs. All other scopes apply to pods."""


def applies_to(quota: core.ResourceQuota, kind: Kind) -> bool:
    """Whether the quota may limit objects of ``kind``."""
    return kind.native in MEASURED or kind.plural in quota.spec.hard or f"count/{kind.resource}" in quota.spec.hard


Scopes = tuple[str, frozenset[tuple[str, str]]]
"""An object's kind, and the quota scopes that the object belongs to as (scope name, value) pairs."""
Usage = Iterable[tuple[tuple[Scopes, str], int]]
"""Quota usage as ``((scopes, resource name), amount)`` pairs. An example of a resource name is ``limits.cpu``."""


def usage_of(obj: ApiObject) -> Usage:
    """Return the quota usage of a Pod, Service, PersistentVolumeClaim or ResourceClaim."""
    scopes = _scopes(obj)
    return [((scopes, name), value) for name, value in _object_usage(obj, KNOWN)]


def expiring_usage_of(pod: core.Pod) -> Iterator[tuple[tuple[int, Scopes, str], int]]:
    """Yield the usage of a deleted pod as ``((Unix time at which it stops counting, scopes, resource name), amount)``.

    The usage expires so that a pod that is stuck on a lost node can be replaced. Like Kubernetes, this adds the grace
    period to the deletionTimestamp, which already includes it once. ``count/pods`` never expires.
    """
    if meta.is_deleting(pod):
        expiry_s = pod.metadata.deletionTimestamp.seconds + pod.metadata.deletionGracePeriodSeconds
        scopes = _scopes(pod)
        yield from (((expiry_s, scopes, name), value) for name, value in _pod_usage(pod))


def usage_by_count(kind: Kind, count: int) -> Usage:
    """Return the quota usage of ``count`` objects, for a kind where only the number of objects is limited."""
    return [((("", frozenset()), name), count) for name in _counts(kind)]


def used(quota: core.ResourceQuota, usage: Usage) -> Amounts:
    """Return the amount used of each resource in a quota. ``usage`` must cover all objects in the namespace."""
    total: Counter[str] = Counter(dict.fromkeys(quota.spec.hard, 0))
    for (scopes, name), value in usage:
        if name in total and _covers(quota, scopes):
            total[name] += value
    return total


def status_of(quota: core.ResourceQuota, used_amounts: Amounts) -> core.ResourceQuotaStatus:
    """Build a ResourceQuota's status from its hard limits and the amounts in use."""
    status = core.ResourceQuotaStatus(hard=quota.spec.hard)
    for name, value in used_amounts.items():
        status.used[name].string = text_of(_resource_of(name), value)
    return status


def violation(
    quota: core.ResourceQuota, obj: ApiObject, others: Usage, kinds: Kinds = KNOWN, old: ApiObject | None = None
) -> str:
    """Return an error message if ``obj`` would violate the quota, and otherwise "".

    ``others`` is the namespace's current usage. For an update, that usage includes ``old``, the object being replaced.
    """
    if not _covers(quota, _scopes(obj)):
        return ""
    if old is None and (missing := _unspecified_resources(quota, obj)):
        return f"failed quota: {quota.metadata.name}: must specify {'; '.join(missing)}"
    hard = {name: amount(_resource_of(name), value.string) for name, value in quota.spec.hard.items()}
    before = dict(_object_usage(old, kinds)) if old is not None and _covers(quota, _scopes(old)) else {}
    growth = {name: value - before.get(name, 0) for name, value in _object_usage(obj, kinds)}
    requested = {name: value for name, value in growth.items() if name in hard and value > 0}
    used_amounts = used(quota, others)
    over = sorted(name for name in requested if used_amounts[name] + requested[name] > hard[name])
    if not over:
        return ""
    details = (
        f"{title}: " + ",".join(f"{name}={text_of(_resource_of(name), values[name])}" for name in over)
        for title, values in (("requested", requested), ("used", used_amounts), ("limited", hard))
    )
    return f"exceeded quota: {quota.metadata.name}, {', '.join(details)}"


def _resource_of(name: str) -> str:
    """Return the resource that a quota entry measures, such as ``cpu`` for ``limits.cpu``."""
    return name.rpartition(".")[2]


def _object_usage(obj: Any, kinds: Kinds) -> Iterator[tuple[str, int]]:
    """Yield (entry, amount) for each quota entry that ``obj`` uses. Each entry appears once."""
    kind = kinds.by_message(obj)
    yield from ((name, 1) for name in _counts(kind))
    if isinstance(obj, core.Pod):
        yield from _pod_usage(obj)
    if isinstance(obj, core.Service):
        yield "services.loadbalancers", int(obj.spec.type == "LoadBalancer")
        if obj.spec.type in ("NodePort", "LoadBalancer"):
            yield "services.nodeports", len(obj.spec.ports)
    if isinstance(obj, core.PersistentVolumeClaim):
        sizes = (obj.spec.resources.requests, obj.status.allocatedResources)  # a failed expansion still counts
        size = max(amounts(resources).get("storage", 0) for resources in sizes)
        of_class = f"{obj.spec.storageClassName}.storageclass.storage.k8s.io/"
        yield from (("requests.storage", size), (f"{of_class}requests.storage", size))
        yield f"{of_class}persistentvolumeclaims", 1
    if kind.native == "ResourceClaim":
        yield from _count_devices(obj.spec.devices.requests).items()


def _count_devices(requests: Iterable[DeviceRequest]) -> Counter[str]:
    """Return the most devices that a ResourceClaim's requests could get, keyed by quota resource name."""
    total: Counter[str] = Counter()
    for request in requests:
        largest: Counter[str] = Counter()
        options: Sequence[DeviceSubRequest | ExactDeviceRequest] = request.firstAvailable or [request.exactly]
        for option in options:
            count = ALL_DEVICES if option.allocationMode == "All" else option.count
            largest |= Counter({f"{option.deviceClassName}.deviceclass.resource.k8s.io/devices": count})
        total += largest
    return total


def _counts(kind: Kind) -> list[str]:
    """Return the quota resource names that count all objects of a kind.

    ``pods`` is not among them, because it excludes terminated pods.
    """
    return [f"count/{kind.resource}", *([] if kind.group or kind.native == "Pod" else [kind.plural])]


def _pod_usage(pod: core.Pod) -> Iterator[tuple[str, int]]:
    if meta.pod_is_finished(pod):
        return
    yield "pods", 1
    for name, value in pod_requests(pod).items():
        yield f"requests.{name}", value
        yield name, value
    for name, value in pod_limits(pod).items():
        yield f"limits.{name}", value


def _unspecified_resources(quota: core.ResourceQuota, obj: ApiObject) -> list[str]:
    """List the CPU and memory settings that the quota requires but some containers omit, with the container names.

    If the pod sets pod-level resources, its containers may omit these settings.
    """
    if not isinstance(obj, core.Pod) or has_pod_level(obj):
        return []
    missing = []
    containers = (*obj.spec.initContainers, *obj.spec.containers)
    for name in sorted(name for name in quota.spec.hard if _resource_of(name) in MUST_BE_SPECIFIED):
        part = "limits" if name.startswith("limits.") else "requests"
        container_names = sorted(c.name for c in containers if _resource_of(name) not in getattr(c.resources, part))
        missing += [f"{name} for: {','.join(container_names)}"] if container_names else []
    return missing


def _covers(quota: core.ResourceQuota, scopes: Scopes) -> bool:
    """Return whether an object with the given scopes matches all of the quota's scope requirements."""
    conditions = [
        *(Requirement(scope, "Exists") for scope in quota.spec.scopes),
        *(Requirement(e.scopeName, e.operator, frozenset(e.values)) for e in quota.spec.scopeSelector.matchExpressions),
    ]
    return all(
        scopes[0] == ("PersistentVolumeClaim" if condition.key == CLAIM_SCOPE else "Pod")
        and _is_in_scope(condition, scopes[1])
        for condition in conditions
    )


def _is_in_scope(condition: Requirement, scopes: frozenset[tuple[str, str]]) -> bool:
    """Return whether any of an object's scopes satisfies the requirement."""
    # A claim that is being modified has several VolumeAttributesClasses.
    candidates = [{name: value} for name, value in scopes if name == condition.key]
    return any(map(condition.matches, candidates or [{}]))


def _scopes(obj: ApiObject) -> Scopes:
    """Return the object's kind and the quota scopes that the object belongs to."""
    if isinstance(obj, core.PersistentVolumeClaim):
        names = (
            obj.spec.volumeAttributesClassName,
            obj.status.currentVolumeAttributesClassName,
            obj.status.modifyVolumeStatus.targetVolumeAttributesClassName,
        )
        return "PersistentVolumeClaim", frozenset((CLAIM_SCOPE, name) for name in names if name)
    if not isinstance(obj, core.Pod):
        return "", frozenset()
    spec = obj.spec
    scopes = {"Terminating" if spec.HasField("activeDeadlineSeconds") else "NotTerminating": ""}
    scopes["BestEffort" if qos_class(obj) == "BestEffort" else "NotBestEffort"] = ""
    if spec.priorityClassName:
        scopes["PriorityClass"] = spec.priorityClassName
    if any(term.namespaces or term.HasField("namespaceSelector") for term in _affinity_terms(spec.affinity)):
        scopes["CrossNamespacePodAffinity"] = ""
    return "Pod", frozenset(scopes.items())


def _affinity_terms(affinity: core.Affinity) -> Iterator[core.PodAffinityTerm]:
    for part in (affinity.podAffinity, affinity.podAntiAffinity):
        yield from part.requiredDuringSchedulingIgnoredDuringExecution
        yield from (item.podAffinityTerm for item in part.preferredDuringSchedulingIgnoredDuringExecution)
