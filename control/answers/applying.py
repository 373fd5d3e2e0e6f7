"""Changes objects to match manifests, and keeps fields that the manifests do not mention."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any

from control.answers.documents import json_text
from control.answers.listing import directly
from control.api import errors
from control.api.encode import to_json
from control.api.kinds import by_message

if TYPE_CHECKING:
    from control.client import Client

LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
"""The annotation with the manifest that was applied last. Fields that only it has are to be removed."""


async def apply_one(
    client: Client, obj: Any, mode: str, run: Callable[..., Awaitable[Any]] = directly
) -> tuple[Any, str]:
    """Apply one object; returns the result and what was done. ``mode`` is the value of ``--dry-run``."""
    wanted = await run(manifest_of, obj)
    text = await run(applied_text, wanted)
    try:
        live = await client.get(type(obj), obj.metadata.name, namespace=obj.metadata.namespace)
    except errors.NotFound:
        obj.metadata.annotations[LAST_APPLIED] = text
        return (obj if mode == "client" else await client.create(obj, dry_run=mode == "server")), "created"
    patch = await run(lambda: apply_patch(*map(_with_maps, (_last_applied(live), wanted, to_json(live)))))
    if not patch:
        return live, "unchanged"
    if _last_applied_text(live) != text:
        patch.setdefault("metadata", {}).setdefault("annotations", {})[LAST_APPLIED] = text
    if mode == "client":
        return live, "configured"
    return await client.patch(
        type(obj),
        obj.metadata.name,
        patch,
        namespace=obj.metadata.namespace,
        patch_type="merge",
        dry_run=mode == "server",
    ), "configured"


def remember(obj: Any) -> None:
    """Let a new object remember its manifest, as if it had been applied."""
    obj.metadata.annotations[LAST_APPLIED] = applied_text(manifest_of(obj))


def manifest_of(obj: Any) -> dict[str, Any]:
    """The manifest as JSON, without status and fields that only the server sets."""
    data = to_json(obj)
    kind = by_message(obj)
    if kind.custom:  # its JSON is exactly what the file has
        return {**data, "metadata": _without_empty(data["metadata"])}
    data.pop("status", None)
    if kind.kind == "CustomResourceDefinition":  # an empty object has a meaning there: "subresources: {status: {}}"
        return {**data, "metadata": _without_empty(data["metadata"])}
    for key in ("creationTimestamp", "resourceVersion", "uid", "managedFields"):
        data.get("metadata", {}).pop(key, None)
    return {"apiVersion": kind.api_version, "kind": kind.kind, **_without_empty(data)}


def _without_empty(data: dict[str, Any]) -> dict[str, Any]:
    """Remove empty values (``resources: {}``, ``targetPort: 0``), which the JSON has although no manifest does. Keep
    empty strings, which a label may have."""
    written = {key: value for key, value in data.items() if value not in (None, {}, [])}
    return {key: _pruned(value) for key, value in written.items() if (key, value) != ("targetPort", 0)}


def _pruned(value: Any) -> Any:
    if isinstance(value, dict):
        return _without_empty(value)
    return [_pruned(item) for item in value] if isinstance(value, list) else value


def applied_text(wanted: dict[str, Any]) -> str:
    """The annotation's text, identical to kubectl's, so that users can alternate between the two."""
    metadata = wanted.get("metadata", {})
    annotations = {key: value for key, value in metadata.get("annotations", {}).items() if key != LAST_APPLIED}
    data = {**wanted, "metadata": {**metadata, "annotations": annotations}}
    return json_text(data) + "\n"


def _with_maps(data: dict[str, Any]) -> dict[str, Any]:
    """Add missing labels and annotations as empty maps. Their entries may have different owners, so the maps must never
    be removed as a whole."""
    metadata = data.get("metadata", {})
    return {**data, "metadata": {**metadata, **{key: metadata.get(key) or {} for key in ("labels", "annotations")}}}


def _last_applied_text(live: Any) -> str:
    return str(live.metadata.annotations.get(LAST_APPLIED, ""))


def _last_applied(live: Any) -> dict[str, Any]:
    try:
        applied = json.loads(_last_applied_text(live))
    except ValueError:
        return {}
    return _without_empty(applied) if isinstance(applied, dict) else {}


def apply_patch(last: Mapping[str, Any], wanted: Mapping[str, Any], live: Mapping[str, Any]) -> dict[str, Any]:
    """The merge patch (RFC 7386) that changes ``live`` to match ``wanted``; empty if it does already. Pure.

    A field that ``last`` has and ``wanted`` lacks is removed. A field that only ``live`` has belongs to somebody else
    and stays. Lists are compared as a whole, but additional fields in their items do not count as a difference unless
    ``last`` had them, because the server adds defaults.
    """
    patch: dict[str, Any] = {}
    for key, value in wanted.items():
        if isinstance(value, Mapping) and isinstance(live.get(key), Mapping):
            before = last.get(key)
            if inner := apply_patch(before if isinstance(before, Mapping) else {}, value, live[key]):
                patch[key] = inner
        elif key not in live or not _covers(live[key], value) or not _covers(value, last.get(key, value)):
            patch[key] = value
    for key in last:
        if key not in wanted and key in live and key not in ("apiVersion", "kind"):
            patch[key] = None
    return patch


def _covers(live: Any, wanted: Any) -> bool:
    """Whether ``live`` has everything that ``wanted`` asks for."""
    if isinstance(wanted, Mapping) and isinstance(live, Mapping):
        return all(key in live and _covers(live[key], value) for key, value in wanted.items())
    if isinstance(wanted, list) and isinstance(live, list):
        return len(live) == len(wanted) and all(map(_covers, live, wanted))
    return bool(live == wanted)
