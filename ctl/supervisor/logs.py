"""Rotates a log that its writers keep open, without losing a line.

The log is copied to ``NAME.log.1``, and the copied part is cut off at the front of the file (fallocate(2) with
``FALLOC_FL_COLLAPSE_RANGE``). Writers append, so they notice nothing. ext4 and XFS can do this. On other file systems
the log is emptied once all of it is copied, as logrotate's ``copytruncate`` does: a line that is written in the moment
between the two is lost.
"""

import errno
import fcntl
import os
from contextlib import suppress
lazy import ctypes

BLOCK_BYTES = 4096
"""The file system block size. fallocate(2) can remove only whole blocks from a file."""
LINE_BYTES_MAX = 1 << 20
"""How far back to search for a line break when rotating. A longer line may be split between two files."""
CHUNK_BYTES = 1 << 20
COLLAPSE_RANGE = 8


def rotate(path: str, max_bytes: int, files: int) -> bool:
    """Rotate a log that exceeds ``max_bytes``, keeping ``files`` files in total. Returns whether it was rotated.

    If this raises OSError, some lines may be duplicated, but none are lost.
    """
    lock = os.open(f"{path}.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)  # every reader could lock the log
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        try:
            return _rotate(path, max_bytes, files)
        finally:
            os.unlink(f"{path}.lock")  # noqa: PTH108
    except BlockingIOError:  # the child of a killed supervisor still rotates it
        return False
    finally:
        os.close(lock)


def _rotate(path: str, max_bytes: int, files: int) -> bool:
    try:
        log = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        size = os.fstat(log).st_size
        if size <= max_bytes:
            return False
        _shift_old_logs(path, files)
        old = f"{path}.1" if files > 1 else "/dev/null"
        cut, end = _last_line(log, size)
        try:
            _copy(log, old, 0, end)
        except OSError:  # the disk is full: without this part, the next attempt moves no older log
            if files > 1:
                with suppress(FileNotFoundError):
                    os.unlink(old)  # noqa: PTH108
            raise
        try:
            _cut_front(log, cut, end)
        except OSError:  # this file system does not support it
            _copy(log, old, end, None)
            os.ftruncate(log, 0)
        return True
    finally:
        os.close(log)


def _last_line(log: int, size: int) -> tuple[int, int]:
    """Return the block-aligned offset at which to cut the log, and the end of the line that spans that offset."""
    last = at = (size - 1) // BLOCK_BYTES * BLOCK_BYTES
    while at >= BLOCK_BYTES and at > last - LINE_BYTES_MAX:
        newline = os.pread(log, BLOCK_BYTES + 1, at - 1).find(b"\n")
        if newline >= 0:
            return at, at + newline
        at -= BLOCK_BYTES
    return last, last


def _cut_front(log: int, cut: int, end: int) -> None:
    """Cut the first ``cut`` bytes off the file, and blank the rest of that line, up to ``end``."""
    if not cut:
        raise OSError(errno.EINVAL, "there is no whole block")
    if end > cut:
        os.pwrite(log, b" " * (end - cut - 1) + b"\n", cut)
    libc = ctypes.CDLL(None, use_errno=True)
    libc.fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
    while libc.fallocate(log, COLLAPSE_RANGE, 0, cut) != 0:
        if (code := ctypes.get_errno()) != errno.EINTR:
            raise OSError(code, f"fallocate: {os.strerror(code)}")


def _shift_old_logs(path: str, files: int) -> None:
    """Rename ``.1`` to ``.2`` and so on, and delete those beyond the limit."""
    last = 1
    while os.path.exists(f"{path}.{last}"):  # noqa: PTH110 - pathlib would double what this process imports
        last += 1
    for number in range(last - 1, 0, -1):
        with suppress(FileNotFoundError):
            if number >= files - 1:
                os.unlink(f"{path}.{number}")  # noqa: PTH108
            else:
                os.rename(f"{path}.{number}", f"{path}.{number + 1}")  # noqa: PTH104


def _copy(log: int, path: str, start: int, end: int | None) -> None:
    """Append the log's bytes from ``start`` to ``end`` to the file ``path``. If ``end`` is None, copy until EOF."""
    copy = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, os.fstat(log).st_mode & 0o777)
    try:
        while chunk := os.pread(log, CHUNK_BYTES if end is None else min(CHUNK_BYTES, end - start), start):
            start += os.write(copy, chunk)
    finally:
        os.close(copy)
