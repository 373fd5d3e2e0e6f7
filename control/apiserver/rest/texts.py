"""The JSON text of stored objects: encoded once per version, for every get, list and watch that shows it.

The uid and the resourceVersion of an object determine its content, also with several API servers on one store. So a
text is never outdated. Objects that a dry run returns, and those of DELETED events, have the version of the stored
object but other content: they must not come here.
"""

import json
from typing import Any

from control.api.encode import encode
from control.api.kinds import type_name

BYTES_MAX = 32 << 20
"""How much text is kept."""


def dumps(data: Any) -> bytes:
    """Compact JSON text."""
    return json.dumps(data, separators=(",", ":"), ensure_ascii=False).encode()


class Texts:
    """Texts by kind and uid. Each object has that of its latest version that somebody has read."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max, self._bytes = bytes_max, 0
        self._texts: dict[tuple[Any, str, str], tuple[str, bytes]] = {}

    def of(self, obj: Any, part: str = "") -> bytes:
        """The object without apiVersion and kind, as lists have it, or only its field ``part``."""
        key, version = (obj.DESCRIPTOR, obj.metadata.uid, part), obj.metadata.resourceVersion
        known, text = self._texts.get(key, ("", b""))
        if known and known == version:
            return text
        encoded = dumps(encode(getattr(obj, part) if part else obj))
        if version and obj.metadata.uid:
            self._bytes += len(encoded) - len(text)
            self._texts[key] = version, encoded
        if self._bytes > self._bytes_max:
            self._texts.clear()
            self._bytes = 0
        return encoded

    def whole(self, obj: Any) -> bytes:
        """The object with apiVersion and kind."""
        named = type_name(obj)
        text = self.of(obj)
        return b'{"apiVersion":%b,"kind":%b,%b' % (dumps(named[0]), dumps(named[1]), text[1:]) if named else text


STORED = Texts()
"""The texts of this process."""
