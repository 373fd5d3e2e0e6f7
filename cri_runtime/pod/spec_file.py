"""Reads and writes a container's ``spec.json``, which the shim executes."""

import json
from pathlib import Path

from knarr.cri_runtime.shim.spec import Spec
from knarr.storage.files import replace_file, sync_directory


def write_spec(home: Path, document: Spec) -> None:
    """Write a container's spec atomically, and sync it if its ``durable`` field is set. Raises OSError."""
    replace_file(home / "spec.json", json.dumps(document), 0o644, durable=bool(document.get("durable")))


def write_durable(home: Path, document: Spec) -> None:
    """Write the first spec of a container that outlives a reboot, and sync its directories. Blocks. Raises OSError."""
    write_spec(home, {**document, "durable": True})
    for directory in (home / "upper", home.parent):
        sync_directory(directory)


def read_spec(home: Path) -> Spec | None:
    """Read a container's spec, or return None if the file is missing or damaged."""
    try:
        document: Spec = json.loads((home / "spec.json").read_bytes())
    except OSError, ValueError:
        return None
    return document
