"""The small JSON files in which the kubelet records the volumes and devices of pods."""

import json
from pathlib import Path
from typing import Any

from knarr.storage.files import make_directory, replace_file


def write_record(record: Path, content: object) -> None:
    """Replace a record atomically and durably, creating its directory. Raises OSError."""
    make_directory(record.parent)
    replace_file(record, json.dumps(content))


def read_record(record: Path) -> Any:
    """Read a JSON file, or return {} if the file is missing or corrupt. Raises OSError."""
    try:
        return json.loads(record.read_text())
    except FileNotFoundError, ValueError:
        return {}
