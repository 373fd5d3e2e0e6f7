"""Atomic, durable file replacement: after a crash or a power failure, a reader finds the old content or the new."""

import errno
import os
import stat
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from knarr.storage import full_disk

TEMP_SUFFIX = ".new"
SHARED_TEMP_PREFIX = ".new-"


@contextmanager
def replacing(path: Path, mode: int = 0o666, *, durable: bool = True, shared: bool = False) -> Iterator[BinaryIO]:
    """Open a temporary file next to ``path``, and rename it to ``path`` if the block succeeds. Raises OSError.

    The umask applies to ``mode``. With ``durable``, the new file survives a power failure, which takes two fsyncs.
    Disable it only for a file that is irrelevant after a reboot, and whose readers tolerate an empty or truncated file.
    With ``shared``, other processes may write to the directory, so the temporary file gets a hidden, random name.
    """
    temp_path = path.with_name(SHARED_TEMP_PREFIX + os.urandom(8).hex()) if shared else path.with_suffix(TEMP_SUFFIX)
    try:
        fd = os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | (os.O_EXCL if shared else os.O_TRUNC), mode)
    except OSError as err:
        if shared:  # report the target path, because the temporary file's random name would confuse the user
            err.filename = str(path)
        raise
    try:
        with full_disk.writing_to(path), os.fdopen(fd, "wb") as file:
            yield file
            if durable:
                file.flush()
                fsync(fd)
        temp_path.replace(path)
    except BaseException:
        with suppress(OSError):
            temp_path.unlink()
        raise
    if durable:
        sync_directory(path.parent)


def replace_file(
    path: Path, content: str | bytes, mode: int = 0o666, *, durable: bool = True, shared: bool = False
) -> None:
    """Atomically replace a file's content, encoding text as UTF-8. See ``replacing`` for options. Raises OSError."""
    with replacing(path, mode, durable=durable, shared=shared) as file:
        file.write(content.encode() if isinstance(content, str) else content)


@contextmanager
def writing_privately(path: Path) -> Iterator[BinaryIO]:
    """Open an output file that may contain secrets, so that only its owner can read it. Raises OSError.

    If ``path`` is a regular file, it is replaced only when the ``with`` block succeeds. If ``path`` is a symbolic link,
    a pipe or a device such as /dev/null, the data is written to it directly.
    """
    if not path.exists() or (path.is_file() and not path.is_symlink()):
        with replacing(path, 0o600, shared=True) as draft:
            yield draft
        return
    with full_disk.writing_to(path), path.open("wb") as file:
        if stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            with suppress(PermissionError):  # the file belongs to another user, so its mode stays as it is
                os.fchmod(file.fileno(), 0o600)
        yield file


def overwrite_file(path: Path, text: str) -> None:
    """Write a file that is bind-mounted into containers, which would not see a replacement. Raises OSError.

    This is neither atomic nor durable. But the file is truncated only after the write, so it never appears empty.
    Until then, empty lines cover the rest of the old content.
    """
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT, 0o666), "wb") as file:
        data = text.encode()
        file.write(data.ljust(os.fstat(file.fileno()).st_size, b"\n"))
        file.truncate(len(data))


def write_all(fd: int, data: bytes | memoryview) -> None:
    """Write all of ``data``, retrying after partial writes so that a full disk raises OSError."""
    while data:
        data = data[os.write(fd, data) :]


def remove_durably(path: Path) -> None:
    """Remove a file, if it exists, so that it stays removed after a power failure. Raises OSError."""
    path.unlink(missing_ok=True)
    sync_directory(path.parent)


def make_directory(path: Path, mode: int = 0o777, parents_mode: int = 0o777) -> None:
    """Create a directory and its missing parents durably, unless it exists. Raises OSError."""
    if not path.is_dir():
        if not path.parent.exists():
            make_directory(path.parent, parents_mode, parents_mode)
        path.mkdir(mode, exist_ok=True)
        sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Flush a directory to disk, so that changes to its entries survive a power failure. Raises OSError."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    except PermissionError:  # a write-only directory cannot be opened
        return
    try:
        fsync(fd)
    finally:
        os.close(fd)


def fsync(fd: int) -> None:
    """Call fsync(2), unless the file system lacks it, as some VM shared directories do. Raises OSError."""
    try:
        os.fsync(fd)
    except OSError as err:
        if err.errno not in (errno.EINVAL, errno.ENOTSUP):
            raise


def is_at(descriptor: int, path: Path) -> bool:
    """Return whether an open file is still at ``path``, and has been neither deleted nor replaced."""
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except FileNotFoundError:
        return False


def version_of(path: str | os.PathLike[str]) -> object:
    """Return a value that changes whenever the file, or the list of entries in the directory, changes."""
    try:
        status = os.stat(path)  # noqa: PTH116 - pathlib takes longer than the system call
    except OSError:
        return None
    # Timestamps are coarse, so a file that has just changed may change again without getting a new one.
    return object() if abs(time.time() - status.st_ctime) < 1 else (status.st_ino, status.st_ctime_ns)
