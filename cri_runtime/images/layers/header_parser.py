"""Read the tar headers of a layer, in order.

A fast parser reads nearly all of them, and :mod:`tarfile` reads the rest.
That saves two fifths of the CPU time to unpack a layer of small files.

The fast parser reads what archive/tar, GNU tar, bsdtar and Python write for files, directories and links: octal
numbers, and optionally an extended header before the header (POSIX.1-2017, pax, "ustar Interchange Format" and "pax
Header Block"). :mod:`tarfile` reads numbers in base 256, GNU's long names, global headers, sparse files and devices.
"""

import struct
import tarfile
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.layer import ChunkReader
from knarr.cri_runtime.images.layers.validation import BoundedTarInfo, mtime_ns_of, ns_of
from knarr.cri_runtime.images.layers.xattrs import XATTR_PREFIX

_BLOCK = tarfile.BLOCKSIZE
_PAX_BYTES_MAX = 8 << 10
"""The size limit for pax extended headers in the fast parser. Larger headers are parsed by tarfile."""
_FIELDS = struct.Struct("100s8s8s8s12s12s8sc100s6s82x155s12x")
_PLAIN = (tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE)
_POSIX = b"ustar\0"
_ADLER = 65521
_IGNORED = {"atime", "ctime", "uname", "gname", "comment"}


@dataclass(slots=True)
class Header:
    """The tar header of one layer entry. ``size`` is the content length, which is 0 for links and directories."""

    name: str
    type: bytes
    mode: int = 0
    uid: int = 0
    gid: int = 0
    size: int = 0
    mtime_ns: int = 0
    linkname: str = ""
    device: tuple[int, int] = (0, 0)
    xattrs: dict[str, bytes] = field(default_factory=dict)
    """The entry's extended attributes, keyed by name without the pax prefix."""
    sparse: tarfile.TarInfo | None = None
    """The TarInfo that describes the holes of a sparse file, or None for any other entry."""


def headers(layer: ChunkReader) -> Iterator[tuple[Header, tarfile.TarFile]]:
    """Yield the header of each tar entry. The caller may then read the entry's content from ``layer``.

    As with Go's archive/tar, the stream may be empty, and may end right after the content of its last file. Raises
    UnsafeLayer if the layer is not a tar stream or ends inside a file.
    """
    if not layer.peek(1):
        return
    try:
        with tarfile.open(fileobj=layer, mode="r:", tarinfo=BoundedTarInfo) as tar:  # reads the first header
            header = _read_with_tarfile(tar)
            while header is not None:
                end = tar.offset
                content_end = end if header.sparse else layer.tell() + header.size
                yield header, tar
                if layer.seek(end) < content_end:
                    raise UnsafeLayer(f'"{header.name}": the layer ends inside the file')
                if layer.tell() < end:
                    return
                header = _next(layer, tar)
    except tarfile.TarError as err:
        raise UnsafeLayer(f"the layer is not a valid tar stream: {err}") from err


def _next(layer: ChunkReader, tar: tarfile.TarFile) -> Header | None:
    """Read the next tar header and advance ``tar.offset`` past its entry. Return None at the end of the archive."""
    block = layer.peek(_BLOCK)
    if not tar.pax_headers:  # these are global headers, which apply to every entry: tarfile merges them
        header = _read_fast(layer, tar, block)
        if header is not None:
            return header
    offset = layer.tell()
    header = _read_with_tarfile(tar)
    if header is None and any(block):
        raise UnsafeLayer(f"the layer is not a valid tar stream: expected an entry or the end marker at byte {offset}")
    return header


# --- by tarfile


def _read_with_tarfile(tar: tarfile.TarFile) -> Header | None:
    info = tar.next()
    tar.members.clear()  # type: ignore[attr-defined]  # it would keep every entry in memory
    return None if info is None else _from_tarinfo(info)


def _from_tarinfo(info: tarfile.TarInfo) -> Header:
    return Header(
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
        info if info.issparse() else None,
    )


# --- by the fast parser


def _read_fast(layer: ChunkReader, tar: tarfile.TarFile, block: bytes) -> Header | None:
    """Parse the next header with the fast parser. Return None if it is unusual and must be parsed by tarfile."""
    try:
        if block[156:157] != tarfile.XHDTYPE:
            return _take(layer, tar, _parse(block), _BLOCK)
        size = _octal(block[124:136])
        if not _has_valid_checksum(block) or not 0 < size <= _PAX_BYTES_MAX:
            return None
        end = _BLOCK + size + -size % _BLOCK
        blocks = layer.peek(end + _BLOCK)
        header = _parse(blocks[end:])
        return _take(layer, tar, header, end + _BLOCK) if _extend(header, blocks[_BLOCK : _BLOCK + size]) else None
    except (ValueError, IndexError, struct.error):
        return None


def _take(layer: ChunkReader, tar: tarfile.TarFile, header: Header, size: int) -> Header:
    """Skip the ``size`` bytes of a header, and set ``tar.offset`` to the next entry."""
    if header.type == tarfile.REGTYPE:
        tar.offset = layer.tell() + size + header.size + -header.size % _BLOCK
    else:
        header.size = 0
        tar.offset = layer.tell() + size
    layer.skip(size)
    return header


def _parse(block: bytes) -> Header:
    """Parse one tar header block. Raises ValueError, IndexError or struct.error if its format is unsupported."""
    name, mode, uid, gid, size, mtime, _, kind, link, magic, prefix = _FIELDS.unpack(block)
    if kind not in _PLAIN or not _has_valid_checksum(block):
        raise ValueError("not plain")
    path = _text(prefix) + "/" + _text(name) if magic == _POSIX and prefix[0] else _text(name)
    if kind == tarfile.DIRTYPE:
        path = path.rstrip("/")
    return Header(path, kind, _octal(mode), _octal(uid), _octal(gid), _octal(size), ns_of(_octal(mtime)), _text(link))


def _has_valid_checksum(block: bytes) -> bool:
    """Return whether a tar header's checksum is correct."""
    total = _octal(block[148:156]) - 8 * ord(" ") + sum(block[148:156])
    # The lower half of Adler-32 is the sum of all bytes plus one.
    return zlib.adler32(block) & 0xFFFF == (total + 1) % _ADLER


def _extend(header: Header, records: bytes) -> bool:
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


def _apply(header: Header, key: str, raw: bytes) -> bool:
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
