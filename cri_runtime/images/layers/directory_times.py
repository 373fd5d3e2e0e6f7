"""Keep the modification times of a layer's directories until the layer is complete.

Creating a file changes the time of its directory, so these times are set last. More than about a thousand of them go to
a temporary file, so that a layer of a million directories needs no more memory.
"""

import os
import struct
import tempfile
from collections.abc import Callable
from pathlib import Path

from knarr.cri_runtime.images.layers.tree import Rel

_RECORD = struct.Struct("<qI")
_MEMORY_BYTES = 64 << 10


class DirectoryTimes:
    """Modification times by path. The latest time of a path wins. The caller closes it."""

    def __init__(self, near: Path) -> None:
        """``near``: the directory for the temporary file."""
        self._file = tempfile.SpooledTemporaryFile(max_size=_MEMORY_BYTES, dir=str(near))  # noqa: SIM115 (closed by close)

    def close(self) -> None:
        """Delete the temporary file."""
        self._file.close()

    def keep(self, rel: Rel, mtime_ns: int) -> None:
        """Record the time of a directory."""
        path = os.fsencode("/".join(rel))
        self._file.write(_RECORD.pack(mtime_ns, len(path)) + path)

    def apply(self, at: Callable[[Rel], int | None]) -> None:
        """Set all times. ``at`` returns a descriptor of a directory, None if the directory no longer exists."""
        self._file.seek(0)
        while record := self._file.read(_RECORD.size):
            mtime_ns, length = _RECORD.unpack(record)
            path = os.fsdecode(self._file.read(length))
            fd = at(tuple(path.split("/")) if path else ())
            if fd is not None:
                os.utime(fd, ns=(mtime_ns, mtime_ns))
