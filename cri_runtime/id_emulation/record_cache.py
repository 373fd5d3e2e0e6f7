"""Remembers the owner records of a container's root file system, which saves a getxattr(2) for most calls of stat(2).

Changing a record sets the file's change time, whoever makes that change. The change time is part of the key, so an
entry that is out of date is never found again.
"""

import os
import time
from collections.abc import Callable

from knarr.linux.owner_records import Record

_SETTLED_NS = 2 * 10**9
"""How old a change time must be, so that the next change gets a later one even if timestamps are coarse."""
_ENTRIES_MAX = 50_000


class RecordCache:
    """The records of the files on one device."""

    def __init__(self) -> None:
        self._entries: dict[int, Record] = {}

    def get(self, st: os.stat_result, read: Callable[[], Record]) -> Record:
        """Return the record of a file whose status is ``st``. If that record is unknown, call ``read``."""
        changed_ns = st.st_ctime_ns
        key = changed_ns << 64 | st.st_ino  # takes less memory than a tuple
        if (record := self._entries.get(key)) is None:
            record = read()
            if changed_ns < time.time_ns() - _SETTLED_NS:
                if len(self._entries) >= _ENTRIES_MAX:
                    self._entries.clear()
                self._entries[key] = record
        return record
