"""Reads and writes a container's ``spec.json``, which the shim executes."""

import json
from pathlib import Path

from knarr.cri_runtime.shim.spec import Spec
from knarr.storage.files import replace_file, sync_directory


def write_spec(home: Path, document: Spec) -> None:
    """Write the spec atomically, and durably if the container is durable. Raises OSError."""
    replace_file(home / "spec.json", json.dumps(document), 0o644, durable=bool(document.get("durable")))


def write_durable(home: Path, document: Spec) -> None:
    """Write the first spec of a container that outlives a reboot, and sync its directories. Blocks. Raises OSError."""
    write_spec(home, {**document, "durable": True})
    for directory in (home / "upper", home.parent):
        sync_directory(directory)


def read_spec(home: Path) -> Spec | None:
    """The spec that the shim executes; None if it is missing or incomplete."""
    try:
        document: Spec = json.loads((home / "spec.json").read_bytes())
    except (OSError, ValueError):
        return None
    return document
