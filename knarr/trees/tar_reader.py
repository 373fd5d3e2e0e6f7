"""Reads the entries of a tar archive, in order.

A fast parser reads nearly all headers, and :mod:`tarfile` reads the rest.
That saves two fifths of the CPU time to unpack a layer of small files.

The fast parser reads what archive/tar, GNU tar, bsdtar and Python write for files, directories and links: octal
numbers, and optionally an extended header before the header (POSIX.1-2017, pax, "ustar Interchange Format" and "pax
Header Block"). :mod:`tarfile` reads numbers in base 256, GNU's long names, global headers, sparse files and devices.
"""

import struct
import tarfile
import zlib
from collections.abc import Callable, Iterator
from functools import partial
from typing import IO, BinaryIO

from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import CHUNK_BYTES, HARD_LINK, XATTR_PREFIX, BadArchive, Entry
from knarr.trees.validation import BoundedTarInfo, mtime_ns_of, names_of, ns_of

_BLOCK = tarfile.BLOCKSIZE
_PAX_BYTES_MAX = 8 << 10
"""The size limit for pax extended headers in the fast parser. Larger headers are parsed by tarfile."""
_FIELDS = struct.Struct("100s8s8s8s12s12s8sc100s6s82x155s12x")
_PLAIN = (tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE)
_POSIX = b"ustar\0"
_ADLER = 65521
_IGNORED = {"atime", "ctime", "uname", "gname", "comment"}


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
    """
    if not stream.peek(1):
        return
    try:
        with tarfile.open(fileobj=stream, mode="r:", tarinfo=BoundedTarInfo) as tar:  # reads the first header
            entry = _read_with_tarfile(tar)
            while entry is not None:
                end = content_end = tar.offset
                if not entry.is_sparse:
                    content_end = stream.tell() + entry.size
                    entry.content = _content(stream, entry.name, entry.size)
                yield entry
                if stream.seek(end) < content_end:
                    raise _cut_off(entry.name)
                if stream.tell() < end:
                    return
                entry = _next(stream, tar)
    except BadArchive:
        raise
    except (tarfile.TarError, ValueError, RecursionError) as err:  # tarfile does not check all extended headers
        raise BadArchive(f"cannot read the archive: {err}") from err


def _content(stream: ChunkReader, name: str, remaining: int) -> Iterator[memoryview]:
    while remaining:
        piece = stream.piece(remaining)
        if not piece:
            raise _cut_off(name)
        remaining -= len(piece)
        yield piece


def _cut_off(name: str) -> BadArchive:
    return BadArchive(f'cannot read the archive: it ends inside the file "{name}"')


def _next(stream: ChunkReader, tar: tarfile.TarFile) -> Entry | None:
    """Read the next tar header and advance ``tar.offset`` past its entry. Return None at the end of the archive."""
    block = stream.peek(_BLOCK)
    if not tar.pax_headers:  # these are global headers, which apply to every entry: tarfile merges them
        header = _read_fast(stream, tar, block)
        if header is not None:
            return header
    offset = stream.tell()
    header = _read_with_tarfile(tar)
    if header is None and any(block):
        raise BadArchive(f"cannot read the archive: expected an entry or the end marker at byte {offset}")
    return header


# --- by tarfile


def _read_with_tarfile(tar: tarfile.TarFile) -> Entry | None:
    info = tar.next()
    tar.members.clear()  # type: ignore[attr-defined]  # it would keep every entry in memory
    if info is None:
        return None
    if info.size < 0:
        raise BadArchive(f'"{info.name}": a tar header claims {info.size} bytes')
    entry = _from_tarinfo(info)
    if entry.is_sparse:
        entry.content = _sparse_content(tar, info)
    return entry


def _sparse_content(tar: tarfile.TarFile, info: tarfile.TarInfo) -> Iterator[bytes]:
    try:
        if file := tar.extractfile(info):
            yield from chunks_of(file)
    except tarfile.TarError as err:
        raise _cut_off(info.name) from err


def _from_tarinfo(info: tarfile.TarInfo) -> Entry:
    return Entry(
        info.name,
        tarfile.REGTYPE if info.isreg() else info.type,
        info.mode,
        info.uid,
        info.gid,
        info.size if info.isreg() else 0,
        mtime_ns_of(info),
        info.linkname,
        (info.devmajor, info.devminor) if info.ischr() or info.isblk() else (0, 0),
        {
            key.removeprefix(XATTR_PREFIX): value.encode("utf-8", "surrogateescape")
            for key, value in info.pax_headers.items()
            if key.startswith(XATTR_PREFIX)
        },
        info.issparse(),
    )


# --- by the fast parser


def _read_fast(stream: ChunkReader, tar: tarfile.TarFile, block: bytes) -> Entry | None:
    """Parse the next header with the fast parser. Return None if it is unusual and must be parsed by tarfile."""
    try:
        if block[156:157] != tarfile.XHDTYPE:
            return _take(stream, tar, _parse(block), _BLOCK)
        size = _octal(block[124:136])
        if not _has_valid_checksum(block) or not 0 < size <= _PAX_BYTES_MAX:
            return None
        end = _BLOCK + size + -size % _BLOCK
        blocks = stream.peek(end + _BLOCK)
        header = _parse(blocks[end:])
        return _take(stream, tar, header, end + _BLOCK) if _extend(header, blocks[_BLOCK : _BLOCK + size]) else None
    except (ValueError, IndexError, struct.error):
        return None


def _take(stream: ChunkReader, tar: tarfile.TarFile, header: Entry, size: int) -> Entry:
    """Skip the ``size`` bytes of a header, and set ``tar.offset`` to the next entry."""
    if header.type == tarfile.REGTYPE:
        tar.offset = stream.tell() + size + header.size + -header.size % _BLOCK
    else:
        header.size = 0
        tar.offset = stream.tell() + size
    stream.skip(size)
    return header


def _parse(block: bytes) -> Entry:
    """Parse one tar header block. Raises ValueError, IndexError or struct.error if its format is unsupported."""
    name, mode, uid, gid, size, mtime, _, kind, link, magic, prefix = _FIELDS.unpack(block)
    if kind not in _PLAIN or not _has_valid_checksum(block):
        raise ValueError("not plain")
    path = _text(prefix) + "/" + _text(name) if magic == _POSIX and prefix[0] else _text(name)
    if kind == tarfile.DIRTYPE:
        path = path.rstrip("/")
    return Entry(path, kind, _octal(mode), _octal(uid), _octal(gid), _octal(size), ns_of(_octal(mtime)), _text(link))


def _has_valid_checksum(block: bytes) -> bool:
    """Return whether a tar header's checksum is correct."""
    total = _octal(block[148:156]) - 8 * ord(" ") + sum(block[148:156])
    # The lower half of Adler-32 is the sum of all bytes plus one.
    return zlib.adler32(block) & 0xFFFF == (total + 1) % _ADLER


