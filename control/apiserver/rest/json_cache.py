"""A cache of the JSON of stored objects: each version is encoded once for all gets, lists and watches.

Encoding a pod takes some 330 µs, and a lookup 5 µs.

The uid and the resourceVersion of an object determine its content, even with several API servers on one store, so an
entry is never stale. Objects that a dry run returns, and those of DELETED events, have the version of the stored
object but different content: they must not use this cache.
"""

import json
import time
from typing import TYPE_CHECKING, Any

from knarr.concurrency.cpu_budget import check_size
from knarr.control.api.kinds import type_name
from knarr.control.api.serialization.encode import encode

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

BYTES_MAX = 32 << 20
"""The maximum size of the cache."""
CLEAR_S = 600.0
"""How often the cache is emptied. Otherwise it would fill up with deleted objects."""
_ENCODER = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, check_circular=False)


def dumps(data: object) -> bytes:
    """Compact JSON text."""
    return _ENCODER.encode(data).encode()


class JsonCache:
    """Caches the JSON encoding of the most recently read version of each object."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._cleared_at = time.monotonic()
        self._texts: dict[tuple[Any, str, str], tuple[str, bytes]] = {}

    def of(self, obj: ApiObject, part: str = "") -> bytes:
        """Return the object's JSON without apiVersion and kind. If ``part`` is given, encode only that field."""
        key = (obj.DESCRIPTOR, obj.metadata.uid, part)
        version = obj.metadata.resourceVersion
        cached_version, text = self._texts.get(key, ("", b""))
        if cached_version and cached_version == version:
            return text
        check_size(obj)
        encoded = dumps(encode(getattr(obj, part) if part else obj))
        if version and obj.metadata.uid:
            self._bytes += len(encoded) - len(text)
            self._texts[key] = version, encoded
        if self._bytes > self._bytes_max or time.monotonic() - self._cleared_at >= CLEAR_S:
            self._texts.clear()
            self._bytes = 0
            self._cleared_at = time.monotonic()
        return encoded

    def encode_object(self, obj: ApiObject) -> bytes:
        """Return the object's JSON, including apiVersion and kind."""
        type_meta = type_name(obj)
        text = self.of(obj)
        return (
            b'{"apiVersion":%b,"kind":%b,%b' % (dumps(type_meta[0]), dumps(type_meta[1]), text[1:])
            if type_meta
            else text
        )


STORED = JsonCache()
"""The process-wide cache of the JSON of stored objects."""
