"""Reads the entries of a tar archive in order, as Go's archive/tar does for Docker and containerd.

Python's :mod:`tarfile` is slower, and gives some entries other names or owners. The formats are described in
POSIX.1-2017 (pax, "ustar Interchange Format" and "pax Header Block"), and in GNU tar's manual ("Tar Internals").
"""

import struct
import tarfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import IO, BinaryIO

from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import (
    CHUNK_BYTES,
    DEVICE_TYPES,
    DIRECTORY,
    FILE,
    HARD_LINK,
    SPECIAL_TYPES,
    SYMLINK,
    XATTR_PREFIX,
    BadArchive,
    Entry,
    SparseContent,
)
from knarr.trees.validation import names_of, ns_of

_BLOCK = tarfile.BLOCKSIZE
_EXTENSION_BYTES_MAX = 1 << 20
"""The size limit for an extended header, a long name, or the map of a sparse file."""
_FIELDS = struct.Struct("100s8s8s8s12s12s8xc100s8s80x155s12x")
_POSIX, _GNU = b"ustar\0", b"ustar  \0"
_LONG_NAME, _LONG_LINK = tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK
_EXTENSION_TYPES = frozenset((tarfile.XHDTYPE, tarfile.SOLARIS_XHDTYPE, tarfile.XGLTYPE, _LONG_NAME, _LONG_LINK))
_TYPES_WITHOUT_DATA = frozenset((DIRECTORY, SYMLINK, HARD_LINK, *SPECIAL_TYPES))
_OTHER_FILE_TYPES = (tarfile.AREGTYPE, tarfile.CONTTYPE, tarfile.GNUTYPE_SPARSE)
_ADLER = 65521

_Records = dict[str, bytes]
"""The records of a pax extended header."""


