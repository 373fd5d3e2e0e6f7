"""A checksum of the history, updated with every change and independent of the order of the records.

It is a sum with one term per kept record, so a compaction subtracts the terms of the records that it removes. Members
with the same records always have the same checksum, without reading the records again. Like etcd's, it detects
corruption and bugs, not deliberate forgery. So CRC-32 suffices, which saves a seventh of the time of applying a put.
"""

from zlib import crc32

from knarr.raftstore.mvcc.revision import Rev

_MASK = (1 << 64) - 1
_SPREAD = 0x9E3779B97F4A7C15  # the golden ratio, which gives adjacent revisions very different factors


# A record's term is its CRC-32 times a factor derived from its revision, so that swapped records change the sum.


def plus(digest: int, rev: Rev, record: bytes) -> int:
    """Return the checksum with a record added."""
    return digest + (crc32(record) + 1) * (rev * _SPREAD | 1) & _MASK


def minus(digest: int, rev: Rev, record: bytes) -> int:
    """Return the checksum with a record removed."""
    return digest - (crc32(record) + 1) * (rev * _SPREAD | 1) & _MASK


def fold(digest: int) -> int:
    """Fold the 64-bit checksum into the 32 bits that etcd's API returns."""
    return (digest ^ digest >> 32) & 0xFFFFFFFF
