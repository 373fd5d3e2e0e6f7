"""Writes bytes to a descriptor."""

import os


def write_all(fd: int, data: bytes) -> None:
    """Write all of ``data``, waiting as long as the reader takes. Raises BrokenPipeError when the reader is gone."""
    view = memoryview(data)
    while view:
        try:
            view = view[os.write(fd, view) :]
        except BlockingIOError:  # another process made stdout non-blocking, which it shares with us
            import select

            select.select([], [fd], [])
