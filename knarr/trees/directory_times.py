"""Records the modification times of directories, so that they can be set after unpacking.

They must be set last because creating a file updates its directory's time. Large lists spill to a temporary file, which
bounds the memory use.
"""

import os
import struct
import tempfile
from collections.abc import Callable
from pathlib import Path

from knarr.trees.entry import SECOND_NS
from knarr.trees.tree import Rel

_RECORD = struct.Struct("<qII")
_MEMORY_BYTES = 64 << 10


class DirectoryTimes:
    """A list of directory modification times to apply later. The caller must close it."""

    def __init__(self, near: Path | None = None) -> None:
        """Create an empty list that spills to a temporary file in the directory ``near``, if that is given."""
        self._file = tempfile.SpooledTemporaryFile(max_size=_MEMORY_BYTES, dir=str(near) if near else None)  # noqa: SIM115 (closed by close)

    def close(self) -> None:
        """Delete the temporary file."""
        self._file.close()

    def keep(self, rel: Rel, mtime_ns: int) -> None:
        """Record the time of a directory."""
        path = os.fsencode("/".join(rel))
        self._file.write(_RECORD.pack(*divmod(mtime_ns, SECOND_NS), len(path)) + path)

    def apply(self, at: Callable[[Rel], int | None]) -> None:
        """Apply the recorded times. ``at`` returns a directory's file descriptor, or None if the directory is gone."""
        self._file.seek(0)
        while record := self._file.read(_RECORD.size):
            seconds, fraction_ns, length = _RECORD.unpack(record)
            mtime_ns = seconds * SECOND_NS + fraction_ns
            path = os.fsdecode(self._file.read(length))
            fd = at(tuple(path.split("/")) if path else ())
            if fd is not None:
                os.utime(fd, ns=(mtime_ns, mtime_ns))