def chunks_of(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the rest of a file."""
    return iter(partial(file.read, CHUNK_BYTES), b"")


def read_archive(file: BinaryIO, decode: Callable[[BinaryIO], Iterator[bytes]] = chunks_of) -> Iterator[Entry]:
    """Check a whole tar file, and then return its entries. ``decode`` may decompress the file.

    Raises BadArchive, before anything can be unpacked, if the archive is truncated or a path escapes its root.
    """
    file.seek(0)
    stream = ChunkReader(decode(file))
    for entry in read_tar(stream):
        names_of(entry.name)
        if entry.type == HARD_LINK:
            names_of(entry.linkname)
    if stream.tell() % _BLOCK:
        raise BadArchive("cannot read the archive: it is cut off")
    file.seek(0)
    return read_tar(ChunkReader(decode(file)))


def read_tar(stream: ChunkReader) -> Iterator[Entry]:
    """Yield the entries of a tar stream. Raises BadArchive if it is invalid or ends inside a file.

    As with Go's archive/tar, the stream may be empty, and may end right after the content of its last file.
    Unlike Go, this function refuses a stream that ends after an extension header, because an entry is missing.
    """
    while True:
        start = stream.tell()
        try:
            entry, content_end = _next(stream)
        except BadArchive:
            raise
        except ValueError as err:
            raise BadArchive(f"cannot read the archive: invalid header at byte {start}: {err}") from err
        if entry is None:
            return
        yield entry
        end = content_end + (start - content_end) % _BLOCK
        if stream.seek(end) < content_end:
            raise _cut_off(entry.name)


def is_header(block: bytes) -> bool:
    """Return whether a block is the header of an entry of a tar archive."""
    try:
        return len(block) == _BLOCK and _has_valid_checksum(block) and _parse(block).size >= 0
    except ValueError:
        return False


def _content(stream: ChunkReader, name: str, remaining: int) -> Iterator[memoryview]:
    while remaining:
        piece = stream.piece(remaining)
        if not piece:
            raise _cut_off(name)
        remaining -= len(piece)
        yield piece


def _cut_off(name: str) -> BadArchive:
    return BadArchive(f'cannot read the archive: it ends inside the file "{name}"')


def _next(stream: ChunkReader) -> tuple[Entry | None, int]:
    """Read the next entry's headers. Return the entry, or None after the last one, and where its data ends."""
    extensions: dict[bytes, bytes] = {}
    while any(block := stream.read(_BLOCK)):
        if len(block) < _BLOCK or not _has_valid_checksum(block):
            raise ValueError("expected an entry or the end marker")
        kind = block[156:157]
        if kind not in _EXTENSION_TYPES:
            entry = _parse(block)
            return entry, _complete(stream, entry, block, extensions)
        size = _number(block[124:136])
        if not 0 <= size <= _EXTENSION_BYTES_MAX:
            raise BadArchive(f"a tar header claims {size} bytes")
        data = stream.read(size + -size % _BLOCK)
        if len(data) < size:
            raise ValueError("it is cut off")
        extensions[tarfile.XHDTYPE if kind == tarfile.SOLARIS_XHDTYPE else kind] = data[:size]
        if kind == tarfile.XGLTYPE:  # for Go, a global header is an entry of its own, and affects no other
            extensions.clear()
    if extensions or any(stream.peek(_BLOCK)):
        raise ValueError("expected an entry or the end marker")
    return None, 0


def _complete(stream: ChunkReader, entry: Entry, block: bytes, extensions: dict[bytes, bytes]) -> int:
    """Apply the preceding extension headers to an entry, and attach its content. Return where its data ends."""
    records: _Records = {}
    if tarfile.XHDTYPE in extensions:
        records = _records(extensions[tarfile.XHDTYPE])
        _apply(entry, records)
    if _LONG_NAME in extensions:
        entry.name = _text(extensions[_LONG_NAME]) or entry.name
    if _LONG_LINK in extensions:
        entry.linkname = _text(extensions[_LONG_LINK]) or entry.linkname
    sparse_map = _old_sparse_map(stream, entry, block) if entry.type == tarfile.GNUTYPE_SPARSE else None
    if entry.type in _OTHER_FILE_TYPES:
        entry.type = DIRECTORY if entry.type == tarfile.AREGTYPE and entry.name.endswith("/") else FILE
    entry.name = entry.name.rstrip("/")
    if entry.type in _TYPES_WITHOUT_DATA:
        entry.size = 0
        return stream.tell()
    if entry.size < 0:
        raise BadArchive(f'"{entry.name}": a tar header claims {entry.size} bytes')
    end = stream.tell() + entry.size
    if sparse_map is not None:
        entry.size = _number(block[483:495])
    elif "GNU.sparse.map" in records or "GNU.sparse.major" in records:
        sparse_map = _pax_sparse_map(stream, entry, records)
    if sparse_map is None:
        entry.content = _content(stream, entry.name, entry.size)
    else:
        entry.is_sparse = True
        extents = _extents(sparse_map, entry.size, end - stream.tell())
        entry.content = SparseContent(_sparse_pieces(stream, entry.name, extents))
    return end


# --- header blocks


def _parse(block: bytes) -> Entry:
    """Parse one header block. Raises ValueError."""
    name, mode, uid, gid, size, mtime, kind, link, magic, prefix = _FIELDS.unpack(block)
    path = _text(name)
    if prefix[0] and (directory := _directory(block, magic, prefix)):
        path = f"{directory}/{path}"
    mtime_ns = ns_of(_number(mtime))
    entry = Entry(path, kind, _number(mode), _number(uid), _number(gid), _number(size), mtime_ns, _text(link))
    if kind in DEVICE_TYPES and magic.startswith((_POSIX, _GNU)):
        entry.device = _number(block[329:337]), _number(block[337:345])
    return entry


def _directory(block: bytes, magic: bytes, prefix: bytes) -> str:
    """Return the first part of a long path from the prefix field, which some formats use for times instead."""
    if magic.startswith(_POSIX):
        return _text(prefix[:131] if block.endswith(b"tar\0") else prefix)  # star has times after a shorter prefix
    if magic != _GNU:
        return ""
    with suppress(ValueError):
        for time in (prefix[:12], prefix[12:24]):
            _number(time if time[0] else b"")
        return ""
    return _text(prefix) if _text(prefix).isascii() else ""  # before version 1.8, Go wrote a path there


def _has_valid_checksum(block: bytes) -> bool:
    """Return whether a header's checksum is correct. Some old programs add the bytes as signed numbers."""
    try:
        total = _number(block[148:156]) - 8 * ord(" ") + sum(block[148:156])
    except ValueError:
        return False
    # The lower half of Adler-32 is the sum of all bytes plus one.
    return zlib.adler32(block) & 0xFFFF == (total + 1) % _ADLER or total == sum(memoryview(block).cast("b"))


def _number(field: bytes) -> int:
    """Parse an octal number, or a binary one, which is marked by its highest bit. Raises ValueError."""
    digits = field.strip(b" \0")
    if not digits.isdigit():
        if field[:1] >= b"\x80":
            return int.from_bytes(field, signed=True) + (0 if field[0] & 0x40 else 1 << 8 * len(field) - 1)
        digits = digits.partition(b"\0")[0] or b"0"
        if not digits.isdigit():
            raise ValueError(f"{field!r} is not a number")
    return int(digits, 8)


def _text(field: bytes) -> str:
    return field.partition(b"\0")[0].decode("utf-8", "surrogateescape")


# --- pax extended headers


def _records(data: bytes) -> _Records:
    """Parse the records of an extended header. Raises ValueError."""
    records: _Records = {}
    old_map = []
    at = 0
    while at < len(data) and data[at]:
        end = at + int(data[at : data.index(b" ", at)])
        key, equals, value = data[at:end].partition(b" ")[2].partition(b"=")
        if not (at < end <= len(data) and equals and value.endswith(b"\n")):
            raise ValueError("invalid record in an extended header")
        if key in (b"GNU.sparse.offset", b"GNU.sparse.numbytes"):  # the sparse format 0.0 repeats these keys
            old_map.append(value[:-1])
        records[key.decode("utf-8", "surrogateescape")] = value[:-1]
        at = end
    if old_map:
        records["GNU.sparse.map"] = b",".join(old_map)
    return records


def _apply(entry: Entry, records: _Records) -> None:
    for key, value in records.items():
        if key.startswith(XATTR_PREFIX):
            entry.xattrs[key.removeprefix(XATTR_PREFIX)] = value
        elif not value:
            continue
        elif key == "mtime":
            entry.mtime_ns = ns_of(value.decode("ascii"))
        elif key in ("path", "linkpath"):
            setattr(entry, "name" if key == "path" else "linkname", value.decode("utf-8", "surrogateescape"))
        elif key in ("size", "uid", "gid"):
            setattr(entry, key, int(value))


# --- sparse files, whose map has the offset and the length of each stored region


def _old_sparse_map(stream: ChunkReader, entry: Entry, block: bytes) -> list[int]:
    """Read the map of GNU's old format, which starts in the header and may continue in further blocks."""
    numbers: list[int] = []
    table = block[386:483]
    for _ in range(_EXTENSION_BYTES_MAX // _BLOCK):
        numbers += (_number(table[at : at + 12]) for at in range(0, len(table) - 1, 12) if table[at - at % 24])
        if not table[-1]:
            return numbers
        if len(table := stream.read(_BLOCK)[:505]) < 505:
            raise _cut_off(entry.name)
    raise ValueError("the map of a sparse file is too long")


def _pax_sparse_map(stream: ChunkReader, entry: Entry, records: _Records) -> list[int] | None:
    """If the records describe a sparse file, set the entry's real name and size, and return its map."""
    version = records.get("GNU.sparse.major", b""), records.get("GNU.sparse.minor", b"")
    listed = records.get("GNU.sparse.map", b"")
    if version not in ((b"0", b"0"), (b"0", b"1"), (b"1", b"0")) and (any(version) or not listed):
        return None
    entry.name = _text(records.get("GNU.sparse.name", b"")) or entry.name
    entry.size = int(records.get("GNU.sparse.size") or records.get("GNU.sparse.realsize") or entry.size)
    if version[0] != b"1":
        return [int(number) for number in listed.split(b",") if listed]
    lines = [b""]  # the format 1.0 starts the data with the number of regions and the map, one number on each line
    for _ in range(_EXTENSION_BYTES_MAX // _BLOCK):
        lines[-1:] = (lines[-1] + stream.read(_BLOCK)).split(b"\n")
        if len(lines) > 1 and len(lines) > (end := 1 + 2 * int(lines[0])) > 0:
            return [int(number) for number in lines[1:end]]
    raise ValueError("the map of a sparse file is incomplete or too long")


def _extents(sparse_map: list[int], size: int, stored_bytes: int) -> list[tuple[int, int]]:
    """Convert a map to pairs of the length of a hole and of the data that follows it. Raises ValueError."""
    extents = []
    position = 0
    for offset, length in zip([*sparse_map[::2], size], [*sparse_map[1::2], 0], strict=True):
        extents.append((offset - position, length))
        position = offset + length
    if min(map(min, extents)) < 0 or sum(sparse_map[1::2]) != stored_bytes or size >= 1 << 63:
        raise ValueError("the map of a sparse file does not match its size")
    return extents


def _sparse_pieces(stream: ChunkReader, name: str, extents: list[tuple[int, int]]) -> Iterator[memoryview | int]:
    for hole, length in extents:
        yield hole
        yield from _content(stream, name, length)
