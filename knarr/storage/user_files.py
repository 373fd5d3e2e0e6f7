"""Reads a user's file into memory, up to a limit. The file may be a pipe or a device, whose size is unknown.

Errors are OSErrors, so callers report a file that is too large like any other that they cannot read.
"""

import os
import stat
from errno import EFBIG

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import IO

# ruff: noqa: PTH116, PTH123
# The fast paths of ctl use this module, and do not import pathlib.

BYTES_MAX = 64 << 20
"""The default maximum size of a file that the user supplies. It is documented in docs/reference/settings.md."""

_drained_pipes: dict[tuple[int, int, int], bytes] = {}


class FileTooLarge(OSError):
    """A file is larger than the size limit for reading it."""

    def __str__(self) -> str:
        """Return the message without the errno."""
        return f"{self.filename} {str(self.strerror).removeprefix('it ')}"


def read_stream(file: IO[bytes], name: str, size_max: int = BYTES_MAX) -> bytes:
    """Read the rest of a stream. Raises OSError, or FileTooLarge for ``name`` if it exceeds ``size_max``."""
    data = file.read(size_max + 1)
    if len(data) > size_max:
        raise FileTooLarge(EFBIG, f"it is larger than {size_max / 2**20:g} MiB: check that it is the right file", name)
    return data


def read_file(path: str | os.PathLike[str], size_max: int = BYTES_MAX) -> bytes:
    """Read a whole file. Raises OSError, including FileTooLarge."""
    with open(path, "rb") as file:
        return read_stream(file, os.fspath(path), size_max)


def read_repeatably(path: str | os.PathLike[str], size_max: int = BYTES_MAX) -> bytes:
    """Like :func:`read_file`, but keep the content of a pipe, because a second read would find it empty or block."""
    if not is_pipe(path):
        return read_file(path, size_max)
    if (data := _drained_pipes.get(_identify(path))) is None:
        data = read_file(path, size_max)
        _drained_pipes[_identify(path)] = data
    return data


def _identify(path: str | os.PathLike[str]) -> tuple[int, int, int]:
    status = os.stat(path)
    return status.st_dev, status.st_ino, status.st_mtime_ns  # a new named pipe may reuse an inode


def is_pipe(path: str | os.PathLike[str]) -> bool:
    """Whether ``path`` is a pipe, such as the shell's ``<(COMMAND)``."""
    try:
        return stat.S_ISFIFO(os.stat(path).st_mode)
    except OSError:
        return False
