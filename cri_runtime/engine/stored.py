"""The format of the engine's stored records: JSON objects with a field ``version``.

Readers ignore fields that they do not know, so a new field needs no new version. Raise ``VERSION`` only for a change
that an earlier release would misread: that release then refuses to serve, and changes nothing.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from knarr.cri_runtime.engine.errors import EngineError
from knarr.storage.stored_records import NewerFormat, check_version

VERSION = 1
"""The current version of the record format. Older records without a version field count as version 1."""
DAMAGED = (ValueError, KeyError, TypeError, AttributeError)
"""The exceptions that reading a damaged record can raise."""


class UnsupportedVersion(EngineError):
    """A record was written by a newer release, in a format that this release cannot read."""


def encode(record: Mapping[str, Any]) -> str:
    """A record as one line of JSON."""
    return json.dumps({"version": VERSION, **record})


def decode(text: str | bytes, source: object) -> dict[str, Any]:
    """Parse a JSON record, and check and remove its version field.

    Raises UnsupportedVersion (mentioning ``source``), or one of the ``DAMAGED`` exceptions if the record is malformed.
    """
    record: dict[str, Any] = json.loads(text)
    try:
        check_version(record, VERSION, source)
    except NewerFormat as err:
        raise UnsupportedVersion(str(err)) from None
    record.pop("version", None)
    return record


def read(path: Path) -> dict[str, Any]:
    """Read the record in a file. Raises OSError, and the errors of :func:`decode`."""
    return decode(path.read_bytes(), path)
