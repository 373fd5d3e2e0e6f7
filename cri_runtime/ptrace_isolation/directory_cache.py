"""Remembers what has been found in a container's root file system, so that a path need not be resolved again.

The cache holds directories, and the entries of directories that exist only in the image. It is cleared when a directory
is copied to the writable layer. It is also cleared when a directory or a symbolic link is moved or removed, or gets
other permissions.

Only the container's tracer and ``staging.py`` change that file system. ``routes.py`` has the rule for other mounts.
"""

import os
from collections.abc import Hashable

_NAME = "changes"
"""The file beside a writable layer that grows by one byte whenever the layer has been changed from outside."""
_ENTRIES_MAX = 50_000


def announce_change(upper: str) -> None:
    """Make the tracer of the container with this writable layer drop its cache. Raises OSError."""
    with open(f"{os.path.dirname(upper)}/{_NAME}", "ab") as file:
        file.write(b"+")


class DirectoryCache[T]:
    """A cache for the writable layer ``upper``. If that is empty, the cache keeps nothing. Raises OSError."""

    def __init__(self, upper: str = "") -> None:
        self._fd = os.open(f"{os.path.dirname(upper)}/{_NAME}", os.O_RDONLY | os.O_CREAT, 0o600) if upper else -1
        self._changes = 0
        self._entries: dict[Hashable, T] = {}
        self.clear = self._entries.clear

    def current(self) -> dict[Hashable, T]:
        """Return the remembered files. In the writable layer, their sizes, times and links may be out of date."""
        if self._fd >= 0 and (changes := os.lseek(self._fd, 0, os.SEEK_END)) != self._changes:
            self._changes = changes
            self.clear()
        return self._entries

    def put(self, key: Hashable, file: T) -> None:
        """Remember a file that has been looked up after :meth:`current` had lacked it."""
        if len(self._entries) > _ENTRIES_MAX:
            self.clear()
        if self._fd >= 0:
            self._entries[key] = file
