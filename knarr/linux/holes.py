"""Finds and copies the data of a file without its holes. See lseek(2). The functions raise OSError."""

import errno
import os
from collections.abc import Iterator

from knarr.linux.constants import SEEK_DATA, SEEK_HOLE


def data_ranges(fd: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of each range that holds data, within the first ``size`` bytes of an open file."""
    end = 0
    try:
        while end < size and (start := os.lseek(fd, end, SEEK_DATA)) < size:
            end = min(os.lseek(fd, start, SEEK_HOLE), size)
            yield start, end
    except OSError as err:
        if err.errno != errno.ENXIO:  # no more data follows
            raise


def copy_data(source: int, target: int, size: int, is_sparse: bool) -> None:
    """Copy ``size`` bytes of an open file to an empty one. If ``is_sparse`` is true, the holes are skipped."""
    for start, end in data_ranges(source, size) if is_sparse else [(0, size)]:
        if start:
            os.lseek(target, start, os.SEEK_SET)
        while start < end and (count := os.sendfile(target, source, start, end - start)):
            start += count
    if is_sparse:
        os.ftruncate(target, size)


def allocated_bytes(st: os.stat_result) -> int:
    """Return the size of a file without its holes."""
    return min(st.st_size, st.st_blocks * 512)
