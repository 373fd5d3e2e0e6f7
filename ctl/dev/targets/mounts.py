"""Helpers for the mounts of Compose services."""

from contextlib import suppress
from pathlib import Path

DEPENDENCY_DIRECTORIES = (
    "node_modules",
    "bower_components",
    "vendor",
    ".venv",
    "venv",
    "site-packages",
    "deps",
)
"""The names of directories that hold installed packages.

Anonymous volumes at these paths are refilled from the image, so that packages added by a rebuild appear.
"""


def file_inode(path: str) -> int:
    """Return the inode number of a regular file, or 0 if the path is not a regular file."""
    with suppress(OSError):
        file = Path(path)
        if file.is_file():
            return file.stat().st_ino
    return 0
