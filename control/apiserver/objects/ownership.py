"""Field ownership: server-side apply, and how other writes change who owns which fields. Pure.

Fields have owners only after the first apply of their object, so other objects cost nothing. At that moment every
existing field goes to ``before-first-apply``, except those that the same program has applied on the client side.

Source: structured-merge-diff, merge/update.go; apimachinery, util/managedfields.
"""

import json
from collections.abc import Iterable, Mapping
from functools import reduce
from typing import Any, NamedTuple

from control.api import errors, fieldsets, structure
from control.api.codec import DecodeError, from_json, to_json
from control.api.fieldsets import Tree
from control.api.kind import Kind
from control.api.scalars import JSON, canonical
from control.api.structure import Type
from control.api.times import format_seconds
from control.api.validation.objectmeta import ANNOTATIONS_BYTES_MAX
from control.apiserver.objects.patching import undeclared, undecodable
from protos.k8s.meta_v1_pb2 import ManagedFieldsEntry, Time

APPLY, UPDATE = "Apply", "Update"
BEFORE = "before-first-apply"
COMMANDS = ("kubectl", "ctl")
"""Programs with an older client-side apply, which recorded in ``LAST_APPLIED`` what it had applied."""
LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
SERVERS: Tree = {
    "f:apiVersion": {},
    "f:kind": {},
    "f:metadata": {
        f"f:{name}": {}
        for name in (
            *("name", "namespace", "uid", "resourceVersion", "generation", "creationTimestamp", "managedFields"),
            "selfLink",
        )
    },
}
"""Fields without an owner: the server sets them, or they identify the object."""


def check_config(kind: Kind, name: str, config: JSON, manager: str) -> None:
    """Check that ``config`` can be applied to the object ``name``. Raises BadRequest, Invalid."""
    if not manager:
        cause = errors.Cause("FieldValueRequired", "Required value: is required for apply patch", "fieldManager")
        text = f'PatchOptions.meta.k8s.io "" is invalid: {cause.field}: {cause.message}'
        raise errors.Invalid(text, errors.Details(causes=(cause,)))
    if not isinstance(config, dict):
        raise errors.BadRequest("invalid object type: /, Kind=")
    named = config.get("apiVersion"), config.get("kind")
    if named != (kind.api_version, kind.kind):
        group, _, version = str(named[0] or "").rpartition("/")
        raise errors.BadRequest(f"invalid object type: {group}/{version}, Kind={named[1] or ''}")
    metadata = config.get("metadata") or {}
    if not isinstance(metadata, dict) or metadata.get("name", name) != name:
        given = metadata.get("name") if isinstance(metadata, dict) else metadata
        raise errors.BadRequest(f"the name of the object ({given}) does not match the name on the URL ({name})")
    if metadata.get("managedFields"):
        raise errors.BadRequest("metadata.managedFields must be nil")


def restore(obj: Any, owners: list[ManagedFieldsEntry]) -> None:
    """Set the managedFields of ``obj``, which preparing a subresource may have replaced by the old ones."""
    del obj.metadata.managedFields[:]
    obj.metadata.managedFields.extend(owners)


class Owner(NamedTuple):
    """A program (``manager``) and how it wrote: one entry of managedFields."""

    manager: str
    operation: str
    version: str
    subresource: str = ""


Owners = dict[Owner, Tree]


def apply(kind: Kind, live: Any, config: JSON, manager: str, force: bool, subresource: str, now: Time) -> Any:
    """``live`` (None: a new object) with the fields of ``config``.

    Fields that the manager applied before and that ``config`` no longer has are removed, unless others own them
    too. Raises BadRequest, Invalid, and Conflict naming the fields that others own.
    """
    type_ = structure.of_kind(kind)
    me = Owner(manager, APPLY, kind.api_version, subresource)
    before = _plain(live) if live is not None else {}
    try:
        wanted = _normal(kind, config)
        mine = _writable(kind, subresource, structure.owned_by(type_, wanted))
        owners = _owners(live) if live is not None else {}
        if live is not None and not owners:
            owners = _first_owners(type_, before, me)
        others = {owner: tree for owner, tree in owners.items() if owner != me}
        dropped = reduce(fieldsets.difference, (mine, *others.values()), owners.get(me, {}))
        new = _decoded(kind, structure.remove(type_, structure.merge(type_, before, wanted), dropped))
        changed, gone = (_writable(kind, subresource, tree) for tree in structure.compare(type_, before, _plain(new)))
        contested = fieldsets.difference(changed, _applied_by_client(type_, before, me))
    except structure.BadItem as err:
        raise errors.BadRequest(f"cannot apply {kind.resource}: {err}") from err
    if not force:
        _refuse_conflicts(others, contested, _times(live))
    left = {owner: _left(tree, changed, gone) for owner, tree in owners.items()}
    _write(new, left | {me: mine}, _times(live), now, live)
    if manager in COMMANDS and not subresource:
        _update_last_applied(new, config)
    return new


