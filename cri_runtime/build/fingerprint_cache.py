"""Remembers the fingerprints of files that have not changed since an earlier build, so that they are not read again.

Each fingerprint is one JSON file, whose name identifies the version of its source. The files are not synced, because a
missing or torn one is simply computed again.
"""

import json
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from knarr.storage.files import SHARED_TEMP_PREFIX, make_directory, replace_file

ENTRIES_MAX = 400


class FingerprintCache:
    """The most recently used fingerprints. Methods do blocking I/O, and may run in several threads at once."""

    def __init__(self, root: Path) -> None:
        make_directory(root, 0o700)
        self._root = root

    def remember[T](self, key: str, compute: Callable[[], T]) -> T:
        """Return the value that is stored under ``key``, or else compute and store it. Raises OSError."""
        path = self._root / key
        with suppress(FileNotFoundError, ValueError):
            os.utime(path)
            stored: T = json.loads(path.read_bytes())
            return stored
        value = compute()
        self.trim(ENTRIES_MAX - 1)
        replace_file(path, json.dumps(value), durable=False, shared=True)
        return value

    def __contains__(self, key: str) -> bool:
        return (self._root / key).exists()

    def mark(self, key: str, is_marked: bool) -> None:
        """Store ``key`` without a value, or remove it. Raises OSError."""
        if is_marked:
            self.remember(key, lambda: None)
        else:
            (self._root / key).unlink(missing_ok=True)

    def trim(self, keep: int) -> None:
        """Remove all but the ``keep`` most recently used fingerprints."""
        paths = [path for path in self._root.iterdir() if not path.name.startswith(SHARED_TEMP_PREFIX)]
        if len(paths) > keep:
            with suppress(FileNotFoundError):  # another thread is removing them too
                for path in sorted(paths, key=os.path.getmtime, reverse=True)[keep:]:
                    path.unlink()
