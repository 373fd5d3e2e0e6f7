"""Decides how to undo a change to one object, for ``ctl undo`` and the web UI.

The objects are JSON documents, because the web UI has no schemas of custom kinds. This module is pure (it does no I/O).
"""

import re
from collections.abc import Sequence, Set
from typing import Any, NamedTuple

from knarr.control.commands.messages import Refusal
from knarr.control.commands.revert import SUPPLIED, RevertConflict, body, for_recreation, revert_change
from knarr.protos.knarr import insight_pb2 as pb

Document = dict[str, Any]

COMPONENTS = "system:"
DEV_IMAGE = re.compile(r"[\w./:-]+:dev-[0-9a-f]{8}-[0-9a-f]{12}")
"""Matches the names of the images that ``ctl dev`` builds."""

CLAIM = ("v1", "PersistentVolumeClaim")
STATEFUL_SET = ("apps/v1", "StatefulSet")
CONTAINING = {("v1", "Namespace"), ("apiextensions.k8s.io/v1", "CustomResourceDefinition")}
"""The kinds whose deletion also deletes the objects that they contain."""


class Undo(NamedTuple):
    """A plan to replace the object ``current`` with ``desired``. In both fields, None means that there is no object."""

    current: Document | None
    desired: Document | None
    versions: frozenset[str]
    """The resource versions of the writes that this plan reverts."""
    kept_because: str = ""
    """The reason why the object must be left unchanged, or an empty string if the undo can proceed."""
    deleted: Document | None = None
    """If the plan recreates the object, its state before the deletion began."""
    first_version: str = ""
    """The resource version of the write with which the reverted change began."""


def decide_undo(
    title: str, past: Sequence[pb.Version], states: Sequence[Document | None], versions: Set[str] = frozenset()
) -> Undo:
    """Decide how to revert the given resource versions of an object, or its last change if ``versions`` is empty.

    ``past`` lists the writes to the object, oldest first. ``states`` lists the object's content after each write, with
    None for a deletion. Raises Refusal.
    """
    if versions:
        indexes = [at for at, version in enumerate(past) if version.resource_version in versions]
    else:
        indexes = [at for at in range(len(past)) if _is_change(past, states, at)][-1:]
    if not indexes or (indexes[0] == 0 and past[0].verb != "create"):
        raise Refusal(f"{title}: there is no change to undo in the retained history")
    first_version = past[indexes[0]].resource_version
    reverted = frozenset(past[at].resource_version for at in indexes)
    before = states[indexes[0] - 1] if indexes[0] else None
    after = states[indexes[-1]]
    now = states[-1]
    if now is None:
        if after is not None and not _is_deleting(after):  # a later change has deleted the object
            return Undo(None, None, reverted)
        known = [(at, state) for at, state in enumerate(states) if state is not None]
        intact = [(at, state) for at, state in known if not _is_deleting(state)]
        at, deleted = (intact or known)[-1]
        return Undo(None, recreate(title, known[-1][1]), reverted, "", deleted, past[at + 1].resource_version)
    after = _require_same(title, after, now)
    if before is None:
        later = [version for version in past[indexes[-1] + 1 :] if not is_component(version)]
        if later:
            raise Refusal(
                f"{title} was changed by {author_of(later[-1])} after it was created: 'ctl delete' deletes it"
            )
        return Undo(now, None, reverted, reason_to_keep(now, None))
    desired = revert_update(title, before, after, now)
    return Undo(now, desired, reverted, reason_to_keep(now, desired), first_version=first_version)


def revert_update(title: str, before: Document, after: Document, now: Document) -> Document:
    """Return the current object, ``now``, with the change from ``before`` to ``after`` reverted. Raises Refusal."""
    _require_same(title, after, now)
    if type_of(now) == CLAIM and _uid(before) != _uid(now):
        raise Refusal(f"{title} was replaced by an empty claim, and its data cannot be restored")
    try:
        return revert_change(before, after, now)
    except RevertConflict as err:
        raise Refusal(f"{title}: a later change to {err} would be lost: use 'ctl edit' instead") from err


def _require_same(title: str, after: Document | None, now: Document) -> Document:
    """Check that ``now`` has the same UID as ``after`` and is not being deleted, and return ``after``.

    Raises Refusal otherwise.
    """
    if after is None or _uid(after) != _uid(now):
        raise Refusal(f"{title} was deleted, but there is a new one of this name: delete that first")
    if _is_deleting(now):
        raise Refusal(f"{title} is being deleted, which cannot be stopped: undo it when it is gone")
    return after