def _extend(header: Entry, records: bytes) -> bool:
    """Apply pax records to ``header``.

    Return False for an unsupported record, and raise ValueError for a corrupt one.
    """
    at = 0
    while at < len(records) and records[at]:
        length = int(records[at : records.index(b" ", at)])
        key, equals, raw = records[at : at + length].partition(b" ")[2].partition(b"=")
        if length <= 0 or not equals or raw[-1:] != b"\n" or at + length > len(records):
            raise ValueError("invalid record")
        if not _apply(header, key.decode("utf-8", "surrogateescape"), raw[:-1]):
            return False
        at += length
    return True


def _apply(header: Entry, key: str, raw: bytes) -> bool:
    """Apply one pax record to ``header``. Return False if the record is unsupported."""
    if key == "mtime":
        header.mtime_ns = ns_of(raw.decode("ascii"))
    elif key == "path":
        header.name = raw.decode("utf-8", "surrogateescape").rstrip("/")
    elif key == "linkpath":
        header.linkname = raw.decode("utf-8", "surrogateescape")
    elif key in ("size", "uid", "gid"):
        setattr(header, key, _number(raw))
    elif key.startswith(XATTR_PREFIX):
        header.xattrs[key.removeprefix(XATTR_PREFIX)] = raw
    else:
        return key in _IGNORED
    return bool(raw)  # an empty value cancels that of a global header


def _number(raw: bytes) -> int:
    if not raw.isdigit():
        raise ValueError("not a number")
    return int(raw)


def _octal(field_: bytes) -> int:
    value = int(field_.partition(b"\0")[0] or b"0", 8)
    if value < 0:
        raise ValueError("negative")
    return value


def _text(field_: bytes) -> str:
    return field_.partition(b"\0")[0].decode("utf-8", "surrogateescape")
