"""Migrate an object from client-side to server-side apply, as kubectl does.

After the first server-side apply, the client-side manager still owns its fields, so those that the manifest no longer
has would stay forever. Its entry in ``managedFields`` is therefore merged into that of the applier.
"""

from typing import TYPE_CHECKING, Any

from knarr.control.api import meta
from knarr.control.api.fieldmanager import fieldsets, managedfields
from knarr.control.api.fieldmanager.managedfields import APPLY, UPDATE, Entry
from knarr.control.api.serialization.encode import to_json
from knarr.control.client import Client, errors
from knarr.control.commands.apply import LAST_APPLIED
from knarr.ctl.client.field_managers import SERVER_SIDE_MANAGER

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

ANNOTATION_MANAGER = "kubectl-last-applied"
"""The field manager that owns the last-applied annotation, so that switching to server-side apply keeps it."""
ATTEMPTS = 5


async def migrate(client: Client, obj: ApiObject, manager: str) -> bool:
    """Transfer the fields of client-side apply to ``manager``. Return whether the object must be applied again."""
    if LAST_APPLIED not in obj.metadata.annotations:
        return False
    cls = type(obj)
    name = obj.metadata.name
    namespace = obj.metadata.namespace
    if manager == SERVER_SIDE_MANAGER and not _annotation_owners(obj, APPLY):
        data = to_json(obj)
        annotations = {LAST_APPLIED: obj.metadata.annotations[LAST_APPLIED]}
        metadata = {"name": name, "annotations": annotations}
        config = {"apiVersion": data["apiVersion"], "kind": data["kind"], "metadata": metadata}
        obj = await client.patch(cls, name, config, namespace, "apply", field_manager=ANNOTATION_MANAGER)
    attempts = ATTEMPTS
    while patch := _migration_patch(obj, manager):
        try:
            await client.patch(cls, name, patch, namespace, "json", field_manager=manager)
        except errors.Conflict:
            if not (attempts := attempts - 1):
                raise
            obj = await client.get(cls, name, namespace)
        else:
            return True
    return False


def _annotation_owners(obj: ApiObject, operation: str) -> set[str]:
    return {
        entry.manager.name
        for entry in managedfields.read(obj)
        if entry.manager.operation == operation
        and f"f:{LAST_APPLIED}" in entry.fields.get("f:metadata", {}).get("f:annotations", {})
    }


def _migration_patch(obj: ApiObject, manager: str) -> list[dict[str, Any]]:
    """Return a JSON patch that transfers the client-side managers' fields to ``manager``. It may be empty."""
    names = _annotation_owners(obj, UPDATE)
    entries = managedfields.read(obj)
    client_side = [entry for entry in entries if entry.manager.name in names and _is_of_object(entry, UPDATE)]
    if not client_side:
        return []
    first = client_side[0]
    applied = next(
        (entry for entry in entries if entry.manager.name == manager and _is_of_object(entry, APPLY)),
        first._replace(manager=first.manager._replace(name=manager, operation=APPLY)),
    )
    others = [entry for entry in entries if entry != applied and entry not in client_side]
    for entry in client_side:
        if entry.manager.version == applied.manager.version:
            applied = applied.with_fields(fieldsets.union(applied.fields, entry.fields))
    migrated = meta.copy_of(obj)
    managedfields.write(migrated, [applied, *others])
    metadata = to_json(migrated)["metadata"]
    return [
        {"op": "replace", "path": f"/metadata/{member}", "value": metadata[member]}
        for member in ("managedFields", "resourceVersion")
    ]


def _is_of_object(entry: Entry, operation: str) -> bool:
    return entry.manager.operation == operation and not entry.manager.subresource
