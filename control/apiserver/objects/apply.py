"""Server-side apply: merge a configuration into an object, and make its manager the owner of those fields.

Source: structured-merge-diff, merge/update.go; apimachinery, util/managedfields.

This module is pure (it does no I/O).
"""

import json
from functools import reduce

from knarr.control.api import errors
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.codec import DecodeError, from_json, to_json
from knarr.control.api.fieldmanager import fieldsets, managedfields, structure
from knarr.control.api.fieldmanager.comparison import compare
from knarr.control.api.fieldmanager.fieldsets import Tree
from knarr.control.api.fieldmanager.managedfields import APPLY, UPDATE, Entry, Manager
from knarr.control.api.fieldmanager.structure import Type
from knarr.control.api.kind import Kind
from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.scalars import JSON, canonical
from knarr.control.api.validation.custom import check_nulls
from knarr.control.api.validation.objectmeta import ANNOTATIONS_BYTES_MAX
from knarr.control.apiserver.objects.ownership import Write, writable
from knarr.control.apiserver.objects.patching import decode_error, name_error, undeclared_fields_error

BEFORE_FIRST_APPLY = "before-first-apply"
"""The field manager that gets the existing fields when an object without managedFields is first applied."""
CLI_MANAGERS = ("kubectl", "ctl")
"""The field manager names used by kubectl and by earlier releases of ctl. They are treated as the same manager."""
LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"


def require_manager(manager: str) -> None:
    """Raise Invalid if a server-side apply request does not specify a field manager."""
    if not manager:
        cause = errors.Cause("FieldValueRequired", "Required value: is required for apply patch", "fieldManager")
        text = f'PatchOptions.meta.k8s.io "" is invalid: {cause.field}: {cause.message}'
        raise errors.Invalid(text, errors.Details(causes=(cause,)))


def check_config(kind: Kind, name: str, config: JSON) -> None:
    """Check that ``config`` can be applied to the object ``name``. Raises BadRequest."""
    if not isinstance(config, dict):
        raise errors.BadRequest("invalid object type: /, Kind=")
    type_meta = config.get("apiVersion"), config.get("kind")
    if type_meta != (kind.api_version, kind.kind):
        group, _, version = str(type_meta[0] or "").rpartition("/")
        raise errors.BadRequest(f"invalid object type: {group}/{version}, Kind={type_meta[1] or ''}")
    metadata = config.get("metadata") or {}
    if not isinstance(metadata, dict) or metadata.get("name", name) != name:
        config_name = metadata.get("name") if isinstance(metadata, dict) else metadata
        raise name_error(config_name, name)
    if metadata.get("managedFields"):
        raise errors.BadRequest("metadata.managedFields must be nil")


def apply(
    kind: Kind, live: ApiObject | None, config: JSON, name: str, force: bool, subresource: str, now_s: int
) -> ApiObject:
    """Apply ``config`` to ``live`` as the field manager ``name``, and return the result.

    ``live`` is None for a new object. Previously applied fields that are missing from ``config`` are removed, unless
    another manager also owns them. Raises Conflict if another manager owns a changed field and ``force`` is false. Also
    raises BadRequest and Invalid.
    """
    type_ = structure.of_kind(kind)
    manager = Manager(name, APPLY, kind.api_version, subresource)
    before = _plain(live) if live is not None else {}
    try:
        _check_fields(kind, config)
        fields = writable(kind, subresource, structure.owned_by(type_, config))
        client_side = _applied_by_client(type_, before, manager)
        entries = [] if live is None else managedfields.read(live)
        entries = [entry.with_fields(structure.fit_to_type(type_, entry.fields)) for entry in entries]
        if live is not None and not entries:
            entries = _first_entries(kind, live, manager, client_side, now_s)
        own = [entry for entry in entries if _is_same_applier(entry.manager, manager)]
        others = [entry for entry in entries if entry not in own]
        previous = reduce(fieldsets.union, (entry.fields for entry in own), Tree())
        owned: Tree = reduce(fieldsets.union, (entry.fields for entry in others), {"f:metadata": {}} | fields)
        merged = structure.remove(type_, structure.merge(type_, before, config), previous, owned)
        new = _decode(kind, merged)
        # Decoding drops nulls and empty values, but applying them is a change that can conflict.
        write = Write(kind, live, new, subresource, as_json=(before, merged))
        changed = write.changes(kind.api_version).changed if others else {}
        others = [_reconcile(kind, entry, changed) for entry in others]
        if not force:
            _refuse_conflicts(others, write, client_side)
        others = [write.take_from(entry) for entry in others]
    except structure.ItemKeyError as err:
        raise errors.BadRequest(f"cannot apply {kind.resource}: {err}") from err
    _refuse_nulls(kind, merged, fields)
    time_s = now_s if _plain(new) != before else max((entry.time_s for entry in own), default=0)
    managedfields.write(new, [*others, Entry(manager, time_s, managedfields.serialize(fields))])
    if name in CLI_MANAGERS and not subresource:
        _update_last_applied(new, config)
    return new


def _reconcile(kind: Kind, entry: Entry, changed: Tree) -> Entry:
    """Adapt a managedFields entry to the kind's current schema."""
    if entry.manager.version != kind.api_version:
        return entry
    fields = structure.reconcile(structure.of_kind(kind), entry.fields, changed)
    return entry if fields == entry.fields else entry.with_fields(fields)


