"""Packs entries as a tar archive in the pax format, with numeric owners.

Source: POSIX.1-2017, pax, "ustar Interchange Format".
"""

import struct
import tarfile
from collections.abc import Callable, Generator, Iterable, Iterator

from knarr.trees.content import observed
from knarr.trees.entry import CHUNK_BYTES, DIRECTORY, FILE, SECOND_NS, XATTR_PREFIX, Entry

_BEFORE_CHECKSUM = struct.Struct("100s48s")
_AFTER_CHECKSUM = struct.Struct("c100x8s247x")
_BLANK_CHECKSUM = b" " * 8
_NUMBERS_BYTES = 48
_END = bytes(2 * tarfile.BLOCKSIZE)


def pack(entries: Iterable[Entry], exact_times: bool = False) -> Generator[bytes]:
    """Yield a complete archive in chunks. Raises OSError.

    Times are rounded down to seconds unless ``exact_times`` is set, because a fraction needs an extended header.
    """
    chunk = bytearray()
    for entry in entries:
        chunk += encode_header(entry, exact_times)
        for piece in entry.content if entry.size else [b""]:
            chunk += piece
            if len(chunk) >= CHUNK_BYTES:
                yield bytes(chunk)
                chunk.clear()
        chunk += bytes(-entry.size % tarfile.BLOCKSIZE)
    yield bytes(chunk) + _END


def tee(entries: Iterable[Entry], write: Callable[[bytes | memoryview], None]) -> Iterator[Entry]:
    """Yield the entries, with times rounded down to seconds, while also passing them to ``write`` as a tar archive."""
    for entry in entries:
        entry.mtime_ns -= entry.mtime_ns % SECOND_NS
        write(encode_header(entry))
        content = entry.content = observed(entry.content, write)
        yield entry
        for _ in content:  # the caller need not read it
            pass
        write(bytes(-entry.size % tarfile.BLOCKSIZE))
    write(_END)


def encode_header(entry: Entry, exact_times: bool = False) -> bytes:
    """Return an entry's tar header. Simple entries take a fast path, which gives the same bytes as :mod:`tarfile`."""
    if not exact_times and (plain := _encode_plain(entry)):
        return plain
    info = tarfile.TarInfo(entry.name)
    info.type = entry.type
    info.mode = entry.mode
    info.uid, info.gid = entry.uid, entry.gid
    info.size = entry.size
    info.mtime = entry.mtime_ns / SECOND_NS if exact_times else entry.mtime_ns // SECOND_NS
    info.linkname = entry.linkname
    info.devmajor, info.devminor = entry.device
    info.pax_headers = {
        XATTR_PREFIX + name: value.decode("utf-8", "surrogateescape") for name, value in entry.xattrs.items()
    }
    return info.tobuf(tarfile.PAX_FORMAT, "utf-8")


def _encode_plain(entry: Entry) -> bytes | None:
    """Encode the header of a file or directory that needs no extended header. Return None for any other entry."""
    if entry.type not in (FILE, DIRECTORY) or entry.xattrs or entry.linkname:
        return None
    path = entry.name.removesuffix("/") + "/" if entry.type == DIRECTORY else entry.name
    if len(path) > tarfile.LENGTH_NAME or not path.isascii():
        return None
    mtime = entry.mtime_ns // SECOND_NS
    numbers = b"%07o\0%07o\0%07o\0%011o\0%011o\0" % (entry.mode & 0o7777, entry.uid, entry.gid, entry.size, mtime)
    if len(numbers) > _NUMBERS_BYTES or b"-" in numbers:
        return None
    name = path.encode()
    checksum = b"%06o\0 " % sum(name + numbers + _BLANK_CHECKSUM + entry.type + tarfile.POSIX_MAGIC)
    return _BEFORE_CHECKSUM.pack(name, numbers) + checksum + _AFTER_CHECKSUM.pack(entry.type, tarfile.POSIX_MAGIC)
