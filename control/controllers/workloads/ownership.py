"""Pod ownership rules: which pods belong to an owner, which of them count, and how to build new ones.

This module is pure (it does no I/O).
"""

import math
from collections.abc import Callable, Iterable
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.formats.selectors import Selector, from_labels, from_message
from knarr.formats.units import saturated_int
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.intstr_pb2 import IntOrString

Owner = core.ReplicationController | apps.ReplicaSet | apps.DaemonSet | apps.StatefulSet | batch.Job


def selector_of(owner: Owner) -> Selector:
    """The selector of ``owner``, or its template's labels when a ReplicationController has none."""
    if isinstance(owner, core.ReplicationController):
        return from_labels(owner.spec.selector or owner.spec.template.metadata.labels)
    return from_message(owner.spec.selector)


class Claim(NamedTuple):
    """An owner's pods. ``adopt`` lists the pods to add an owner reference to, and ``release`` the pods to remove it
    from.
    """

    owned: list[core.Pod]
    adopt: list[core.Pod]
    release: list[core.Pod]


def claim(owner: Owner, pods: Iterable[core.Pod]) -> Claim:
    """Decide which pods ``owner`` keeps, adopts and releases. Pods of another controller are ignored."""
    selector = selector_of(owner)
    owned: list[core.Pod] = []
    adopt: list[core.Pod] = []
    release: list[core.Pod] = []
    for pod in pods:
        controller = meta.controller_of(pod)
        matches = selector.matches(pod.metadata.labels)
        if controller is not None and controller.uid == owner.metadata.uid:
            (owned if matches else release).append(pod)
        elif controller is None and matches and is_active(pod) and not meta.is_deleting(owner):
            adopt.append(pod)
            owned.append(pod)
    return Claim(owned, adopt, release)


def is_active(pod: core.Pod) -> bool:
    """Return whether a pod is neither finished nor terminating."""
    return not meta.pod_is_finished(pod) and not meta.is_deleting(pod)


def available_in(pod: core.Pod, min_ready_s: int, now: float) -> float | None:
    """Return the seconds until a pod is available (0 or less if it already is), or None if the pod is not ready."""
    since = ready_since(pod)
    if since is None:
        return None
    return since + min_ready_s - now if min_ready_s else 0.0


def ready_since(pod: core.Pod) -> float | None:
    """Return the time at which the pod became ready, or None if the pod is not ready."""
    condition = meta.find_condition(pod.status.conditions, "Ready")
    if condition is None or condition.status != "True":
        return None
    return float(condition.lastTransitionTime.seconds)


def pod_from(owner: Owner, template: core.PodTemplateSpec) -> core.Pod:
    """A new pod from ``template``, owned by ``owner``. The apiserver completes its name."""
    pod = core.Pod(spec=template.spec)
    pod.metadata.generateName = f"{owner.metadata.name}-"
    pod.metadata.namespace = owner.metadata.namespace
    pod.metadata.labels.update(template.metadata.labels)
    pod.metadata.annotations.update(template.metadata.annotations)
    pod.metadata.finalizers.extend(template.metadata.finalizers)
    pod.metadata.ownerReferences.append(meta.owner_reference(owner))
    return pod


def slow_start_batches(number: int, first: int = 1) -> Iterable[int]:
    """Split ``number`` into slow-start batch sizes of 1, 2, 4 and so on.

    This way, only one request fails if a quota rejects the pods.
    """
    size = first
    while number > 0:
        yield min(size, number)
        number -= size
        size *= 2


def scaled_value(value: IntOrString, of: int, rounding: Callable[[float], int] = math.ceil) -> int:
    """Resolve an integer or a percentage to a number. Percentages are relative to the total ``of``."""
    return min(rounding(saturated_int(value.strVal.rstrip("%")) * of / 100), 2**31 - 1) if value.type else value.intVal
