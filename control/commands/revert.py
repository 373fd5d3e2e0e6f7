"""Reverts one change to an object without losing later ones.

A change is given as the object before and after it. Each field that it changed is reset to its former value, if the
field still has the value that the change set. Otherwise the field was modified later, and that modification is kept.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping
from copy import deepcopy
from typing import Any

USER_METADATA = ("labels", "annotations", "finalizers")
"""The metadata fields that users change. The server sets the others."""

SUPPLIED = "knarr.dev/supplied"
"""The annotation on an object, such as a Secret, that ``ctl dev`` created to fill in a missing dependency."""

TOKEN_TYPE = "kubernetes.io/service-account-token"
ACCOUNT_NAME = "kubernetes.io/service-account.name"
ACCOUNT_UID = "kubernetes.io/service-account.uid"

ABSENT = object()


class RevertConflict(Exception):
    """Reverting would overwrite later changes to the fields in ``paths``."""

    def __init__(self, paths: list[str]) -> None:
        super().__init__(", ".join(paths))
        self.paths = paths


def body(data: Mapping[str, Any]) -> dict[str, Any]:
    """The user-writable part of an object, without its status and the fields that the server sets."""
    metadata = {key: value for key, value in data.get("metadata", {}).items() if key in USER_METADATA}
    return {**{key: value for key, value in data.items() if key != "status"}, "metadata": metadata}


def revert_change(before: Mapping[str, Any], after: Mapping[str, Any], now: Mapping[str, Any]) -> dict[str, Any]:
    """Undo the change from ``before`` to ``after`` in the current object ``now``. Raises RevertConflict."""
    conflicts: list[str] = []
    result: dict[str, Any] = _revert("", body(before), body(after), body(now), conflicts)
    if conflicts:
        raise RevertConflict(conflicts)
    untouched = {key: value for key, value in now.get("metadata", {}).items() if key not in USER_METADATA}
    status = {"status": now["status"]} if "status" in now else {}
    return {**result, "metadata": {**untouched, **result["metadata"]}, **status}


def _revert(path: str, before: Any, after: Any, now: Any, conflicts: list[str]) -> Any:
    if before == after or now == before:
        return now
    if now == after:
        return before
    if all(isinstance(version, Mapping) for version in (before, after, now)):
        reverted = {}
        for key in [*now, *(key for key in before if key not in now)]:
            previous, updated, is_now = (version.get(key, ABSENT) for version in (before, after, now))
            value = _revert(f"{path}.{key}".lstrip("."), previous, updated, is_now, conflicts)
            if value is not ABSENT:
                reverted[key] = value
        return reverted
    if all(isinstance(version, list) for version in (before, after, now)) and len(before) == len(after) == len(now):
        return [
            _revert(f"{path}[{index}]", *items, conflicts)
            for index, items in enumerate(zip(before, after, now, strict=True))
        ]
    conflicts.append(path)
    return now


def for_recreation(data: Mapping[str, Any]) -> dict[str, Any]:
    """Prepare a deleted object for re-creation by removing its finalizers and the fields that the cluster has set."""
    result = deepcopy(dict(data))
    keys = ("labels", "annotations", "name", "namespace", "ownerReferences")
    metadata = result["metadata"] = {key: value for key, value in result.get("metadata", {}).items() if key in keys}
    group = data.get("apiVersion", "").rpartition("/")[0]
    # Keep a custom resource's status, which users may have written. If the status is a subresource, the API server
    # ignores it on creation anyway.
    if "." not in group or group.endswith(".k8s.io"):
        result.pop("status", None)
    kind = (group, data.get("kind"))
    spec = result.get("spec", {})
    if kind == ("", "Pod"):
        spec.pop("nodeName", None)
        spec.pop("ephemeralContainers", None)  # a pod cannot be created with ephemeral containers
    if kind == ("batch", "Job") and not spec.get("manualSelector"):
        # The server generates these from the Job's UID, and rejects those of the previous Job.
        spec.pop("selector", None)
        for label in ("controller-uid", "batch.kubernetes.io/controller-uid"):
            metadata.get("labels", {}).pop(label, None)
            spec["template"].get("metadata", {}).get("labels", {}).pop(label, None)
    if kind == ("", "Secret") and result.get("type") == TOKEN_TYPE:
        # The token is valid only in the deleted Secret. Without these fields, the cluster issues a new one.
        result.get("data", {}).pop("token", None)
        metadata.get("annotations", {}).pop(ACCOUNT_UID, None)
    if kind == ("", "PersistentVolumeClaim"):
        # Unbind the claim. If it still referred to its deleted volume, it would stay in the phase Lost.
        annotations = metadata.get("annotations", {})
        annotations.pop("pv.kubernetes.io/bind-completed", None)
        if annotations.pop("pv.kubernetes.io/bound-by-controller", None):
            spec.pop("volumeName", None)
    return result
