"""Verbs that only pods have: bind to a node, and evict within the disruption budgets."""

from dataclasses import replace
from functools import cache
from time import time

from knarr.control.api import errors, meta
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.cluster.events import scheduled
from knarr.control.api.fieldmanager import managedfields
from knarr.control.api.formats import selectors, times
from knarr.control.api.kinds import by_name
from knarr.control.api.validation.objectmeta import validate_annotations, validate_labels
from knarr.control.apiserver.admission import plugins, strategy
from knarr.control.apiserver.admission.admission import copy_topology_labels
from knarr.control.apiserver.identity import LOCAL, User
from knarr.control.apiserver.objects import ownership
from knarr.control.apiserver.objects.concurrency import has_dynamic_admission
from knarr.control.apiserver.objects.reader import select
from knarr.control.apiserver.objects.registry import NOW, DeleteOptions, Registry
from knarr.control.apiserver.objects.writes import WriteOptions
from knarr.control.apiserver.requests.request import Request
from knarr.control.apiserver.store.preconditions import NOTHING, Basis, Companion
from knarr.control.apiserver.store.storage import Changed, Storage, Stored, key_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import policy_v1_pb2 as policy
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta

PODS = by_name("pods")
BUDGETS = by_name("poddisruptionbudgets")
EVENTS = by_name("events")

NOT_RUNNING_PHASES = ("Pending", "Succeeded", "Failed")


async def mark_and_remove(storage: Storage, old: Stored, marked: core.Pod, basis: Basis) -> int:
    """Store the pod with a deletionTimestamp and then remove it, as kube-apiserver does.

    Test suites expect to see both watch events. A normal knarr cluster skips the extra write.
    """
    revision = await storage.replace(PODS, old.key, marked, old.revision, basis=basis)
    try:
        return await storage.delete(PODS, old.key, revision)
    except Changed:  # any write of an object in this state removes it
        return revision


async def bind(
    registry: Registry,
    namespace: str,
    pod: str,
    node: str,
    uid: str = "",
    user: User = LOCAL,
    with_event: bool = False,
    dry_run: bool = False,
    metadata: ObjectMeta | None = None,
) -> bool:
    """Assign a pod to a node. Raises Conflict if the pod is already assigned, has scheduling gates or is terminating.

    The labels and annotations in the Binding's ``metadata`` are copied to the pod. The node's topology labels take
    precedence.

    If ``with_event`` is true, a Scheduled event is stored in the same transaction, unless a webhook, policy or quota
    might reject it. Return whether the event was included.
    """
    with_event = with_event and not has_dynamic_admission(EVENTS, namespace, registry.feed)
    lease = await registry.events.lease() if with_event else 0

    def assign_node(old: core.Pod) -> core.Pod:
        if old.metadata.HasField("deletionTimestamp"):
            raise errors.conflict(PODS, pod, f"pod {pod} is being deleted, cannot be assigned to a host")
        if old.spec.nodeName:
            raise errors.conflict(PODS, pod, f"pod {pod} is already assigned to node {old.spec.nodeName!r}")
        if old.spec.schedulingGates:
            raise errors.conflict(PODS, pod, f"pod {pod} has non-empty .spec.schedulingGates")
        new: core.Pod = meta.copy_of(old)
        new.metadata.resourceVersion = ""
        new.metadata.uid = uid or new.metadata.uid
        new.spec.nodeName = node
        new.status.ClearField("nominatedNodeName")
        if metadata is not None:
            _copy_metadata(metadata, new)
        _add_topology_labels(registry, new)
        meta.set_condition(new.status.conditions, "PodScheduled", "True")
        return new

    async def review(old: core.Pod, new: core.Pod) -> None:
        binding = core.Binding(metadata=metadata, target={"kind": "Node", "name": node})
        binding.metadata.name, binding.metadata.namespace = pod, namespace
        await registry.admission.review(
            Request("create", PODS, namespace, pod, user, binding, None, "binding", dry_run)
        )
        new.spec.nodeName = binding.target.name or node
        _copy_metadata(binding.metadata, new)
        _add_topology_labels(registry, new)

    if not node:
        raise errors.invalid(
            PODS, pod, [errors.Cause("FieldValueRequired", "Required value: the node to bind to", "target.name")]
        )
    found = FieldErrors()
    found.invalid_for_each("target.name", node, names.dns_subdomain(node))
    if found.causes:
        raise errors.invalid(PODS, pod, found.causes)

    def scheduled_event(new: core.Pod) -> Basis:
        if not with_event:
            return NOTHING
        event = scheduled(new, new.spec.nodeName, time())
        now = times.now()
        managedfields.write(event, [_scheduled_entry()._replace(time_s=now.seconds)])
        strategy.prepare_create(EVENTS, event, now)
        key = key_of(EVENTS, namespace, event.metadata.name)
        return Basis(companions=(Companion(EVENTS, key, event, revision=0, lease=lease),))

    await registry.change(
        PODS,
        namespace,
        pod,
        assign_node,
        WriteOptions("binding", user, dry_run, owned=True, extra_operations=scheduled_event, review=review),
    )
    return with_event


def _add_topology_labels(registry: Registry, pod: core.Pod) -> None:
    if plugins.TOPOLOGY_LABELS in registry.admission.enabled:
        copy_topology_labels(pod, registry.feed)


