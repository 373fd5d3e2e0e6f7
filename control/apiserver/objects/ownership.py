"""Update ``metadata.managedFields`` on create, update and patch. See ``apply.py`` for server-side apply.

The request's field manager becomes the only owner of the fields that the request adds or modifies, including defaults.
Removed fields lose all owners. Fields that admission or the server sets afterwards have no owner.

The update normally starts from the stored entries. A request for the main resource can replace the entries by sending
valid entries, as kubectl and Helm do when they migrate to server-side apply. Sending ``[{}]`` clears the entries.

An object without entries is not tracked until its next server-side apply, because a single new entry would wrongly
imply that all other fields have no owner.

Source: structured-merge-diff, merge/update.go; apimachinery, util/managedfields.
"""

from contextlib import suppress
from functools import lru_cache
from typing import Any

from knarr.control.api import errors, meta
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.codec import DecodeError
from knarr.control.api.custom.normalization import normalize
from knarr.control.api.defaults import set_defaults
from knarr.control.api.fieldmanager import fieldsets, managedfields, structure
from knarr.control.api.fieldmanager.comparison import Changes, compare
from knarr.control.api.fieldmanager.fieldsets import SELF, Tree
from knarr.control.api.fieldmanager.managedfields import UPDATE, Entry, Manager
from knarr.control.api.kind import Kind, load
from knarr.control.api.kinds import UnknownKind, by_kind, stored_kind
from knarr.control.api.meta import ApiObject
from knarr.control.api.validation.objectmeta import validate_managed_fields
from knarr.control.apiserver.objects.type_errors import check_message

UNOWNED_METADATA = (
    *("name", "namespace", "uid", "resourceVersion", "generation", "selfLink", "managedFields"),
    *("creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"),
)
"""Metadata that the server sets, or that identifies the object."""
UNOWNED = frozenset((SELF, *(f"f:{name}" for name in UNOWNED_METADATA)))
CACHED_POD_BYTES_MAX = 16 << 10


def writable(kind: Kind, subresource: str, fields: Tree) -> Tree:
    """Return the subset of ``fields`` that a write through the subresource can change and own."""
    ignored = {"f:apiVersion", "f:kind", "f:metadata"}
    if subresource in ("status", "approval"):
        ignored |= fields.keys() - {"f:status"}
    elif "status" in kind.subresources:
        ignored.add("f:status")
    if kind.native == "CertificateSigningRequest":  # the server restores the spec on every update
        ignored.add("f:spec")
    result = {key: node for key, node in fields.items() if key not in ignored}
    if metadata := {key: node for key, node in fields.get("f:metadata", {}).items() if key not in UNOWNED}:
        result["f:metadata"] = metadata
    return result


class Write:
    """Computes which fields differ between ``old`` and ``new``. ``old`` is None for a new object.

    If the pair of JSON documents ``as_json`` is given, it is compared instead whenever no version conversion is needed.
    """

    def __init__(
        self,
        kind: Kind,
        old: ApiObject | None,
        new: ApiObject,
        subresource: str = "",
        as_json: tuple[Any, Any] | None = None,
    ) -> None:
        self._as_json = as_json
        self._kind = kind
        self._old = old
        self._new = new
        self._subresource = subresource
        self._changes: dict[str, Changes] = {}

    def changes(self, version: str) -> Changes:
        """Return the changed and removed fields, as named in the given API version. Raises ValueError."""
        version = self._kind.api_version if self._kind.custom else version
        if version not in self._changes:
            kind, old, new = self._convert(version)
            changed, removed = compare(structure.of_kind(kind), kind.message() if old is None else old, new)
            subresource = self._subresource
            self._changes[version] = Changes(writable(kind, subresource, changed), writable(kind, subresource, removed))
        return self._changes[version]

    def take_from(self, entry: Entry) -> Entry:
        """Return a managedFields entry without the fields that this write changes or removes."""
        for fields in self.changes(entry.manager.version):
            if fields and fieldsets.intersection(entry.fields, fields):
                entry = entry.with_fields(fieldsets.difference(entry.fields, fields))
        return entry

    def _convert(self, version: str) -> tuple[Kind, Any, Any]:
        kind = self._kind
        old = self._old
        new = self._new
        if version != kind.api_version:
            with suppress(UnknownKind, DecodeError):
                target = by_kind(version, kind.kind)
                if stored_kind(target) == stored_kind(kind):
                    return (
                        target,
                        None if old is None else _to_version(old, kind, target),
                        _to_version(new, kind, target),
                    )
        before, after = self._as_json or (old, new)
        return kind, before, after


def _to_version(obj: Any, kind: Kind, target: Kind) -> Any:
    stored = load(kind.to_stored)(obj) if kind.stored_as else obj
    return load(target.from_stored)(stored) if target.stored_as else stored


