"""Takes back one change of an object without losing later ones. Pure.

A change is known by the object before and after it. Each field that it changed gets its former value, if the field
still has the value of the change. If not, somebody has changed it since, and their change stays.
"""

from collections.abc import Mapping
from typing import Any

KEPT = ("labels", "annotations", "finalizers")
"""Members of the metadata that people change. The server sets the others."""

ABSENT = object()


class ChangedSince(Exception):
    """Later changes of the same fields would be lost. ``paths`` names these."""

    def __init__(self, paths: list[str]) -> None:
        super().__init__(", ".join(paths))
        self.paths = paths


def body(data: Mapping[str, Any]) -> dict[str, Any]:
    """The part of an object that people write: neither its status nor what the server sets."""
    metadata = {key: value for key, value in data.get("metadata", {}).items() if key in KEPT}
    return {**{key: value for key, value in data.items() if key != "status"}, "metadata": metadata}


def reverted(before: Mapping[str, Any], after: Mapping[str, Any], now: Mapping[str, Any]) -> dict[str, Any]:
    """``now`` without the change from ``before`` to ``after``. Raises ChangedSince."""
    lost: list[str] = []
    result: dict[str, Any] = _revert("", body(before), body(after), body(now), lost)
    if lost:
        raise ChangedSince(lost)
    untouched = {key: value for key, value in now.get("metadata", {}).items() if key not in KEPT}
    status = {"status": now["status"]} if "status" in now else {}
    return {**result, "metadata": {**untouched, **result["metadata"]}, **status}


def _revert(path: str, before: Any, after: Any, now: Any, lost: list[str]) -> Any:
    if before == after or now == before:
        return now
    if now == after:
        return before
    if all(isinstance(each, Mapping) for each in (before, after, now)):
        reverted = {}
        for key in [*now, *(key for key in before if key not in now)]:
            was, became, is_now = (each.get(key, ABSENT) for each in (before, after, now))
            value = _revert(f"{path}.{key}".lstrip("."), was, became, is_now, lost)
            if value is not ABSENT:
                reverted[key] = value
        return reverted
    if all(isinstance(each, list) for each in (before, after, now)) and len(before) == len(after) == len(now):
        return [
            _revert(f"{path}[{index}]", *items, lost)
            for index, items in enumerate(zip(before, after, now, strict=True))
        ]
    lost.append(path)
    return now


def fresh(data: Mapping[str, Any]) -> dict[str, Any]:
    """A deleted object as it can be created again, without what belonged to its former life."""
    keys = (*KEPT, "name", "namespace", "ownerReferences")
    metadata = {key: value for key, value in data.get("metadata", {}).items() if key in keys and key != "finalizers"}
    again = {**{key: value for key, value in data.items() if key != "status"}, "metadata": metadata}
    if data.get("kind") == "Pod":
        again["spec"] = {key: value for key, value in data["spec"].items() if key != "nodeName"}
    return again
