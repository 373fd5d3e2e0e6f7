"""Helpers for objects of any kind: keys, owners, conditions, copies and comparison."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Protocol

from knarr.control.api.formats import times
from knarr.control.api.kind import MessageLike
from knarr.control.api.kinds import by_message
from knarr.control.api.serialization.encode import encode
from knarr.control.api.serialization.fields import Field, fields_of
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta, OwnerReference, Time
lazy from knarr.protos.k8s.core_v1_pb2 import Pod

GRACE_S_MAX = (2**63 - 1) // 10**9
"""The maximum grace period (292 years). In Kubernetes, a longer one overflows and gives a wrong deletionTimestamp."""


class ApiObject(MessageLike, Protocol):
    """An API object of any kind: a message with metadata."""

    @property
    def metadata(self) -> ObjectMeta: ...


class Condition(Protocol):
    """The fields that the status conditions of all kinds have."""

    type: str
    status: str
    reason: str
    message: str

    @property
    def lastTransitionTime(self) -> Time: ...


class Conditions(Protocol):
    """A repeated field of conditions."""

    def __iter__(self) -> Iterator[Condition]: ...
    def add(self, *, type: str) -> Condition: ...


def key(obj: ApiObject) -> str:
    """Return the object's key, which is ``namespace/name``, or just ``name`` if the object is cluster-scoped."""
    meta = obj.metadata
    return f"{meta.namespace}/{meta.name}" if meta.namespace else meta.name


def split_key(text: str) -> tuple[str, str]:
    """Split an object key into (namespace, name). The namespace is empty for cluster-scoped objects."""
    namespace, _, name = text.rpartition("/")
    return namespace, name


def describe(obj: ApiObject) -> str:
    """Return the object's kind and name for use in logs and messages, such as ``Pod default/web``."""
    return f"{by_message(obj).kind} {key(obj)}"


def copy_of[MessageT: MessageLike](obj: MessageT) -> MessageT:
    """Return a deep copy. Objects from informers and caches are shared, so copy them before changing them."""
    other = type(obj)()
    other.CopyFrom(obj)
    return other


def is_deleting(obj: ApiObject) -> bool:
    """True once the object is marked for deletion."""
    return obj.metadata.HasField("deletionTimestamp")


def controller_of(obj: ApiObject) -> OwnerReference | None:
    """Return the owner reference that points to the object's controller, or None if there is no controller."""
    return next((owner for owner in obj.metadata.ownerReferences if owner.controller), None)


def is_controlled_by(obj: ApiObject, owner: ApiObject) -> bool:
    """Whether ``owner`` (by uid) is the object's controller."""
    controller = controller_of(obj)
    return controller is not None and controller.uid == owner.metadata.uid


def owner_reference(owner: ApiObject, controller: bool = True) -> OwnerReference:
    """Return an owner reference that points to ``owner``."""
    kind = by_message(owner)
    return OwnerReference(
        apiVersion=kind.api_version,
        kind=kind.kind,
        name=owner.metadata.name,
        uid=owner.metadata.uid,
        controller=controller,
        blockOwnerDeletion=True,
    )


def find_condition[ConditionT: Condition](conditions: Iterable[ConditionT], type_: str) -> ConditionT | None:
    """Return the condition with the given type, or None if it is missing."""
    return next((condition for condition in conditions if condition.type == type_), None)


def condition_is(conditions: Iterable[Condition], type_: str, status: str = "True") -> bool:
    """Return whether the condition ``type_`` has the given status. A missing condition counts as Unknown."""
    condition = find_condition(conditions, type_)
    return (condition.status if condition else "Unknown") == status


def set_condition(conditions: Conditions, type_: str, status: str, reason: str = "", message: str = "") -> bool:
    """Add or update a condition, and return whether anything changed.

    ``lastTransitionTime`` is updated only if the status changes.
    """
    condition = find_condition(conditions, type_)
    if condition is not None and (condition.status, condition.reason, condition.message) == (status, reason, message):
        return False
    if condition is None:
        condition = conditions.add(type=type_)
    if condition.status != status:
        condition.lastTransitionTime.CopyFrom(times.now())
    condition.status = status
    condition.reason = reason
    condition.message = message
    return True


def set_pod_condition(pod: Pod, type_: str, status: str, reason: str = "", message: str = "") -> None:
    """Set one condition of a pod, with the pod's generation as its observedGeneration."""
    set_condition(pod.status.conditions, type_, status, reason, message)
    if condition := find_condition(pod.status.conditions, type_):
        condition.observedGeneration = pod.metadata.generation


def pod_is_ready(pod: Pod) -> bool:
    """Whether the pod's Ready condition is True."""
    return condition_is(pod.status.conditions, "Ready")


def pod_is_finished(pod: Pod) -> bool:
    """Whether no container of the pod will run again."""
    return pod.status.phase in ("Succeeded", "Failed")


def labels_of(obj: ApiObject) -> Mapping[str, str]:
    """The labels as a mapping."""
    return obj.metadata.labels


def equal(one: MessageLike, other: MessageLike) -> bool:
    """Whether two messages have the same JSON form. An absent value therefore equals an explicit zero, as in Go.

    Every write calls this, and encoding both messages would take 16 times as long as comparing their fields. A test
    checks that the result agrees with ``encode``.
    """
    if one == other:
        return True
    fields = fields_of(one.DESCRIPTOR)
    if fields.special:
        return bool(encode(one) == encode(other))
    return all(_same(field, one, other) for field in fields.ordered)


def same_content(one: ApiObject, other: ApiObject) -> bool:
    """Whether two objects are equal, apart from their resourceVersion."""
    other = copy_of(other)
    other.metadata.resourceVersion = one.metadata.resourceVersion
    return equal(one, other)


def _same(field: Field, one: MessageLike, other: MessageLike) -> bool:
    """Whether a field is equivalent in two messages."""
    left, right = getattr(one, field.name), getattr(other, field.name)
    if left == right and not field.pointer:
        return True
    if field.map:
        return left.keys() == right.keys() and (
            all(equal(left[key], right[key]) for key in left) if field.message else dict(left) == dict(right)
        )
    if field.repeated:
        return len(left) == len(right) and bool(field.message) and all(map(equal, left, right, strict=False))
    if field.pointer and one.HasField(field.name) != other.HasField(field.name):
        return False
    return equal(left, right) if field.message else bool(left == right)


def newest_default(classes: Iterable[ApiObject], keys: Sequence[str]) -> str:
    """Return the name of the newest class in which one of the annotations ``keys`` is "true", or "" if there is none.

    Among classes of the same age, the first name wins.
    """
    marked = [obj.metadata for obj in classes if "true" in map(obj.metadata.annotations.get, keys)]
    return min(((-metadata.creationTimestamp.seconds, metadata.name) for metadata in marked), default=(0, ""))[1]
