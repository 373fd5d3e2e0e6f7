"""Client-side apply: changes objects to match manifests, and keeps the fields that other writers have set.

It works on the JSON that the user wrote. A decoded object cannot replace that, because it does not distinguish a field
that is empty (``namespaceSelector: {}``) from one that was omitted.
"""

import json
from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, Any

from knarr.containers.leniencies import WARNING, Leniency
from knarr.control.api import errors
from knarr.control.api.kinds import by_message
from knarr.control.api.serialization.encode import to_json
from knarr.control.commands.listing import run_inline
from knarr.control.commands.output import json_text
lazy from knarr.control.api.patching.threeway import three_way_patch

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.control.api.serialization.documents import Manifest
    from knarr.control.client import Client

LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
"""The annotation that stores the last applied manifest, so that fields removed from the manifest can be deleted."""
CLIENT_SIDE_MANAGER = "kubectl-client-side-apply"
"""The field manager name for client-side apply.

It matches kubectl's, because tools that migrate objects to server-side apply look for this name.
"""


async def apply_one(
    client: Client,
    manifest: Manifest,
    mode: str,
    run: Callable[..., Awaitable[Any]] = run_inline,
    overwrite: bool = True,
    warn: Callable[[str], None] | None = None,
) -> tuple[Any, str]:
    """Apply one manifest. Return the object and the outcome, which is "created", "configured" or "unchanged".

    ``mode`` is the value of ``--dry-run``. If ``overwrite`` is false, overwriting a field that has changed since the
    last apply raises BadRequest. ``warn`` is called for each list that kubectl would update differently.
    """
    obj = manifest.obj
    name, namespace = obj.metadata.name, obj.metadata.namespace
    if not name and obj.metadata.generateName:
        raise errors.BadRequest(f"from {obj.metadata.generateName}: cannot use generate name with apply; use create")
    try:
        live = await client.get(type(obj), name, namespace=namespace)
    except errors.NotFound:
        obj.metadata.annotations[LAST_APPLIED] = await run(_annotation_of, obj, manifest.document)
        obj.metadata.ClearField("resourceVersion")
        return (obj if mode == "client" else await client.create(obj, dry_run=mode == "server")), "created"
    patch, patch_type = await run(create_patch, manifest, live, overwrite)
    if not patch:
        return live, "unchanged"
    if warn is not None:
        for field in _replaced_lists(patch):
            warn(WARNING + Leniency.DUPLICATE_KEYS.describe(f"{field} of {by_message(obj).kind} {name}"))
    if mode == "client":
        return live, "configured"
    stored = await client.patch(type(obj), name, patch, namespace, patch_type, dry_run=mode == "server")
    return stored, "configured"


def _replaced_lists(patch: object, field: str = "") -> Iterator[str]:
    """Yield the names of the list fields that a patch replaces instead of merging."""
    if patch == {"$patch": "replace"}:
        yield field
    elif isinstance(patch, dict):
        for key, value in patch.items():
            yield from _replaced_lists(value, key)
    elif isinstance(patch, list):
        for item in patch:
            yield from _replaced_lists(item, field)


def create_patch(manifest: Manifest, live: ApiObject, overwrite: bool = True) -> tuple[dict[str, Any], str]:
    """Return the patch that applies the manifest to ``live``, and the patch type.

    Raises BadRequest if there is a conflict and ``overwrite`` is false.
    """
    kind = by_message(live)
    obj = manifest.obj
    desired = configuration_of(obj, manifest.known_fields())
    desired["metadata"]["annotations"][LAST_APPLIED] = applied_text(configuration_of(obj, manifest.document))
    is_strategic = not kind.custom and kind.kind != "CustomResourceDefinition"  # schemas have keys such as $ref
    descriptor = live.DESCRIPTOR if is_strategic else None
    patch, conflicts = three_way_patch(_last_applied(live), desired, to_json(live), descriptor)
    conflicts = [path for path in conflicts if not path.endswith(LAST_APPLIED)]
    if conflicts and not overwrite:
        raise errors.BadRequest(
            f'{kind.kind} "{obj.metadata.name}" was changed since the last apply, and --overwrite is false: '
            + ", ".join(conflicts)
        )
    return patch, "strategic" if is_strategic else "merge"


def set_last_applied(obj: ApiObject, document: dict[str, Any] | None = None) -> None:
    """Set the last-applied-configuration annotation from ``document``, or from the object if no document is given."""
    obj.metadata.annotations[LAST_APPLIED] = _annotation_of(obj, document)


def _annotation_of(obj: ApiObject, document: dict[str, Any] | None) -> str:
    return applied_text(configuration_of(obj, document or to_json(obj)))


def configuration_of(obj: ApiObject, document: dict[str, Any]) -> dict[str, Any]:
    """Return a copy of the manifest with the namespace of ``obj`` and without the last-applied annotation."""
    metadata = {key: value for key, value in (document.get("metadata") or {}).items() if key != "namespace"}
    if obj.metadata.namespace:
        metadata["namespace"] = obj.metadata.namespace
    annotations = metadata.get("annotations") or {}
    metadata["annotations"] = {key: value for key, value in annotations.items() if key != LAST_APPLIED}
    return {**document, "metadata": metadata}


def applied_text(configuration: dict[str, Any]) -> str:
    """Serialize the last-applied annotation exactly as kubectl does, so that users can mix ctl and kubectl."""
    return json_text(configuration) + "\n"


def _last_applied(live: ApiObject) -> dict[str, Any]:
    """Return the last applied manifest, or an empty dict if the annotation is missing or malformed."""
    try:
        applied = json.loads(live.metadata.annotations.get(LAST_APPLIED, ""))
    except ValueError:
        return {}
    return applied if isinstance(applied, dict) else {}
