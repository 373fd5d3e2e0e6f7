"""Packs entries as a tar archive in the pax format, with numeric owners.

Sources: POSIX.1-2017, pax, "ustar Interchange Format", and the format 1.0 of sparse files in GNU tar's manual.
"""

import os
import struct
import tarfile
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import batched

from knarr.linux.holes import data_ranges
from knarr.trees.content import FileContent, observed
from knarr.trees.entry import CHUNK_BYTES, DIRECTORY, FILE, SECOND_NS, XATTR_PREFIX, Entry

_BEFORE_CHECKSUM = struct.Struct("100s48s")
_AFTER_CHECKSUM = struct.Struct("c100x8s247x")
_BLANK_CHECKSUM = b" " * 8
_NUMBERS_BYTES = 48
_END = bytes(2 * tarfile.BLOCKSIZE)
_RANGES_MAX = 25_000
"""The number of data ranges up to which the map of a sparse file stays below 1 MiB, the limit of Go and of knarr."""


def pack(entries: Iterable[Entry], exact_times: bool = False, keeps_holes: bool = False) -> Generator[bytes]:
    """Yield a complete archive in chunks. Raises OSError.

    Times are rounded down to seconds unless ``exact_times`` is set, because a fraction needs an extended header. Holes
    are stored as zeros unless ``keeps_holes`` is set, because not every reader understands sparse files.
    """
    chunk = bytearray()
    for entry in entries:
        records: dict[str, str] = {}
        if keeps_holes and entry.is_sparse and isinstance(entry.content, FileContent):
            records = {"major": "1", "minor": "0", "name": entry.name, "realsize": str(entry.size)}
            entry = _without_holes(entry, entry.content)
        chunk += encode_header(entry, exact_times, {f"GNU.sparse.{key}": value for key, value in records.items()})
        for piece in entry.content if entry.size else [b""]:
            chunk += piece
            if len(chunk) >= CHUNK_BYTES:
                yield bytes(chunk)
                chunk.clear()
        chunk += bytes(-entry.size % tarfile.BLOCKSIZE)
    yield bytes(chunk) + _END


def _without_holes(entry: Entry, file: FileContent) -> Entry:
    """Return the entry that stores a sparse file. Its content is a map of the data ranges, followed by their data."""
    ranges = [*data_ranges(file.fd, file.size)]
    while len(ranges) > _RANGES_MAX:  # join neighbors, and store the hole between them as zeros
        ranges = [(pair[0][0], pair[-1][1]) for pair in batched(ranges, 2, strict=False)]
    ranges.append((file.size, file.size))
    table = b"%d\n" % len(ranges) + b"".join(b"%d\n%d\n" % (start, end - start) for start, end in ranges)
    table += bytes(-len(table) % tarfile.BLOCKSIZE)

    def content() -> Iterator[bytes]:
        yield table
        for start, end in ranges:
            os.lseek(file.fd, start, os.SEEK_SET)
            yield from file.read(end - start)

    return replace(entry, size=len(table) + sum(end - start for start, end in ranges), content=content())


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


def encode_header(entry: Entry, exact_times: bool = False, records: Mapping[str, str] | None = None) -> bytes:
    """Return an entry's tar header. Simple entries take a fast path, which gives the same bytes as :mod:`tarfile`.

    ``records`` are added to the extended header.
    """
    if not (exact_times or records) and (plain := _encode_plain(entry)):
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
    } | dict(records or {})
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
