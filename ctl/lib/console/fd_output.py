"""Writes bytes to a descriptor."""

import os
lazy import select


def write_all(fd: int, data: bytes) -> None:
    """Write all of ``data``, blocking as long as necessary. Raises BrokenPipeError if the reader has closed."""
    view = memoryview(data)
    while view:
        try:
            view = view[os.write(fd, view) :]
        except BlockingIOError:  # another process that shares stdout made it non-blocking
            select.select([], [fd], [])