def record_create(kind: Kind, obj: ApiObject, name: str, now_s: int, version: str = "") -> None:
    """Make the manager ``name`` the owner of a new object's fields. ``version`` is the API version of the request.

    Raises BadRequest or Invalid if the request contains invalid managedFields.
    """
    manager = Manager(name, UPDATE, version or kind.api_version)
    entries = _requested_entries(kind, obj) or []
    del obj.metadata.managedFields[:]
    with suppress(ValueError, OverflowError):  # validation reports such values
        if kind.native == "Pod" and not entries and len(template := _without_name(obj)) <= CACHED_POD_BYTES_MAX:
            managedfields.write(obj, [Entry(manager, now_s, _pod_fields(kind, template))])
        else:
            managedfields.write(
                obj, _update_entries(entries, Write(kind, None, _with_defaults(kind, obj)), manager, now_s)
            )


def _without_name(pod: ApiObject) -> bytes:
    template = meta.copy_of(pod)
    template.metadata.ClearField("name")
    return template.SerializeToString(deterministic=True)


@lru_cache(maxsize=32)
def _pod_fields(kind: Kind, template: bytes) -> bytes:
    """Return the serialized field set of a new pod.

    The result is cached, because workloads create many identical pods.
    """
    write = Write(kind, None, _with_defaults(kind, kind.message.FromString(template)))
    return managedfields.serialize(write.changes(kind.api_version).changed)


def record_update(kind: Kind, old: ApiObject, new: ApiObject, manager: Manager, now_s: int) -> None:
    """Make ``manager`` the owner of the fields of ``new`` that differ from ``old``. Raises BadRequest or Invalid.

    For a subresource, the caller must first discard the changes that the subresource does not allow.
    """
    entries = managedfields.read(old)
    submitted = new
    if not manager.subresource:
        if managedfields.read(new) != entries and (requested := _requested_entries(kind, new)) is not None:
            entries = requested
        submitted = _with_defaults(kind, new) if entries else new
    if entries:
        with suppress(ValueError, OverflowError):  # validation reports such values
            entries = _update_entries(entries, Write(kind, old, submitted, manager.subresource), manager, now_s)
    managedfields.write(new, entries)


def record_scale(kind: Kind, old: ApiObject, new: ApiObject, name: str, replicas: int) -> None:
    """Update managedFields for a write through the scale subresource.

    As in Kubernetes, the entry has no timestamp, and an unowned replicas field stays unowned. Scaling to 0 leaves the
    field unowned, because a Scale omits zero values.
    """
    entries = managedfields.read(old)
    write = Write(kind, old, new)
    others = [write.take_from(entry) for entry in entries]
    if not replicas:
        managedfields.write(new, others)
    elif others != entries:
        managedfields.write(new, _update_entries(entries, write, Manager(name, UPDATE, kind.api_version, "scale"), 0))


def _update_entries(entries: list[Entry], write: Write, manager: Manager, now_s: int) -> list[Entry]:
    changed, removed = write.changes(manager.version)
    own = next((entry for entry in entries if entry.manager == manager), Entry(manager, 0, b""))
    own = own.with_fields(fieldsets.union(fieldsets.difference(own.fields, removed), changed))
    others = [write.take_from(entry) for entry in entries if entry.manager != manager]
    result = [*others, own._replace(time_s=now_s) if changed else own]
    return managedfields.cap_updates([entry for entry in result if not entry.is_empty])


def _with_defaults[ObjectT: ApiObject](kind: Kind, obj: ObjectT) -> ObjectT:
    result = meta.copy_of(obj)
    set_defaults(result, kind)
    normalize(kind, result)
    return result


def _requested_entries(kind: Kind, obj: ApiObject) -> list[Entry] | None:
    """Return the managedFields sent by the client, or None if they are missing or malformed.

    Raises BadRequest or Invalid.
    """
    if not obj.metadata.managedFields:
        return None
    if managedfields.is_reset(obj):
        return []
    check_message(obj.metadata)
    if managedfields.find_error(obj):
        return None
    field_errors = FieldErrors()
    validate_managed_fields(obj.metadata, field_errors)
    if field_errors.causes:
        raise errors.invalid(kind, obj.metadata.name, field_errors.causes)
    unique = {entry.manager.identity: entry for entry in managedfields.read(obj)}
    return [entry._replace(raw=managedfields.serialize(entry.fields)) for entry in unique.values()]


def is_unchanged(new: ApiObject, old: ApiObject) -> bool:
    """Return whether two objects are equal apart from the timestamps in managedFields."""
    after, before = ({(entry.manager, entry.raw) for entry in managedfields.read(obj)} for obj in (new, old))
    if after != before:
        return False
    probe = meta.copy_of(new)
    managedfields.copy(old, probe)
    return meta.equal(probe, old)