def _writable(kind: Kind, subresource: str, tree: Tree) -> Tree:
    """The fields of ``tree`` that a write through the subresource can change. Only they get an owner, or conflict."""
    tree = fieldsets.difference(tree, {**SERVERS, "f:metadata": {fieldsets.SELF: {}, **SERVERS["f:metadata"]}})
    if subresource in ("status", "approval"):
        return {key: node for key, node in tree.items() if key in ("f:status", "f:metadata")}
    return {key: node for key, node in tree.items() if key != "f:status" or "status" not in kind.subresources}


def _update_last_applied(obj: Any, config: JSON) -> None:
    """Keep the annotation of client-side apply current, if the object has it: a later one must know what to remove."""
    annotations = obj.metadata.annotations
    if not annotations.get(LAST_APPLIED):
        return
    metadata = {**(config.get("metadata") or {})}
    metadata["annotations"] = {k: v for k, v in (metadata.get("annotations") or {}).items() if k != LAST_APPLIED}
    annotations[LAST_APPLIED] = canonical({**config, "metadata": metadata}).decode() + "\n"
    if sum(len(key) + len(value.encode()) for key, value in annotations.items()) > ANNOTATIONS_BYTES_MAX:
        del annotations[LAST_APPLIED]


def note(kind: Kind, old: Any, new: Any, manager: str, subresource: str, now: Time) -> None:
    """Make ``manager`` the owner of the fields of ``new`` that differ from ``old``, if any field has an owner."""
    given = new.metadata.managedFields
    if len(given) == 1 and given[0] == ManagedFieldsEntry():  # one empty entry: a request to clear the owners
        del given[:]
        return
    if not given:
        given.extend(old.metadata.managedFields)
    if not given:
        return
    type_ = structure.of_kind(kind)
    try:
        changed, gone = structure.compare(type_, _plain(old), _plain(new))
    except structure.BadItem:
        return
    changed, gone = (fieldsets.difference(tree, SERVERS) for tree in (changed, gone))
    if not changed and not gone:
        return
    owners, times = _owners(new), _times(new)
    me = Owner(manager, UPDATE, kind.api_version, subresource)
    mine = fieldsets.difference(fieldsets.union(owners.get(me, {}), changed), gone)
    _write(new, {owner: _left(tree, changed, gone) for owner, tree in owners.items()} | {me: mine}, times, now, old)


def _left(tree: Tree, changed: Tree, gone: Tree) -> Tree:
    return fieldsets.difference(fieldsets.difference(tree, changed), gone)


def _plain(obj: Any) -> JSON:
    data = to_json(obj)
    data["metadata"].pop("managedFields", None)
    return _said(data)


def _said(value: JSON) -> JSON:
    """``value`` without its null members."""
    if isinstance(value, dict):
        return {key: _said(item) for key, item in value.items() if item is not None}
    return [_said(item) for item in value] if isinstance(value, list) else value


def _normal(kind: Kind, config: JSON) -> JSON:
    """The configuration with its values in the form that objects have: ``1000m`` is ``1``. Raises BadRequest."""
    said = _said(config)
    unknown: list[tuple[str, str]] = []
    decoded = to_json(_decoded(kind, said, unknown))
    if unknown:
        metadata = decoded["metadata"]
        name = "/".join(filter(None, (metadata.get("namespace"), metadata.get("name"))))
        raise undeclared(kind, name, unknown)
    return _where(said, decoded)


def _where(said: JSON, normal: JSON) -> JSON:
    if isinstance(said, dict) and isinstance(normal, dict):
        return {key: _where(item, normal.get(key, item)) for key, item in said.items()}
    if isinstance(said, list) and isinstance(normal, list) and len(said) == len(normal):
        return [_where(*pair) for pair in zip(said, normal, strict=True)]
    return said if normal is None else normal