def _copy_metadata(binding: ObjectMeta, pod: core.Pod) -> None:
    """Copy a Binding's labels and annotations to the pod. Raises Invalid if they are not valid."""
    pod.metadata.labels.update(binding.labels)
    pod.metadata.annotations.update(binding.annotations)
    # A pod with invalid metadata could no longer be updated.
    found = FieldErrors()
    validate_labels(binding.labels, "metadata.labels", found)
    validate_annotations(pod.metadata.annotations if binding.annotations else {}, "metadata.annotations", found)
    if found.causes:
        raise errors.invalid(PODS, pod.metadata.name, found.causes)


@cache
def _scheduled_entry() -> managedfields.Entry:
    """Return the managedFields entry for a Scheduled event, which is the same for every pod."""
    event = scheduled(core.Pod(), "node", 1.0)
    ownership.record_create(EVENTS, event, "kube-scheduler", 0)
    return managedfields.read(event)[0]


async def evict(
    registry: Registry,
    namespace: str,
    pod: str,
    options: DeleteOptions = NOW,
    user: User = LOCAL,
    sent: policy.Eviction | None = None,
) -> None:
    """Delete a pod if its disruption budget allows it, or else raise TooManyRequests.

    ``sent`` is the client's Eviction object, if any. Policies and webhooks see only the eviction, not the deletion.
    """
    eviction = sent or policy.Eviction()
    eviction.metadata.name, eviction.metadata.namespace = pod, namespace
    request = Request("create", PODS, namespace, pod, user, eviction, None, "eviction", options.dry_run)
    await registry.admission.review(request)
    obj = await registry.get(PODS, namespace, pod)
    registry.admission.check_deletion(Request("delete", PODS, namespace, pod, user, old=obj))  # before it costs budget
    if obj.status.phase not in NOT_RUNNING_PHASES and not meta.is_deleting(obj):
        await _spend_budget(registry, obj, options.dry_run)
    if not options.dry_run:
        status = WriteOptions("status", user, owned=True, review=_already_reviewed)
        await registry.change(PODS, namespace, pod, _with_disruption_target, status)
    options = replace(options, uid=options.uid or obj.metadata.uid, is_reviewed=True)
    await registry.delete(PODS, namespace, pod, options, user)


async def _already_reviewed(old: core.Pod, new: core.Pod) -> None:
    """Skip policies and webhooks, which have already approved the eviction."""


def _with_disruption_target(old: core.Pod) -> core.Pod:
    """Return a copy of the pod with the DisruptionTarget condition, which lets Jobs tell evictions from failures."""
    new: core.Pod = meta.copy_of(old)
    new.metadata.resourceVersion = ""
    reason = "EvictionByEvictionAPI"
    message = "Eviction API: evicting"
    meta.set_pod_condition(new, "DisruptionTarget", "True", reason, message)
    return new


async def _spend_budget(registry: Registry, pod: core.Pod, dry_run: bool) -> None:
    """Decrement ``disruptionsAllowed`` in the pod's PodDisruptionBudget, if the eviction counts against a budget."""
    budgets = (await registry.list(select(BUDGETS, pod.metadata.namespace, "", ""))).items
    covering = [budget for budget in budgets if selectors.covers(budget, pod.metadata.labels)]
    if len(covering) > 1:
        raise errors.InternalError(f"pod {meta.key(pod)} is covered by more than one disruption budget")
    if not covering or _is_free_to_evict(pod, covering[0]):
        return

    def decrement(old: policy.PodDisruptionBudget) -> policy.PodDisruptionBudget:
        if old.status.observedGeneration < old.metadata.generation:
            message = f"The disruption budget {old.metadata.name} is still being processed by the server."
            raise _eviction_denied(pod, message, retry_after_seconds=10)
        if old.status.disruptionsAllowed <= 0:
            raise _eviction_denied(pod, f"The disruption budget {old.metadata.name} {_shortfall_message(old.status)}")
        new: policy.PodDisruptionBudget = meta.copy_of(old)
        new.metadata.resourceVersion = ""
        new.status.disruptionsAllowed -= 1
        new.status.disruptedPods[pod.metadata.name].CopyFrom(times.now())
        return new

    name = covering[0].metadata.name
    try:
        options = WriteOptions("status", dry_run=dry_run, owned=True)
        await registry.change(BUDGETS, pod.metadata.namespace, name, decrement, options)
    except errors.Conflict as err:
        raise _eviction_denied(
            pod, "The disruption budget was changed by other evictions: try again", retry_after_seconds=1
        ) from err


def _is_free_to_evict(pod: core.Pod, budget: policy.PodDisruptionBudget) -> bool:
    """Return whether ``pod`` can be evicted without using up the disruption budget.

    This applies to an unready pod if enough other pods are healthy, or if the eviction policy is AlwaysAllow.
    """
    if meta.pod_is_ready(pod):
        return False
    always = budget.spec.unhealthyPodEvictionPolicy == "AlwaysAllow"
    return always or budget.status.currentHealthy >= budget.status.desiredHealthy > 0


def _shortfall_message(status: policy.PodDisruptionBudgetStatus) -> str:
    if status.currentHealthy <= status.desiredHealthy:
        return f"needs {status.desiredHealthy} healthy pods and has {status.currentHealthy} currently"
    return "does not allow evicting pods currently"


def _eviction_denied(pod: core.Pod, message: str, retry_after_seconds: int = 0) -> errors.TooManyRequests:
    """Build the error for a denied eviction.

    Set a retry delay only if waiting helps, because Go clients retry silently.
    """
    cause = errors.Cause("DisruptionBudget", message)
    details = replace(errors.about(PODS, pod.metadata.name, [cause]), retry_after_seconds=retry_after_seconds)
    return errors.TooManyRequests("Cannot evict pod as it would violate the pod's disruption budget.", details)
