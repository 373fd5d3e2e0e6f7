"""Disk space and inodes that are set aside, because deleting something first needs a little of both.

To remove an image, the runtime has to start and to replace its catalog. The reserve is released in portions, so that
it still helps if a container's writes use up the first one. All of this is best effort: no function raises OSError.
"""

import errno
import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

NAME = "reserve"
PORTIONS = 8
PORTION_BYTES = 1 << 20
PORTION_FILES = 40
MARGIN = 4
"""A portion is only set aside while this many would fit."""


def fill_reserve(directory: Path) -> None:
    """Create the missing portions in ``directory``, if its disk has room."""
    with suppress(OSError):
        for number in range(PORTIONS):
            portion = directory / NAME / str(number)
            if (portion / "complete").exists() or not _has_room(directory, MARGIN):
                continue
            portion.mkdir(parents=True, exist_ok=True)
            with (portion / "bytes").open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, PORTION_BYTES)
            for name in (*map(str, range(PORTION_FILES)), "complete"):
                (portion / name).touch()


def make_room(directory: Path) -> None:
    """If the disk is full, release as much of the reserve in ``directory`` as a removal needs."""
    with suppress(OSError):
        for portion in sorted((directory / NAME).iterdir()):
            if _has_room(directory, 0.75):
                return
            shutil.rmtree(portion)


def _has_room(directory: Path, portions: float) -> bool:
    """Bytes are tried rather than looked up, since quotas and the blocks that only root may use count too."""
    usage = os.statvfs(directory)
    if usage.f_files and usage.f_favail < portions * PORTION_FILES:  # btrfs reports no inodes
        return False
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            os.posix_fallocate(file.fileno(), 0, int(portions * PORTION_BYTES))
    except OSError as err:
        if err.errno in (errno.ENOSPC, errno.EDQUOT):
            return False
        raise
    return True
