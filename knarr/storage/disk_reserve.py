"""Reserves disk space and inodes, so that cleanup still works when the disk is full.

For example, to remove an image, the runtime must first start and rewrite its catalog. The reserve is released in
portions, so that some is left if a container's writes consume the first one. This is best effort, and the public
functions never raise OSError.
"""

import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from knarr.storage import full_disk

NAME = "reserve"
PORTIONS = 8
PORTION_BYTES = 1 << 20
PORTION_FILES = 40
MARGIN = 4
"""The free space that is required before another portion is reserved, as a multiple of the portion size."""


def fill_reserve(directory: Path) -> None:
    """Reserve emergency disk space in ``directory`` by creating filler files, if the disk has room."""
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
    """If the disk is full, delete enough of the filler files in ``directory`` to let a cleanup proceed."""
    with suppress(OSError):
        for portion in sorted((directory / NAME).iterdir()):
            if _has_room(directory, 0.75):
                return
            shutil.rmtree(portion)


def _has_room(directory: Path, portions: float) -> bool:
    """Return whether the disk has room for this many portions of the reserve.

    It tries a real allocation, in order to account for quotas and for blocks that only root may use.
    """
    usage = os.statvfs(directory)
    if usage.f_files and usage.f_favail < portions * PORTION_FILES:  # btrfs reports no inodes
        return False
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            os.posix_fallocate(file.fileno(), 0, int(portions * PORTION_BYTES))
    except OSError as err:
        if err.errno in full_disk.ERRNOS:
            return False
        raise
    return True
