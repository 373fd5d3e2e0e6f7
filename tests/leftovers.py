"""The things that a node runtime may have although it has no pods."""

import contextlib
from pathlib import Path

from cri_runtime.shim.supervisor import SPARE


def sandboxes_ahead(state: Path) -> set[str]:
    """The ids of the sandboxes that wait for a pod; one that is being made is none yet."""
    ids = set()
    for identity in (state / "pods").glob("*/supervisor.pid"):
        with contextlib.suppress(OSError):
            if Path(f"/proc/{identity.read_text()}/comm").read_text().strip() == SPARE:
                ids.add(identity.parent.name)
    return ids
