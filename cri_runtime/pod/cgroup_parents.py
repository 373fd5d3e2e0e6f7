"""Parent cgroups of containers: records which of them the runtime created and so must remove.

The kubelet removes the cgroup parents that it created. A parent that did not exist when a container needed it belongs
to the runtime, which records it, creates it, and removes it when it is empty. The file is not synced, since cgroups do
not survive a power failure either.
"""

import hashlib
import json
import os
import re
from collections.abc import Collection, Iterable
from pathlib import Path

from knarr.cri_runtime.cgroups import Cgroups, Limits
from knarr.cri_runtime.cgroups.base import Join
from knarr.storage.files import replace_file

_CONTAINER = re.compile(r"[0-9a-f]{64}")


def default_parent(root: Path) -> str:
    """Return the default parent cgroup for the containers of the runtime whose data directory is ``root``."""
    return f"/knarr-{hashlib.sha256(os.fsencode(root)).hexdigest()[:8]}"


class CgroupParents:
    """Tracks the parent cgroups that the runtime created, in ``cgroups.json`` in the state directory.

    The methods are synchronous, so they cannot race with other asyncio tasks.
    """

    def __init__(self, state: Path, cgroups: Cgroups) -> None:
        self._path = state / "cgroups.json"
        self._cgroups = cgroups
        self._owned: set[str] = set()  # Invariant: a subset of the file

    def load(self) -> None:
        """Load the list of parent cgroups from disk. A missing or damaged file counts as empty."""
        try:
            self._owned = set(json.loads(self._path.read_bytes()))
        except OSError, ValueError:
            self._owned = set()

    def create(self, path: str, limits: Limits) -> Join:
        """Create a container's cgroup and any missing parents. Raises CgroupError, OSError."""
        missing = set(self._cgroups.missing_ancestors(path)) - self._owned
        if missing:
            self._save(self._owned | missing)
        return self._cgroups.create(path, limits)

    def sweep(self, live: Iterable[str] = ()) -> None:
        """Remove empty parent cgroups that the runtime created, skipping the parents of ``live``. Raises OSError."""
        in_use = {path.rpartition("/")[0] for path in live}
        deepest_first = sorted(self._owned, key=len, reverse=True)
        remaining = {path for path in deepest_first if path in in_use or not self._remove(path)}
        if remaining != self._owned:
            self._save(remaining)

    def discard_strays(self, live: Collection[str]) -> None:
        """Remove leftover container cgroups, other than ``live``, from the parents that the runtime created.

        A cgroup is left over if it could not be removed while its last process was exiting. Do not call this while a
        container is being created. Raises OSError.
        """
        for parent in self._owned:
            for name in self._cgroups.children(parent):
                if _CONTAINER.fullmatch(name) and f"{parent}/{name}" not in live:
                    self._cgroups.remove(f"{parent}/{name}")

    def _remove(self, path: str) -> bool:
        return not self._cgroups.children(path) and self._cgroups.remove(path)

    def _save(self, owned: set[str]) -> None:
        replace_file(self._path, json.dumps(sorted(owned)), durable=False)
        self._owned = owned
