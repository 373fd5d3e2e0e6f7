"""Decide whether a delete request removes an object immediately or only marks it for deletion.

A running pod gets a deletionTimestamp, and is removed when the kubelet deletes it again with a grace period of 0. An
object with finalizers also gets a deletionTimestamp, and is removed when its last finalizer is cleared.

Source: apiserver, registry/rest/delete.go.
"""

from dataclasses import dataclass, replace
from typing import Any

from knarr.control.api import errors
from knarr.control.api.kind import Kind
from knarr.control.api.meta import GRACE_S_MAX, ApiObject, copy_of, pod_is_finished, set_condition

FOREGROUND = "foregroundDeletion"
ORPHAN = "orphan"
CLEANUP = "customresourcecleanup.apiextensions.k8s.io"
"""The finalizer that keeps a CRD until all of its custom objects are deleted."""
ORPHANING_KINDS = ("Job", "ReplicationController")
"""Kinds whose pods are orphaned when an HTTP request has no propagation policy, for compatibility with old clients."""
ORPHAN_BY_DEFAULT = "OrphanByDefault"
"""An internal propagation policy that acts as Orphan, unless the object is terminating or has the foreground finalizer.
"""
GRACE_S = 30


@dataclass(frozen=True)
class Plan:
    """The outcome of a delete request.

    If ``removed`` is true, the object is deleted immediately. Otherwise ``marked`` is the updated object to store, or
    None if nothing changes.
    """

    removed: bool
    marked: Any | None = None


def plan_deletion(kind: Kind, obj: ApiObject, grace_s: int | None, propagation: str, now_s: int) -> Plan:
    """Decide how to delete an object at Unix time ``now_s``.

    If ``grace_s`` is None, the default grace period applies.
    """
    marked = copy_of(obj)
    _propagate(marked, propagation)
    if not obj.metadata.HasField("deletionTimestamp"):
        _mark(kind, marked, _grace(kind, obj, grace_s), now_s)
    elif grace_s is not None:  # without a grace period in the request, the pod keeps the one it has
        _shorten(marked, _grace(kind, obj, grace_s), now_s)
    if is_done(kind, marked):
        return Plan(removed=True, marked=marked if kind.native == "Pod" else None)
    return Plan(removed=False, marked=marked if marked != obj else None)


def check_uid(kind: Kind, obj: ApiObject, uid: str | None) -> None:
    """Raise Conflict if ``uid`` is not None and differs from the object's UID."""
    if uid is not None and uid != obj.metadata.uid:
        mismatch = f"the UID in the precondition ({uid}) does not match the UID in record ({obj.metadata.uid})"
        message = f"{mismatch}. The object might have been deleted and then recreated"
        raise errors.conflict(replace(kind, plural=kind.kind), obj.metadata.name, message)


def is_done(kind: Kind, obj: Any) -> bool:
    """Whether an object marked for deletion has no grace period and no finalizer left to wait for."""
    meta = obj.metadata
    if not meta.HasField("deletionTimestamp") or meta.deletionGracePeriodSeconds or meta.finalizers:
        return False
    return not (kind.native == "Namespace" and obj.spec.finalizers)


def _propagate(obj: ApiObject, propagation: str) -> None:
    finalizers = obj.metadata.finalizers
    if propagation == ORPHAN_BY_DEFAULT:
        propagation = "" if FOREGROUND in finalizers or obj.metadata.HasField("deletionTimestamp") else "Orphan"
    finalizer = {"Foreground": FOREGROUND, "Orphan": ORPHAN}.get(propagation)
    for other in (FOREGROUND, ORPHAN):
        if propagation and other in finalizers and other != finalizer:
            finalizers.remove(other)
    if finalizer and finalizer not in finalizers:
        finalizers.append(finalizer)


def _grace(kind: Kind, obj: Any, grace_s: int | None) -> int:
    if kind.native != "Pod" or not obj.spec.nodeName or pod_is_finished(obj):
        return 0
    if grace_s is None:
        has_period = obj.spec.HasField("terminationGracePeriodSeconds")
        grace_s = obj.spec.terminationGracePeriodSeconds if has_period else GRACE_S
    return min(grace_s, GRACE_S_MAX) if grace_s >= 0 else 1


def _mark(kind: Kind, obj: Any, grace: int, now_s: int) -> None:
    obj.metadata.deletionTimestamp.seconds = now_s + grace
    obj.metadata.deletionGracePeriodSeconds = grace
    if obj.metadata.generation:
        obj.metadata.generation += 1
    if kind.native == "Namespace":
        obj.status.phase = "Terminating"
        obj.metadata.ClearField("deletionGracePeriodSeconds")
    if kind.native == "CustomResourceDefinition":
        obj.metadata.finalizers.append(CLEANUP)
        message = "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon"
        set_condition(obj.status.conditions, "Terminating", "True", "InstanceDeletionPending", message)


def _shorten(obj: ApiObject, grace: int, now_s: int) -> None:
    meta = obj.metadata
    if grace < meta.deletionGracePeriodSeconds:
        meta.deletionTimestamp.seconds -= meta.deletionGracePeriodSeconds - grace
        meta.deletionGracePeriodSeconds = grace
        if meta.deletionTimestamp.seconds < now_s:  # the shorter period is over already
            meta.deletionTimestamp.seconds = now_s
            meta.deletionGracePeriodSeconds = min(grace, 1)
