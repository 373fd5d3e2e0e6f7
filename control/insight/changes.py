"""Summarizes the differences between two versions of an object: ``spec.replicas: 1 → 3``.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api.serialization.encode import without_managed_fields

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

CHANGES_MAX = 12
"""The maximum number of changes to list. Any further changes are only counted."""

WIDTH = 60
"""The maximum length of a displayed value."""

IGNORED_FIELDS = frozenset(
    {
        *("resourceVersion", "generation", "observedGeneration", "managedFields", "lastHeartbeatTime", "lastProbeTime"),
        *("lastTransitionTime", "lastUpdateTime", "kubectl.kubernetes.io/last-applied-configuration"),
    }
)
"""Fields that change as a side effect of other changes."""

KEY_FIELDS = ("name", "type", "containerPort", "port", "key", "ip", "uid", "mountPath")
"""The fields that identify the items of a list."""

CONTAINERS = ("initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses")

SECRET = ("data", "stringData")
"""Fields of a Secret whose values are not shown."""


def changes(before: ApiObject | None, after: ApiObject | None) -> list[str]:
    """Describe the differences between two versions of an object. None means that the object does not exist."""
    if before is None:
        return ["created"]
    if after is None:
        return ["deleted"]
    old = without_managed_fields(before)
    new = without_managed_fields(after)
    if after.DESCRIPTOR.name == "Pod":
        for data in (old, new):
            _summarize_status(data.get("status") or {})
    is_secret = after.DESCRIPTOR.name == "Secret"
    texts = list(_diff("", old, new, is_secret))
    if not before.metadata.HasField("deletionTimestamp") and after.metadata.HasField("deletionTimestamp"):
        others = [text for text in texts if not text.startswith("metadata.deletion")]
        texts = ["marked for deletion", *others]
    if len(texts) <= CHANGES_MAX:
        return texts
    return [*texts[:CHANGES_MAX], f"and {len(texts) - CHANGES_MAX} more"]


def _summarize_status(status: dict[str, Any]) -> None:
    """Reduce each container status to a word or two, because a single event changes a dozen of its fields."""
    for key in CONTAINERS:
        for container in status.get(key) or ():
            [(state, details)] = (container.get("state") or {"waiting": {}}).items()
            words = {"running": "running", "waiting": details.get("reason") or "waiting"}
            word = words.get(state) or f"exited with code {details.get('exitCode', 0)}"
            restarts = container.get("restartCount", 0)
            summary = {"name": container["name"], "state": word, **({"restarts": restarts} if restarts else {})}
            container.clear()
            container.update(summary)
    for key in ("podIPs", "hostIPs", "hostIP", "startTime"):
        status.pop(key, None)


def _diff(path: str, old: Any, new: Any, is_secret: bool) -> Iterator[str]:
    if old == new:
        return
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        for key in [*old, *(key for key in new if key not in old)]:
            if key in IGNORED_FIELDS:
                continue
            is_redacted = is_secret and not path and key in SECRET
            child_path = f"{path}.{key}" if path else key
            if is_redacted:
                yield from _diff_secret_data(child_path, old.get(key) or {}, new.get(key) or {})
            else:
                yield from _diff(child_path, old.get(key), new.get(key), is_secret)
    elif _is_named(old) and _is_named(new) and (old or new):
        yield from _diff_lists(path, old or [], new or [])
    elif isinstance(old or new, Mapping) and not (old and new):
        for key, value in (old or new).items():
            if key not in IGNORED_FIELDS:
                yield from _diff(f"{path}.{key}", value if old else None, value if new else None, is_secret)
    elif old is None or old == "":
        yield f"{path}: {_format_value(new)}"
    elif new is None or new == "":
        yield f"{path} removed (was {_format_value(old)})"
    else:
        yield f"{path}: {_format_value(old)} → {_format_value(new)}"


def _diff_lists(path: str, old: Sequence[Mapping[str, Any]], new: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Describe the differences between two lists, matching their items by a key such as ``name``."""
    before, after = ({_name(item): item for item in items} for items in (old, new))
    for name in [*before, *(name for name in after if name not in before)]:
        old_item = before.get(name)
        new_item = after.get(name)
        item_path = f"{path}[{name}]"
        if old_item is not None and new_item is not None and "status" in new_item and "type" in new_item:
            if (
                old_item.get("status") != new_item["status"]
            ):  # a condition: its reason and message only explain the status
                yield f"{item_path}: {old_item.get('status')} → {new_item['status']}"
            elif old_item.get("message") != new_item.get("message"):
                yield f"{item_path}: {_format_value(new_item.get('message') or new_item.get('reason') or '')}"
        elif old_item is None and new_item is not None and "status" in new_item and "type" in new_item:
            yield f"{item_path}: {new_item['status']}"
        elif old_item is None:
            yield f"{item_path} added"
        elif new_item is None:
            yield f"{item_path} removed"
        else:
            yield from _diff(item_path, old_item, new_item, False)


def _is_named(items: object) -> bool:
    return items is None or (
        isinstance(items, list) and all(isinstance(item, Mapping) and _name(item) is not None for item in items)
    )


def _name(item: Mapping[str, Any]) -> object:
    return next((item[key] for key in KEY_FIELDS if key in item), None)


def _diff_secret_data(path: str, old: Mapping[str, Any], new: Mapping[str, Any]) -> Iterator[str]:
    for key in sorted(old.keys() | new.keys()):
        if old.get(key) != new.get(key):
            if key not in old:
                yield f"{path}.{key} added"
            elif key not in new:
                yield f"{path}.{key} removed"
            else:
                yield f"{path}.{key} changed"


def _format_value(value: object) -> str:
    if isinstance(value, Mapping):
        text = ", ".join(f"{key}={_format_value(inner)}" for key, inner in value.items())
    elif isinstance(value, list):
        text = ", ".join(map(_format_value, value))
    else:
        text = str(value).lower() if isinstance(value, bool) else str(value)
    text = " ".join(text.split())
    return text if len(text) <= WIDTH else text[: WIDTH - 3] + "..."
