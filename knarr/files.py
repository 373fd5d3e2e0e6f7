"""Replaces files atomically and durably: after a crash or a power cut, a reader finds the old content or the new."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

DRAFT_SUFFIX, SHARED_DRAFT_PREFIX = ".new", ".new-"


@contextmanager
def replacing(path: Path, mode: int = 0o666, *, durable: bool = True, shared: bool = False) -> Iterator[BinaryIO]:
    """Open a draft beside ``path``, and rename it to ``path`` if the block succeeds. Raises OSError.

    The umask applies to ``mode``. ``durable``: the new file survives a power cut, which takes two fsyncs. Turn it off
    only for a file that means nothing after a reboot, and whose readers accept that it is empty or truncated then.
    ``shared``: others may write into the directory at the same time, so the draft gets a hidden, random name.
    """
    draft = path.with_name(SHARED_DRAFT_PREFIX + os.urandom(8).hex()) if shared else path.with_suffix(DRAFT_SUFFIX)
    fd = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | (os.O_EXCL if shared else os.O_TRUNC), mode)
    try:
        with os.fdopen(fd, "wb") as file:
            yield file
            if durable:
                file.flush()
                fsync(fd)
        draft.replace(path)
    except BaseException:
        with suppress(OSError):
            draft.unlink()
        raise
    if durable:
        sync_directory(path.parent)


def replace_file(
    path: Path, content: str | bytes, mode: int = 0o666, *, durable: bool = True, shared: bool = False
) -> None:
    """Replace ``path`` by ``content``; text becomes UTF-8. See ``replacing``. Raises OSError."""
    with replacing(path, mode, durable=durable, shared=shared) as file:
        file.write(content.encode() if isinstance(content, str) else content)


def write_all(fd: int, data: bytes | memoryview) -> None:
    """Write all of ``data``. On a full disk write(2) writes a part, and only the next call raises OSError."""
    while data:
        data = data[os.write(fd, data) :]


def remove_durably(path: Path) -> None:
    """Remove a file, if it exists, so that it stays removed after a power failure. Raises OSError."""
    path.unlink(missing_ok=True)
    sync_directory(path.parent)


def make_directory(path: Path, mode: int = 0o777) -> None:
    """Create a directory and its missing parents durably, unless it exists. Raises OSError."""
    if not path.is_dir():
        if not path.parent.exists():
            make_directory(path.parent)
        path.mkdir(mode, exist_ok=True)
        sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Make new, renamed and removed names in a directory durable. Raises OSError."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    except PermissionError:  # a drop box: the user may write to it, but not open it
        return
    try:
        fsync(fd)
    finally:
        os.close(fd)


def fsync(fd: int) -> None:
    """fsync(2), where the file system has it: some shared directories of virtual machines do not. Raises OSError."""
    try:
        os.fsync(fd)
    except OSError as err:
        if err.errno not in (errno.EINVAL, errno.ENOTSUP):
            raise
