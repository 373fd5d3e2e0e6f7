"""Answers stat(2) for a file of the root file system with one system call, where ``paths.py`` would need seven.

The emulator calls stat(2) on the path behind the thread's link /proc/PID/root, cwd or fd/N. The kernel would resolve an
absolute symbolic link on the way from the emulator's own root, but then it finds no file of the container's root file
system, which has a device number of its own. A result with any other device is therefore discarded.
"""

import os
import stat
from collections.abc import Callable

from knarr.cri_runtime.syscalls.record_cache import RecordCache, is_settled
from knarr.linux import owner_records
from knarr.linux.owner_records import ROOT, XATTR, Record

type Peek = Callable[[bytes, int], tuple[int, ...] | None]
"""Reads a file's status with the given flags of fstatat(2), or returns None if that fails.

The result has the file's device, inode number, mode and user ID, and its change time in seconds and nanoseconds.
"""

_PAUSE = 8
"""How many calls skip the shortcut after it has led to a volume, where the next calls probably lead too."""
_OF_ROOT = Record(ROOT)


class RootRecords:
    """The owner records of the files on ``device``."""

    def __init__(self, device: int) -> None:
        self._device = device
        self._entries = RecordCache()
        self._pause = 0

    def is_promising(self) -> bool:
        """Return whether the current call should try the shortcut."""
        if self._pause:
            self._pause -= 1
            return False
        return True

    def find(self, path: bytes, flags: int, peek: Peek) -> Record | None:
        """Return the record of the file whose status ``peek`` has read, or None if this shortcut does not apply."""
        if (found := peek(path, flags)) is None:
            return None
        device, inode, mode, uid, seconds, nanoseconds = found
        if device != self._device:
            self._pause = _PAUSE
            return None
        if uid or not (stat.S_ISREG(mode) or stat.S_ISDIR(mode)):
            return None
        key = (seconds << 30 | nanoseconds) << 64 | inode
        if record := self._entries.get(key):
            return record
        try:
            record = owner_records.parse(os.getxattr(path, XATTR)) if XATTR in os.listxattr(path) else _OF_ROOT
        except OSError:
            return None
        if record is None or peek(path, flags) != found:  # the file has just been replaced or changed
            return None
        if is_settled(seconds):
            self._entries.put(key, record)
        return record
