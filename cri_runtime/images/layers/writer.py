"""Write layer blobs as gzip-compressed tar streams."""

import os
import stat
import tarfile
import zlib
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import BinaryIO

from isal import isal_zlib

from knarr.cri_runtime.images.content.blobs import BlobStore, BlobWriter
from knarr.cri_runtime.images.layers.layer import CHUNK_BYTES, LayerReader
from knarr.cri_runtime.images.oci.digest import Digest, Hasher
from knarr.cri_runtime.images.oci.manifest import OCI_LAYER, Descriptor
from knarr.formats.tar_headers import encode_header

_GZIP_LEVEL = 4  # measured on interpreter files: 2% larger than level 6 in less than half its time
_SPECIAL = {stat.S_IFIFO: tarfile.FIFOTYPE, stat.S_IFCHR: tarfile.CHRTYPE, stat.S_IFBLK: tarfile.BLKTYPE}
_ISAL_LEVEL = 2  # measured on programs: 10% larger than zlib's level 4 in a fifth of its time
_GZIP_WBITS = zlib.MAX_WBITS | 16
_BATCH_BYTES = 1 << 20
_BATCHES_MAX = 4
"""How many batches may wait for the thread that compresses them."""

Entry = tuple[tarfile.TarInfo, BinaryIO | None]
"""A tar header, and the content if it is a file. The content may be closed as soon as the next entry is requested."""


@dataclass(frozen=True)
class WrittenLayer:
    """A finished layer: its blob, and the digest of the uncompressed tar in it."""

    descriptor: Descriptor
    diff_id: Digest


class LayerWriter:
    """Writes one layer into a blob store. A thread hashes and compresses it, while the caller adds more entries.

    Use it as a context manager: leaving without :meth:`commit` discards the layer.
    """

    def __init__(self, blobs: BlobStore, is_reproducible: bool = True) -> None:
        """The same entries always give the same diff ID. With ``is_reproducible``, they give the same blob too.

        Otherwise the layer is compressed by ISA-L, which is much faster, but whose output depends on the CPU.
        """
        self._blob: BlobWriter = blobs.writer()
        self._engine = (
            zlib.compressobj(_GZIP_LEVEL, wbits=_GZIP_WBITS)
            if is_reproducible
            else isal_zlib.compressobj(_ISAL_LEVEL, wbits=_GZIP_WBITS)
        )
        self._hasher = Hasher()
        self._size = 0
        self._thread = ThreadPoolExecutor(1, "layer")
        self._batches: deque[Future[None]] = deque()

    def __enter__(self) -> "LayerWriter":
        return self

    def __exit__(self, *exc: object) -> None:
        self._thread.shutdown(cancel_futures=True)
        self._blob.__exit__()

    def add(self, entry: tarfile.TarInfo, content: BinaryIO | None = None) -> None:
        """Append a tar entry and its content. Raises OSError, also if ``content`` is shorter than ``entry.size``."""
        for chunk in tar_chunks([(entry, content)]):
            self._write(chunk)

    def add_all(self, entries: Iterable[Entry]) -> Iterator[bytes]:
        """Append the entries while the caller iterates over their uncompressed bytes. Raises as :meth:`add`."""
        for chunk in tar_chunks(entries):
            self._write(chunk)
            yield chunk

    def commit(self) -> WrittenLayer:
        """Finish the layer, make its blob durable, and return its descriptor and diff id."""
        self._write(bytes(2 * tarfile.BLOCKSIZE))
        self._write(bytes(-self._size % tarfile.RECORDSIZE))
        return self._finish()

    def copy(self, archive: LayerReader) -> WrittenLayer:
        """Instead of adding entries, copy a whole tar archive unchanged, and finish as :meth:`commit` does."""
        while chunk := archive.read(CHUNK_BYTES):
            self._write(chunk)
        return self._finish()

    def _finish(self) -> WrittenLayer:
        for batch in self._batches:
            batch.result()
        self._blob.write(self._engine.flush())
        digest = self._blob.commit()
        return WrittenLayer(Descriptor(OCI_LAYER + "+gzip", digest, self._blob.size), self._hasher.digest())

    def _write(self, data: bytes) -> None:
        self._size += len(data)
        self._batches.append(self._thread.submit(self._compress, data))
        if len(self._batches) > _BATCHES_MAX:
            self._batches.popleft().result()

    def _compress(self, data: bytes) -> None:
        self._hasher.update(data)
        self._blob.write(self._engine.compress(data))


def tar_chunks(entries: Iterable[Entry]) -> Iterator[bytes]:
    """Encode the entries as a tar stream without an end marker. Only numeric owners are kept. Raises OSError."""
    batch = bytearray()
    for entry, content in entries:
        for piece in _pieces(entry, content):
            batch += piece
            if len(batch) >= _BATCH_BYTES:
                yield bytes(batch)
                batch.clear()
    if batch:
        yield bytes(batch)


def _pieces(entry: tarfile.TarInfo, content: BinaryIO | None) -> Iterator[bytes]:
    entry.uname = entry.gname = ""
    yield encode_header(entry)
    remaining = entry.size
    while remaining:
        chunk = content.read(min(remaining, CHUNK_BYTES)) if content else b""
        if not chunk:
            raise OSError(f'"{entry.name}" is shorter than its {entry.size} bytes')
        yield chunk
        remaining -= len(chunk)
    yield bytes(-entry.size % tarfile.BLOCKSIZE)


def directory_entry(name: str, mode: int = 0o755, uid: int = 0, gid: int = 0, mtime: float = 0) -> tarfile.TarInfo:
    """Return the tar header for a directory."""
    return _entry(name, tarfile.DIRTYPE, mode, uid, gid, mtime)


def file_entry(
    name: str, size: int, mode: int = 0o644, uid: int = 0, gid: int = 0, mtime: float = 0
) -> tarfile.TarInfo:
    """Return the tar header for a regular file."""
    entry = _entry(name, tarfile.REGTYPE, mode, uid, gid, mtime)
    entry.size = size
    return entry


def link_entry(name: str, target: str, mode: int, uid: int = 0, gid: int = 0, mtime: float = 0) -> tarfile.TarInfo:
    """Return the tar header for a hard link to an earlier entry."""
    entry = _entry(name, tarfile.LNKTYPE, mode, uid, gid, mtime)
    entry.linkname = target
    return entry


def symlink_entry(name: str, target: str, uid: int = 0, gid: int = 0, mtime: float = 0) -> tarfile.TarInfo:
    """Return the tar header for a symbolic link."""
    entry = _entry(name, tarfile.SYMTYPE, 0o777, uid, gid, mtime)
    entry.linkname = target
    return entry


def special_entry(
    name: str, st: os.stat_result, mode: int, uid: int = 0, gid: int = 0, mtime: float = 0
) -> tarfile.TarInfo:
    """Return the tar header for the device or FIFO that ``st`` describes."""
    entry = _entry(name, _SPECIAL[stat.S_IFMT(st.st_mode)], mode, uid, gid, mtime)
    entry.devmajor, entry.devminor = os.major(st.st_rdev), os.minor(st.st_rdev)
    return entry


def _entry(name: str, kind: bytes, mode: int, uid: int, gid: int, mtime: float) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.type = kind
    entry.mode = mode
    entry.uid = uid
    entry.gid = gid
    entry.mtime = mtime
    return entry
