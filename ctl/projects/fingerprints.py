"""Recognizes a directory that is shared with another machine, such as the host of a virtual machine.

The inode number of such a directory may change with every mount, so the directory is identified by "fingerprints". A
fingerprint is a hash of the name and modification time of one entry in the directory. Names and times are stored on the
other machine, so they survive a restart. A new clone or a plain copy has new times, and therefore has no fingerprint in
common with the original. The oldest entries are used because they are the least likely to be edited. Nothing is written
to the directory.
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
    """Hash the name and modification time of each of a directory's oldest entries, and return the joined hashes."""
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
    """Return whether two results of ``read_fingerprints``, an earlier and a current one, have a hash in common."""
    return bool(recorded) and not set(recorded.split(SEPARATOR)).isdisjoint(current.split(SEPARATOR))


def conflict(recorded: str, current: str) -> bool:
    """Return whether an earlier and a current result of ``read_fingerprints`` show that the directory was replaced.

    They do if they have no hash in common, and the earlier result has the full ``COUNT`` hashes. Fewer hashes prove
    nothing, because a user may well edit every file of a tiny project.
    """
    is_full = len(recorded.split(SEPARATOR)) >= COUNT
    return is_full and bool(current) and not overlap(recorded, current)
