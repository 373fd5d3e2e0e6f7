"""Packs the revision of a change to one key into an integer, which saves memory and compares quickly.

The integer consists of the store's revision (*main*), the change's position within its transaction (*sub*), and a flag
for deletions::

    main ... | sub 31 bits | tombstone 1 bit
"""

from struct import Struct
from typing import NewType

Rev = NewType("Rev", int)
"""A revision packed into an integer. It sorts by store revision, and then by position within the transaction."""

_KEY = Struct(">QcQ")


def pack(main: int, sub: int = 0, tombstone: bool = False) -> Rev:
    """Pack a store revision, a position within its transaction, and a deletion flag into one integer."""
    return Rev(main << 32 | sub << 1 | tombstone)


def main_of(rev: Rev) -> int:
    """The store revision that ``rev`` belongs to."""
    return rev >> 32


def is_tombstone(rev: Rev) -> bool:
    """Whether ``rev`` deleted its key."""
    return bool(rev & 1)


def to_key(rev: Rev) -> bytes:
    """Encode a revision as a database key in etcd's format.

    The key is the main revision, ``_`` and the sub revision, followed by ``t`` for a deletion. Each number has 8 bytes.
    """
    key = _KEY.pack(rev >> 32, b"_", (rev & 0xFFFFFFFF) >> 1)
    return key + b"t" if rev & 1 else key


def from_key(key: bytes) -> Rev:
    """Decode a database key into a packed revision."""
    main, _, sub = _KEY.unpack_from(key)
    return pack(main, sub, len(key) == 18)
