"""A container's specification on disk, which the shim executes."""

import json
from pathlib import Path

from cri_runtime.pod import files
from cri_runtime.shim.spec import Spec


def write_spec(home: Path, document: Spec) -> None:
    """Write the spec atomically. Recovery discards a container without a spec as half-made."""
    temporary = home / "spec.new"
    files.write(temporary, json.dumps(document))
    temporary.rename(home / "spec.json")


def read_spec(home: Path) -> Spec | None:
    """The spec that the shim executes; None if it is missing or incomplete."""
    try:
        document: Spec = json.loads((home / "spec.json").read_bytes())
    except (OSError, ValueError):
        return None
    return document
