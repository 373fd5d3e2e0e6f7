"""Finds out which files already exist in a container at the paths that a copy is about to write.

This is needed because tar changes the owner and mode of each directory that an archive lists. If an unlisted directory
turns out to be a symbolic link, tar follows the link. This module is pure (it does no I/O).
"""

import shlex
from collections.abc import Iterable, Sequence
from enum import Enum

_DESCRIBE = """describe() {
  if [ -L "$1" ]; then echo link; elif [ -d "$1" ]; then echo directory
  elif [ -e "$1" ]; then echo file; else echo nothing; fi
}
"""
_REQUIRE_DIRECTORIES = 'for path do [ -d "$path" ] && [ ! -L "$path" ] || exit 1; done'


class Found(Enum):
    """The type of the file at a path in a container, or NOTHING if the path does not exist."""

    NOTHING = "nothing"
    DIRECTORY = "directory"
    LINK = "link"
    FILE = "file"


def probe_script(paths: Iterable[str]) -> bytes:
    """Return a shell script that prints the file type at each path."""
    calls = "".join(f"describe {shlex.quote(path)}\n" for path in paths)
    return (_DESCRIBE + calls).encode(errors="surrogateescape")


def if_directories(paths: Iterable[str], command: Sequence[str]) -> list[str]:
    """Return a command that runs ``command`` if each path is a directory and not a link, and otherwise fails."""
    return ["sh", "-c", f"{_REQUIRE_DIRECTORIES}; exec {shlex.join(command)}", "sh", *paths]


def parse_probe(paths: Sequence[str], output: str) -> dict[str, Found]:
    """Parse the output of ``probe_script``. The result is empty if it did not run, as in an image without a shell."""
    try:
        return {path: Found(word) for path, word in zip(paths, output.split(), strict=False)}
    except ValueError:
        return {}