def _refuse_nulls(kind: Kind, merged: JSON, applied: Tree) -> None:
    """Raise Invalid if an applied custom object contains nulls that its schema does not allow."""
    # Other writes drop such nulls, but an apply keeps them.
    if kind.custom:
        found = FieldErrors()
        content = {key: value for key, value in merged.items() if f"f:{key}" in applied and key != "metadata"}
        check_nulls(content, kind.custom.schema, "", found)
        if found.causes:
            raise errors.invalid(kind, (merged.get("metadata") or {}).get("name", ""), found.causes)


def _is_same_applier(one: Manager, other: Manager) -> bool:
    if one.name in CLI_MANAGERS and other.name in CLI_MANAGERS:
        one = one._replace(name=other.name)
    return one.identity == other.identity


def _update_last_applied(obj: ApiObject, config: JSON) -> None:
    """Update the last-applied-configuration annotation, if present, so that client-side apply keeps working."""
    annotations = obj.metadata.annotations
    if not annotations.get(LAST_APPLIED):
        return
    metadata = {**(config.get("metadata") or {})}
    metadata["annotations"] = {k: v for k, v in (metadata.get("annotations") or {}).items() if k != LAST_APPLIED}
    annotations[LAST_APPLIED] = canonical({**config, "metadata": metadata}).decode() + "\n"
    if sum(len(key) + len(value.encode()) for key, value in annotations.items()) > ANNOTATIONS_BYTES_MAX:
        del annotations[LAST_APPLIED]


def _plain(obj: ApiObject) -> JSON:
    data = to_json(obj)
    data["metadata"].pop("managedFields", None)
    return data


def _without_nulls(value: JSON) -> JSON:
    """Return ``value`` with its null fields removed."""
    if isinstance(value, dict):
        return {key: _without_nulls(item) for key, item in value.items() if item is not None}
    return [_without_nulls(item) for item in value] if isinstance(value, list) else value


def _check_fields(kind: Kind, config: JSON) -> None:
    """Raise BadRequest if the configuration has unknown fields, or values of the wrong type."""
    unknown: list[tuple[str, str]] = []
    metadata = _decode(kind, config, unknown).metadata
    if unknown:
        raise undeclared_fields_error(kind, "/".join(filter(None, (metadata.namespace, metadata.name))), unknown)


def _decode(kind: Kind, data: JSON, unknown: list[tuple[str, str]] | None = None) -> ApiObject:
    try:
        obj: ApiObject = from_json(data, kind.message, kind=kind, unknown=unknown)
        return obj
    except DecodeError as err:
        raise decode_error(kind, err) from err


def _first_entries(kind: Kind, live: ApiObject, manager: Manager, client_side: Tree, now_s: int) -> list[Entry]:
    """Create initial managedFields entries for an existing object that has no entries."""
    entries = [Entry(manager, 0, managedfields.serialize(writable(kind, "", client_side)))]
    for subresource in ("", "status") if manager.subresource == "status" else ("",):
        existing = Write(kind, None, live, subresource).changes(kind.api_version).changed
        fields = managedfields.serialize(fieldsets.difference(existing, client_side))
        entries.append(Entry(Manager(BEFORE_FIRST_APPLY, UPDATE, manager.version, subresource), now_s, fields))
    return entries


def _applied_by_client(type_: Type, live: JSON, manager: Manager) -> Tree:
    """The fields that the manager has applied client-side, and that have not been changed since."""
    text = live.get("metadata", {}).get("annotations", {}).get(LAST_APPLIED)
    if manager.name not in CLI_MANAGERS or manager.subresource or not text:
        return {}
    try:
        applied = _without_nulls(json.loads(text))
        return reduce(fieldsets.difference, compare(type_, applied, live), structure.owned_by(type_, applied))
    except ValueError:
        return {}


def _refuse_conflicts(others: list[Entry], write: Write, exempt: Tree) -> None:
    """Raise Conflict if the write changes fields owned by other managers, apart from the ``exempt`` fields."""
    conflicts: dict[str, list[str]] = {}
    for entry in sorted(others):
        contested = fieldsets.difference(write.changes(entry.manager.version).changed, exempt)
        if paths := [*fieldsets.paths(fieldsets.intersection(entry.fields, contested))]:
            conflicts[_describe(entry.manager)] = paths
    causes = tuple(
        errors.Cause("FieldManagerConflict", f"conflict with {manager}", path)
        for manager, paths in conflicts.items()
        for path in paths
    )
    if len(causes) == 1:
        message = f"Apply failed with 1 conflict: {causes[0].message}: {causes[0].field}"
        raise errors.Conflict(message, errors.Details(causes=causes))
    if causes:
        lists = ("\n- ".join([f"conflicts with {manager}:", *paths]) for manager, paths in conflicts.items())
        message = f"Apply failed with {len(causes)} conflicts: " + "\n".join(lists)
        raise errors.Conflict(message, errors.Details(causes=causes))


def _describe(manager: Manager) -> str:
    text = json.dumps(manager.name)
    if manager.subresource:
        text += f" with subresource {json.dumps(manager.subresource)}"
    return text if manager.operation == APPLY else f"{text} using {manager.version}"
