"""Removes the cgroup of a deleted pod, which container runtimes create but never remove.

Only rmdir is used, so a cgroup that is still in use is left alone.
"""

import os
from collections.abc import Iterable
from pathlib import Path

from knarr.linux import procfs


def hierarchies() -> list[Path]:
    """The mount points of every cgroup hierarchy, v1 and v2."""
    return [Path(mount.target) for mount in procfs.mounts() if mount.filesystem in ("cgroup", "cgroup2")]


def remove(parent: str, roots: Iterable[Path]) -> None:
    """Remove a pod's cgroup from every hierarchy, along with its empty children and empty ancestors."""
    for root in roots:
        directory = root / parent.lstrip("/")
        for child, _, _ in os.walk(directory, topdown=False):  # skips what the runtime removes meanwhile
            _rmdir(Path(child))
        while directory != root and (not directory.exists() or _rmdir(directory)):
            directory = directory.parent


def _rmdir(directory: Path) -> bool:
    try:
        directory.rmdir()
    except OSError:
        return False
    return True
