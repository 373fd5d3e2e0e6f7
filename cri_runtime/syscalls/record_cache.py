"""Remembers the owner records of files, because reading one costs a system call.

Changing a record sets the file's change time, and a new file that reuses an inode number has a later change time too.
An entry is therefore valid for as long as the file has the same inode number and change time, for any writer.
"""

import time

from knarr.linux.owner_records import Record

_SETTLED_S = 2
"""How old a change time must be, so that the next change gets a later one even if timestamps are coarse."""
_ENTRIES_MAX = 50_000


def is_settled(changed_s: float) -> bool:
    """Return whether the record of a file with this change time may be remembered."""
    return changed_s < time.time() - _SETTLED_S


class RecordCache(dict[int, Record | None]):
    """Owner records, by a number that identifies the file and its change time. That is smaller than a tuple."""

    def put(self, key: int, record: Record | None) -> None:
        """Remember a record, or None for a file that has no record."""
        if len(self) >= _ENTRIES_MAX:
            self.clear()
        self[key] = record
