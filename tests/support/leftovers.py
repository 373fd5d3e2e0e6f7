"""Resources that a node runtime may legitimately hold when it has no pods."""

import contextlib
from pathlib import Path

from knarr.cri_runtime.shim.supervisor import SPARE


def pooled_sandboxes(state: Path) -> set[str]:
    """Return the IDs of the pooled sandboxes that are waiting for a pod, excluding any still being created."""
    ids = set()
    for identity in (state / "pods").glob("*/supervisor.pid"):
        with contextlib.suppress(OSError):
            if Path(f"/proc/{identity.read_text()}/comm").read_text().strip() == SPARE:
                ids.add(identity.parent.name)
    return ids