def _decoded(kind: Kind, data: JSON, unknown: list[tuple[str, str]] | None = None) -> Any:
    try:
        return from_json(data, kind.message, kind=kind, unknown=unknown)
    except DecodeError as err:
        raise undecodable(kind, err) from err


def _first_owners(type_: Type, before: JSON, me: Owner) -> Owners:
    """The owners at the first apply of an existing object."""
    everything = fieldsets.difference(structure.everything(type_, before), SERVERS)
    applied = _applied_by_client(type_, before, me)
    return {me: applied, Owner(BEFORE, UPDATE, me.version): fieldsets.difference(everything, applied)}


def _applied_by_client(type_: Type, live: JSON, me: Owner) -> Tree:
    """The fields that the manager has applied on the client side, and that nobody has changed since."""
    text = live.get("metadata", {}).get("annotations", {}).get(LAST_APPLIED)
    if me.manager not in COMMANDS or me.subresource or not text:
        return {}
    try:
        applied = _said(json.loads(text))
        changed, _ = structure.compare(type_, applied, live)
        return fieldsets.difference(fieldsets.difference(structure.owned_by(type_, applied), SERVERS), changed)
    except ValueError:
        return {}


# -- metadata.managedFields --------------------------------------------------------------------------------------


def _owners(obj: Any) -> Owners:
    return {_owner(entry): _tree(entry) for entry in obj.metadata.managedFields}


def _owner(entry: ManagedFieldsEntry) -> Owner:
    return Owner(entry.manager, entry.operation, entry.apiVersion, entry.subresource)


def _tree(entry: ManagedFieldsEntry) -> Tree:
    try:
        tree = json.loads(entry.fieldsV1.Raw or b"{}")
    except ValueError:
        return {}
    return tree if isinstance(tree, dict) else {}


def _times(obj: Any) -> dict[Owner, Time]:
    return {} if obj is None else {_owner(entry): entry.time for entry in obj.metadata.managedFields}


def _write(obj: Any, owners: Owners, times: Mapping[Owner, Time], now: Time, old: Any) -> None:
    """Write ``owners`` to managedFields. An entry keeps its time if its fields are the same as before."""
    before = {} if old is None else _owners(old)
    del obj.metadata.managedFields[:]
    for owner, tree in owners.items():
        if tree:
            entry = obj.metadata.managedFields.add(
                manager=owner.manager, operation=owner.operation, apiVersion=owner.version, fieldsType="FieldsV1"
            )
            if owner.subresource:
                entry.subresource = owner.subresource
            entry.time.CopyFrom(times[owner] if before.get(owner) == tree and owner in times else now)
            entry.fieldsV1.Raw = json.dumps(tree, separators=(",", ":"), sort_keys=True, ensure_ascii=False).encode()


# -- conflicts ---------------------------------------------------------------------------------------------------


def _refuse_conflicts(others: Owners, changed: Tree, times: Mapping[Owner, Time]) -> None:
    paths_by_owner = {
        _said_of(owner, times.get(owner)): list(fieldsets.paths(fieldsets.intersection(tree, changed)))
        for owner, tree in others.items()
    }
    conflicts = [(who, path) for who, paths in paths_by_owner.items() for path in paths]
    if not conflicts:
        return
    causes = tuple(errors.Cause("FieldManagerConflict", f"conflict with {who}", path) for who, path in conflicts)
    raise errors.Conflict(_conflict_message(paths_by_owner, conflicts), errors.Details(causes=causes))


def _said_of(owner: Owner, time: Time | None) -> str:
    text = json.dumps(owner.manager)
    if owner.subresource:
        text += f" with subresource {json.dumps(owner.subresource)}"
    if owner.operation == APPLY:
        return text
    return f"{text} using {owner.version}" + (
        f" at {format_seconds(time.seconds)}" if time is not None and time.seconds else ""
    )


def _conflict_message(paths_by_owner: Mapping[str, Iterable[str]], conflicts: list[tuple[str, str]]) -> str:
    if len(conflicts) == 1:
        who, path = conflicts[0]
        return f"Apply failed with 1 conflict: conflict with {who}: {path}"
    rows = [
        row
        for who, paths in paths_by_owner.items()
        if paths
        for row in (f"conflicts with {who}:", *(f"- {p}" for p in paths))
    ]
    return f"Apply failed with {len(conflicts)} conflicts: " + "\n".join(rows)
