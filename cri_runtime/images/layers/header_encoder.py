"""Encode tar headers quickly.

Nearly all headers are encoded here, without :mod:`tarfile`, which takes ten times as long. This saves a sixth of the
CPU time of writing a layer with many small files.

Source: POSIX.1-2017, pax, "ustar Interchange Format".
"""

import tarfile
import zlib

_NAME_BYTES = 100
_ID_MAX = 0o7777777
_NUMBER_MAX = 0o77777777777
_PLAIN = (tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE)
_REST = b"ustar\x0000".ljust(255, b"\0")
"""Magic, version, and fields that stay empty: owner names, device numbers, path prefix, padding."""


def header_bytes(entry: tarfile.TarInfo) -> bytes:
    """Encode the header of an entry without owner names. The bytes equal ``entry.tobuf(tarfile.PAX_FORMAT)``."""
    return _maybe_plain(entry) or entry.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


def _maybe_plain(entry: tarfile.TarInfo) -> bytes | None:
    """Encode the header of an entry that needs no extended header; None for other entries."""
    name, link, size, mtime = entry.name, entry.linkname, entry.size, entry.mtime
    if entry.type == tarfile.DIRTYPE and not name.endswith("/"):
        name += "/"
    if not (
        entry.type in _PLAIN
        and not entry.pax_headers
        and name.isascii()
        and link.isascii()
        and len(name) <= _NAME_BYTES
        and len(link) <= _NAME_BYTES
        and 0 <= entry.uid <= _ID_MAX
        and 0 <= entry.gid <= _ID_MAX
        and 0 <= size <= _NUMBER_MAX
        and isinstance(mtime, int)
        and 0 <= mtime <= _NUMBER_MAX
    ):
        return None
    head = b"%b%07o\0%07o\0%07o\0%011o\0%011o\0" % (
        name.encode().ljust(_NAME_BYTES, b"\0"),
        entry.mode & 0o7777,
        entry.uid,
        entry.gid,
        size,
        mtime,
    )
    tail = entry.type + link.encode().ljust(_NAME_BYTES, b"\0") + _REST
    # The lower half of Adler-32 is the sum of all bytes plus one. These fields are ASCII, so it cannot overflow.
    total = (zlib.adler32(head + b" " * 8 + tail) & 0xFFFF) - 1
    return b"%b%06o\0 %b" % (head, total, tail)
