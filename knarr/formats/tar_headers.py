"""Encodes tar headers. The bytes are those of :mod:`tarfile`, but plain entries skip its general code.

Source: POSIX.1-2017, pax, "ustar Interchange Format".
"""

import struct
import tarfile

_BEFORE_CHECKSUM = struct.Struct("100s48s")
_AFTER_CHECKSUM = struct.Struct("c100x8s247x")
_PLAIN_TYPES = (tarfile.REGTYPE, tarfile.DIRTYPE)
_BLANK_CHECKSUM = b" " * 8
_NUMBERS_BYTES = 48


def encode_header(entry: tarfile.TarInfo) -> bytes:
    """Return the header of an entry in the pax format, with its names in UTF-8."""
    return _encode_plain(entry) or entry.tobuf(tarfile.PAX_FORMAT, "utf-8")


def _encode_plain(entry: tarfile.TarInfo) -> bytes | None:
    """Encode the header of a file or directory that needs no extended header. Return None for any other entry."""
    if entry.type not in _PLAIN_TYPES or entry.pax_headers or entry.uname or entry.gname or entry.linkname:
        return None
    path = entry.name.removesuffix("/") + "/" if entry.type == tarfile.DIRTYPE else entry.name
    if len(path) > tarfile.LENGTH_NAME or not path.isascii() or not isinstance(entry.mtime, int):
        return None
    numbers = b"%07o\0%07o\0%07o\0%011o\0%011o\0" % (entry.mode & 0o7777, entry.uid, entry.gid, entry.size, entry.mtime)
    if len(numbers) > _NUMBERS_BYTES or b"-" in numbers:
        return None
    name = path.encode()
    checksum = b"%06o\0 " % sum(name + numbers + _BLANK_CHECKSUM + entry.type + tarfile.POSIX_MAGIC)
    return _BEFORE_CHECKSUM.pack(name, numbers) + checksum + _AFTER_CHECKSUM.pack(entry.type, tarfile.POSIX_MAGIC)
