"""The differences between two versions of an object, in few words: ``spec.replicas: 1 → 3``. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from control.api.encode import neat

MOST = 12
"""How many changes are named; the rest is counted."""

WIDTH = 60
"""How much of a value is shown."""

CLOCKWORK = frozenset(
    {
        *("resourceVersion", "generation", "observedGeneration", "managedFields", "lastHeartbeatTime", "lastProbeTime"),
        *("lastTransitionTime", "lastUpdateTime", "kubectl.kubernetes.io/last-applied-configuration"),
    }
)
"""Members that follow from other changes."""

NAMES = ("name", "type", "containerPort", "port", "key", "ip", "uid", "mountPath")
"""The members by which the items of a list are told apart."""

CONTAINERS = ("initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses")

SECRET = ("data", "stringData")
"""Members of a Secret whose values are not shown."""


def changes(before: Any | None, after: Any | None) -> list[str]:
    """The differences between two versions of an object, in words. None stands for "there is none"."""
    if before is None or after is None:
        return ["created" if before is None else "deleted"]
    old, new = neat(before), neat(after)
    if after.DESCRIPTOR.name == "Pod":
        for data in (old, new):
            _shorten(data.get("status") or {})
    texts = list(_differences("", old, new, after.DESCRIPTOR.name == "Secret"))
    if not before.metadata.HasField("deletionTimestamp") and after.metadata.HasField("deletionTimestamp"):
        texts = ["marked for deletion", *(text for text in texts if not text.startswith("metadata.deletion"))]
    return texts if len(texts) <= MOST else [*texts[:MOST], f"and {len(texts) - MOST} more"]


def _shorten(status: dict[str, Any]) -> None:
    """Describe each container of a pod's status in a word or two, since one event changes a dozen of its members."""
    for key in CONTAINERS:
        for container in status.get(key) or ():
            [(state, details)] = (container.get("state") or {"waiting": {}}).items()
            words = {"running": "running", "waiting": details.get("reason") or "waiting"}
            word = words.get(state) or f"ended with exit code {details.get('exitCode', 0)}"
            restarts = container.get("restartCount", 0)
            kept = {"name": container["name"], "state": word, **({"restarts": restarts} if restarts else {})}
            container.clear()
            container.update(kept)
    for key in ("podIPs", "hostIPs", "hostIP", "startTime"):
        status.pop(key, None)


def _differences(path: str, old: Any, new: Any, is_secret: bool) -> Iterator[str]:
    if old == new:
        return
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        for key in [*old, *(key for key in new if key not in old)]:
            if key in CLOCKWORK:
                continue
            hides = is_secret and not path and key in SECRET
            below = f"{path}.{key}" if path else key
            if hides:
                yield from _hidden(below, old.get(key) or {}, new.get(key) or {})
            else:
                yield from _differences(below, old.get(key), new.get(key), is_secret)
    elif _is_named(old) and _is_named(new) and (old or new):
        yield from _of_lists(path, old or [], new or [])
    elif isinstance(old or new, Mapping) and not (old and new):
        for key, value in (old or new).items():
            if key not in CLOCKWORK:
                yield from _differences(f"{path}.{key}", value if old else None, value if new else None, is_secret)
    elif old is None or old == "":
        yield f"{path}: {_shown(new)}"
    elif new is None or new == "":
        yield f"{path} removed (was {_shown(old)})"
    else:
        yield f"{path}: {_shown(old)} → {_shown(new)}"


def _of_lists(path: str, old: Sequence[Mapping[str, Any]], new: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Compare items with the same name."""
    before, after = ({_name(item): item for item in items} for items in (old, new))
    for name in [*before, *(name for name in after if name not in before)]:
        was, now, below = before.get(name), after.get(name), f"{path}[{name}]"
        if was is not None and now is not None and "status" in now and "type" in now:
            if was.get("status") != now["status"]:  # a condition: its reason and message only explain the status
                yield f"{below}: {was.get('status')} → {now['status']}"
            elif was.get("message") != now.get("message"):
                yield f"{below}: {_shown(now.get('message') or now.get('reason') or '')}"
        elif was is None and now is not None and "status" in now and "type" in now:
            yield f"{below}: {now['status']}"
        elif was is None:
            yield f"{below} added"
        elif now is None:
            yield f"{below} removed"
        else:
            yield from _differences(below, was, now, False)


def _is_named(items: Any) -> bool:
    return items is None or (
        isinstance(items, list) and all(isinstance(item, Mapping) and _name(item) is not None for item in items)
    )


def _name(item: Mapping[str, Any]) -> Any:
    return next((item[key] for key in NAMES if key in item), None)


def _hidden(path: str, old: Mapping[str, Any], new: Mapping[str, Any]) -> Iterator[str]:
    for key in sorted(old.keys() | new.keys()):
        if old.get(key) != new.get(key):
            yield f"{path}.{key} {'added' if key not in old else 'removed' if key not in new else 'changed'}"


def _shown(value: Any) -> str:
    if isinstance(value, Mapping):
        text = ", ".join(f"{key}={_shown(inner)}" for key, inner in value.items())
    elif isinstance(value, list):
        text = ", ".join(map(_shown, value))
    else:
        text = str(value).lower() if isinstance(value, bool) else str(value)
    text = " ".join(text.split())
    return text if len(text) <= WIDTH else text[: WIDTH - 3] + "..."
