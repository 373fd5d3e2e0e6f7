"""Waits for changes in directories. Source: inotify(7)."""

import asyncio
import os
from contextlib import suppress
from pathlib import Path
from typing import Self

from knarr.linux.libc import syscall
from knarr.processes.subprocesses import wait_readable

WRITES = 0x2
"""The inotify mask for writes to files (IN_MODIFY)."""
ENTRIES = 0x40 | 0x80 | 0x100 | 0x200 | 0x400 | 0x800
"""The inotify mask for entries being created, deleted or renamed, and for the directory being deleted or moved."""


class DirectoryWatcher:
    """A context manager that watches directories with inotify.

    It falls back to polling every ``poll_s`` seconds if a directory is missing or the user's inotify limits are
    reached.
    """

    def __init__(self, events: int, poll_s: float) -> None:
        self._events = events
        self._poll_s = poll_s
        self._fd = -1
        self._is_complete = False

    def __enter__(self) -> Self:
        with suppress(OSError):
            self._fd = syscall("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
        return self

    def __exit__(self, *_: object) -> None:
        if self._fd >= 0:
            os.close(self._fd)

    def watch(self, *directories: Path) -> None:
        """Watch these directories.

        Pass the complete list, and call this before reading them so that no change is missed.
        """
        self._is_complete = False
        with suppress(OSError):
            for directory in directories:
                syscall("inotify_add_watch", self._fd, os.fsencode(directory), self._events)
            self._is_complete = True

    async def changed(self) -> None:
        """Wait until a watched directory may have changed since the previous call returned."""
        if self._is_complete:
            await wait_readable(self._fd)
            os.read(self._fd, 1 << 16)
        else:
            await asyncio.sleep(self._poll_s)
