"""Removes the cgroup of a deleted pod: runtimes create it as parent of the containers' cgroups, but never remove it.

Only empty directories are removed (rmdir), so a cgroup that is still in use, by this pod or another, stays.
"""

import os
from collections.abc import Iterable
from pathlib import Path

from knarr.linux import procfs


def hierarchies() -> list[Path]:
    """The mount points of every cgroup hierarchy, v1 and v2."""
    return [Path(mount.target) for mount in procfs.mounts() if mount.filesystem in ("cgroup", "cgroup2")]


def remove(parent: str, roots: Iterable[Path]) -> None:
    """Remove cgroup ``parent`` (``/kubepods/burstable/pod...``) below every root, with empty children and empty
    ancestors.
    """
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
