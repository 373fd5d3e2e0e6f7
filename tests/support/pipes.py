"""Files that can be read only once."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def pipe_with(text: str) -> Iterator[Path]:
    """The path of a pipe of this process, like the shell's ``<(COMMAND)``. ``text`` must fit in its buffer."""
    reader, writer = os.pipe()
    with os.fdopen(reader):
        with os.fdopen(writer, "w") as file:
            file.write(text)
        yield Path(f"/dev/fd/{reader}")