def _is_change(past: Sequence[pb.Version], states: Sequence[Document | None], at: int) -> bool:
    """Whether ``past[at]`` is a deletion or a user's change, as opposed to a status update or a component's write."""
    before, after = states[at - 1] if at else None, states[at]
    if past[at].verb == "delete":
        return True
    if is_component(past[at]) or (at == 0 and past[0].verb != "create"):
        return False
    return before is None or after is None or body(before) != body(after)


def recreate(title: str, last: Document) -> Document:
    """Return the object to create in place of the deleted object ``last``. Raises Refusal."""
    if owner := controller_of(last):
        raise Refusal(
            f"{title} belonged to {owner['kind']} {owner['name']}, which decides whether to replace it: "
            "undo a change to that"
        )
    return for_recreation(last)


def reason_to_keep(current: Document, desired: Document | None) -> str:
    """Return why it is unsafe to revert ``current`` to ``desired`` (None for a deletion), or "" if it is safe."""
    if SUPPLIED in current["metadata"].get("annotations", ()):
        lost_keys = set(current.get("data", ())) - set((desired or {}).get("data", ()))
        if desired is None or lost_keys:
            return "'ctl dev' has supplied it, and data or other projects may depend on it"
    if desired is None and has_data(current):
        return "deleting it could delete data"
    if desired is not None and deletes_claims(current, desired):
        return "scaling it down would delete the claims of its pods"
    return ""


def deletes_claims(current: Document, desired: Document) -> bool:
    """Whether an update removes pods from a StatefulSet that then deletes their claims."""
    if type_of(desired) != STATEFUL_SET or not desired.get("spec", {}).get("volumeClaimTemplates"):
        return False
    policy = desired["spec"].get("persistentVolumeClaimRetentionPolicy", {})
    return policy.get("whenScaled") == "Delete" and _scales_down(current, desired)


def removes_pods(current: Document, desired: Document) -> bool:
    """Whether an update of a workload makes its controller delete or replace pods."""
    if "template" not in current.get("spec", {}) or current["spec"].get("replicas") == 0:
        return False
    return _scales_down(current, desired) or current["spec"]["template"] != desired["spec"].get("template")


def _scales_down(current: Document, desired: Document) -> bool:
    def ordinals(obj: Document) -> range:
        start = obj["spec"].get("ordinals", {}).get("start", 0)
        return range(start, start + obj["spec"].get("replicas", 1))

    before = ordinals(current)
    after = ordinals(desired)
    return bool(before) and (after.start > before.start or after.stop < before.stop)


def has_data(obj: Document) -> bool:
    """Whether deleting the object could delete the data of a volume."""
    spec = obj.get("spec", {})
    if type_of(obj) == STATEFUL_SET:
        return bool(spec.get("persistentVolumeClaimRetentionPolicy", {}).get("whenDeleted") == "Delete")
    if type_of(obj) == CLAIM:
        return bool(spec.get("volumeName"))
    return type_of(obj) == ("v1", "PersistentVolume") and bool(spec.get("claimRef", {}).get("uid"))


def earlier_dev_images(current: object, desired: object) -> set[str]:
    """Return the images built by ``ctl dev`` that ``desired`` uses but ``current`` does not.

    These images may no longer exist, because ``ctl dev`` removes old builds.
    """
    return set(DEV_IMAGE.findall(str(desired))) - set(DEV_IMAGE.findall(str(current)))


def is_component(version: pb.Version) -> bool:
    """Whether a cluster component, rather than a user, wrote this version of an object.

    A write that has a trace ID is attributed to a user's command, even if it was made under a component's name.
    """
    return version.user.startswith(COMPONENTS) and not version.trace_id


def author_of(version: pb.Version) -> str:
    """Return a version's author as "USER (PROGRAM)", or as "USER" if the user name already identifies the program."""
    if not version.user:
        return "<unknown>"
    name = version.user.removeprefix(COMPONENTS)
    return f"{name} ({version.program})" if version.program and version.program not in name else name


def controller_of(obj: Document) -> Document | None:
    """Return the reference to the owner that controls the object, if there is one."""
    return next((owner for owner in obj["metadata"].get("ownerReferences", ()) if owner.get("controller")), None)


def type_of(obj: Document) -> tuple[str, str]:
    """Return the object's API version and kind."""
    return obj["apiVersion"], obj["kind"]


def _uid(obj: Document) -> str:
    return str(obj["metadata"].get("uid", ""))


def _is_deleting(obj: Document) -> bool:
    return bool(obj["metadata"].get("deletionTimestamp"))
