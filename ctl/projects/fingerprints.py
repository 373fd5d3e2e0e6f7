"""Recognizes a shared directory by its oldest entries, because its inode number may change with every mount.

A fingerprint is a hash of an entry's name and modification time. The other machine stores both, so they survive a
restart. A new clone or a plain copy has new times, and therefore no fingerprint in common with the original. The oldest
entries are used because they are the least likely to be edited. Nothing is written to the directory.
"""

import os
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

COUNT = 8
"""The maximum number of fingerprints of a directory."""
SEPARATOR = "-"
EXTRA_NAMES = (".", ".git/description")
"""The directory itself keeps its time when files are edited in place. Git writes its description only once."""


def read_fingerprints(directory: Path) -> str:
    """Return the fingerprints of a directory's oldest entries, joined into one string."""
    names = [*EXTRA_NAMES]
    with suppress(OSError):
        names += [path.name for path in directory.iterdir()]
    times = []
    for name in names:
        with suppress(OSError):
            times.append(((directory / name).lstat().st_mtime_ns, name))
    # Some file systems and reproducible archives give every file the time 0 or 1.
    oldest = sorted((time_ns, name) for time_ns, name in times if time_ns > 10**9)[:COUNT]
    hashes = [sha256(os.fsencode(f"{time_ns} {name}")).hexdigest()[:10] for time_ns, name in oldest]
    return SEPARATOR.join(hashes)


def overlap(recorded: str, current: str) -> bool:
    """Return whether a recorded entry is still unchanged."""
    return bool(recorded) and not set(recorded.split(SEPARATOR)).isdisjoint(current.split(SEPARATOR))


def conflict(recorded: str, current: str) -> bool:
    """Return whether the fingerprints show that a directory was replaced.

    A user may well edit every file of a tiny project, so this requires a full set of recorded entries to have changed.
    """
    is_full = len(recorded.split(SEPARATOR)) >= COUNT
    return is_full and bool(current) and not overlap(recorded, current)
