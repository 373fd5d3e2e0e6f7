"""Finds out what a container already has at the paths that a copy is about to write.

This is needed because tar changes the owner and mode of each directory that an archive lists, and follows a symbolic
link in the place of a directory that it does not list. This module is pure (it does no I/O).
"""

import shlex
from collections.abc import Iterable, Sequence
from enum import Enum

_DESCRIBE = """describe() {
  if [ -L "$1" ]; then echo link; elif [ -d "$1" ]; then echo directory
  elif [ -e "$1" ]; then echo file; else echo nothing; fi
}
"""


class Found(Enum):
    """What a container has at a path."""

    NOTHING = "nothing"
    DIRECTORY = "directory"
    LINK = "link"
    FILE = "file"


def probe_script(paths: Iterable[str]) -> bytes:
    """Return the input for ``sh`` that prints what each path is."""
    calls = "".join(f"describe {shlex.quote(path)}\n" for path in paths)
    return (_DESCRIBE + calls).encode(errors="surrogateescape")


def parse_probe(paths: Sequence[str], output: str) -> dict[str, Found]:
    """Parse the output of ``probe_script``. The result is empty if the script did not run, as without a shell."""
    try:
        return {path: Found(word) for path, word in zip(paths, output.split(), strict=False)}
    except ValueError:
        return {}
