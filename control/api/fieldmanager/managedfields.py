"""The entries of ``metadata.managedFields``: read, check, merge and write them.

An entry keeps its field set as JSON text, because most writes change only one entry and copy the others.

Source: apimachinery, util/managedfields/internal.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from knarr.control.api.fieldmanager import fieldsets
from knarr.control.api.fieldmanager.fieldsets import Tree

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

APPLY = "Apply"
UPDATE = "Update"
FIELDS_TYPE = "FieldsV1"
MANAGER_BYTES_MAX, SUBRESOURCE_BYTES_MAX = 128, 256
UPDATE_ENTRIES_MAX = 10
ANCIENT = "ancient-changes"
"""The manager into which the oldest Update entries are merged."""
CACHED_BYTES_MAX = 4096
"""The size in bytes of the largest field set whose parsed form is cached."""


class Manager(NamedTuple):
    """A field manager's name, with the operation, API version and subresource that it used."""

    name: str
    operation: str
    version: str
    subresource: str = ""

    @property
    def identity(self) -> Manager:
        """The key that identifies this manager's entry. The API version is part of the key only for Update."""
        return self._replace(version="") if self.operation == APPLY else self


class Entry(NamedTuple):
    """One managedFields entry.

    ``raw`` is the field set as JSON. ``time_s`` is the Unix time of the manager's last change, or 0 if unknown.
    """

    manager: Manager
    time_s: int
    raw: bytes

    @property
    def fields(self) -> Tree:
        """The field set, which callers must not modify. It is empty if ``raw`` is malformed."""
        parse = _parse_cached if len(self.raw) <= CACHED_BYTES_MAX else _parse
        return parse(self.raw) or {}

    @property
    def is_empty(self) -> bool:
        """Whether the manager owns no field."""
        return self.raw in (b"", b"{}")

    def with_fields(self, fields: Tree) -> Entry:
        """Return this entry with its field set replaced by ``fields``."""
        return self if fields == self.fields else self._replace(raw=serialize(fields))


def serialize(fields: Tree) -> bytes:
    """A field set as JSON text."""
    return _encode(fields).encode()


_encode = json.JSONEncoder(separators=(",", ":"), sort_keys=True, ensure_ascii=False, check_circular=False).encode


def _parse(raw: bytes) -> Tree | None:
    with suppress(ValueError):
        fields: Tree = json.loads(raw or b"{}")
        if fieldsets.is_well_formed(fields):
            return fields
    return None


_parse_cached = lru_cache(maxsize=64)(_parse)


def read(obj: ApiObject) -> list[Entry]:
    """Return an object's managedFields entries."""
    return [
        Entry(
            Manager(item.manager, item.operation, item.apiVersion, item.subresource),
            item.time.seconds,
            item.fieldsV1.Raw,
        )
        for item in obj.metadata.managedFields
    ]


def write(obj: ApiObject, entries: Iterable[Entry]) -> None:
    """Replace an object's managedFields. Empty entries are dropped, and the rest are sorted as in Kubernetes."""
    items = obj.metadata.managedFields
    del items[:]
    for manager, time_s, raw in sorted((entry for entry in entries if not entry.is_empty), key=_order):
        item = items.add()
        item.manager, item.operation, item.apiVersion = manager[:3]
        item.fieldsType = FIELDS_TYPE
        item.fieldsV1.Raw = raw
        if manager.subresource:
            item.subresource = manager.subresource
        if time_s:
            item.time.seconds = time_s


def _order(entry: Entry) -> tuple[str, int, Manager]:
    return entry.manager.operation, entry.time_s, entry.manager


def copy(source: ApiObject, target: ApiObject) -> None:
    """Copy the managedFields of ``source`` to ``target``."""
    del target.metadata.managedFields[:]
    target.metadata.managedFields.extend(source.metadata.managedFields)


def is_reset(obj: ApiObject) -> bool:
    """Whether the object has ``managedFields: [{}]``, which is a request to remove all entries."""
    items = obj.metadata.managedFields
    return len(items) == 1 and not any(value for _, value in items[0].ListFields())


def find_error(obj: ApiObject) -> str:
    """Return an error message if the object's managedFields are malformed, and otherwise ""."""
    for index, item in enumerate(obj.metadata.managedFields):
        if item.operation not in (APPLY, UPDATE):
            return f"entry {index} has an operation other than {APPLY} or {UPDATE}"
        if not item.apiVersion:
            return f"entry {index} has no apiVersion"
        if item.fieldsType != FIELDS_TYPE or _parse(item.fieldsV1.Raw) is None:
            return f"entry {index} has no field set of the type {FIELDS_TYPE}"
    return ""


def manager_name(text: str) -> str:
    """Turn ``text`` into a valid manager name by dropping unprintable characters and truncating the rest."""
    printable = text if text.isprintable() else "".join(filter(str.isprintable, text))
    return printable.encode()[:MANAGER_BYTES_MAX].decode(errors="ignore")


def cap_updates(entries: list[Entry]) -> list[Entry]:
    """Limit the number of Update entries by merging the oldest into one "ancient-changes" entry per API version."""
    updates = sorted((entry for entry in entries if entry.manager.operation == UPDATE), key=_order)
    excess = len(updates) - UPDATE_ENTRIES_MAX
    if excess <= 0:
        return entries
    result = {entry.manager: entry for entry in entries}
    oldest = dict[str, Manager]()
    for entry in updates:
        version = entry.manager.version
        bucket = Manager(ANCIENT, UPDATE, version)
        first = oldest.setdefault(version, entry.manager)
        other = first if bucket == entry.manager or bucket not in result else bucket
        if excess and other != entry.manager and other in result:
            fields = fieldsets.union(result.pop(other).fields, result.pop(entry.manager).fields)
            result[bucket] = Entry(bucket, entry.time_s, serialize(fields))
            excess -= 1
    return [*result.values()]
