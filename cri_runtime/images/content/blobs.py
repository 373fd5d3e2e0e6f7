"""The content-addressed blob store, shared by the image store and the registry.

On disk below ``root``::

    blobs/<algorithm>/<hex>    complete, verified blobs, never changed
    ingest/<random>            blobs that are being written; emptied at start
    partial/<algorithm>-<hex>  the beginning of a blob that is being downloaded. It survives a kill or a failed pull,
                               and the next download of that blob continues from it. Without a writer, it is removed by
                               a sweep, or when it exceeds the limits of age and total size

Invariant: a file in ``blobs`` has the digest in its name and is on stable storage. A blob is written to ``ingest`` and
hashed at the same time, then fsynced, then renamed. A crash at any moment therefore leaves a complete blob or none.
"""

import os
import time
from collections.abc import Container, Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from knarr.cri_runtime.images.content import cleanup
from knarr.cri_runtime.images.errors import BlobNotFound, ContentMismatch, InvalidManifest
from knarr.cri_runtime.images.oci.digest import Digest, Hasher
from knarr.cri_runtime.images.oci.manifest import MANIFEST_BYTES_MAX
from knarr.storage.files import make_directory, sync_directory
from knarr.trees.bulk_sync import write_ahead

ALGORITHMS = ("sha256", "sha512")
PARTIAL_AGE_S_MAX = 24 * 3600
PARTIAL_BYTES_MAX = 10 << 30


class BlobWriter:
    """Writes one blob. Use it as a context manager: leaving without :meth:`commit` discards the blob."""

    def __init__(self, store: BlobStore, path: Path, algorithm: str, is_resumable: bool = False) -> None:
        """Open ``path`` for appending, and hash any content that it already has.

        If ``is_resumable`` is set, an interrupted write keeps the partial file, except after a content mismatch or a
        disk error.
        """
        self._store = store
        self._is_resumable = is_resumable
        self.path = path
        self._hasher = Hasher(algorithm)
        self.size = 0
        """Bytes written so far."""
        self._file = path.open("a+b", buffering=0)
        self._file.seek(0)
        while chunk := self._file.read(1 << 20):
            self._hasher.update(chunk)
            self.size += len(chunk)

    def __enter__(self) -> BlobWriter:
        return self

    def __exit__(self, kind: object = None, error: BaseException | None = None, traceback: object = None) -> None:
        self._file.close()
        is_interrupted = error is not None and not isinstance(error, ContentMismatch | OSError)
        if not (self._is_resumable and is_interrupted and self.size):
            self.path.unlink(missing_ok=True)
        self._store.writing.discard(self.path)

    def restart(self) -> None:
        """Discard the bytes written so far."""
        self._file.truncate(0)
        self._hasher = Hasher(self._hasher.algorithm)
        self.size = 0

    def write(self, data: bytes | memoryview) -> int:
        """Append ``data``. Raises OSError when the disk is full."""
        view = memoryview(data)
        while view:
            view = view[self._file.write(view) :]
        self._hasher.update(data)
        self.size += len(data)
        write_ahead(self._file.fileno(), self.size, len(data))
        return len(data)

    def has(self, digest: Digest) -> bool:
        """Whether the bytes written so far have this digest."""
        return self._digest(digest.algorithm) == digest

    def commit(self, digest: Digest | None = None, size: int | None = None) -> Digest:
        """Store the blob durably and return its digest. Blocks for the fsync.

        Raises ContentMismatch when ``digest`` or ``size`` is given and differs. Nothing is stored then.
        """
        actual = self._digest(digest.algorithm if digest else None)
        if size is not None and size != self.size:
            raise ContentMismatch(f"{digest or actual}: got {self.size} bytes, expected {size}")
        if digest is not None and digest != actual:
            raise ContentMismatch(f"{digest}: the received content has the digest {actual}")
        os.fsync(self._file.fileno())
        self._store.adopt(self.path, actual)
        return actual

    def _digest(self, algorithm: str | None) -> Digest:
        """Return the digest of the data written so far, rereading the file if it was hashed with another algorithm."""
        if algorithm in (None, self._hasher.algorithm):
            return self._hasher.digest()
        hasher = Hasher(str(algorithm))
        with self.path.open("rb") as file:
            while chunk := file.read(1 << 20):
                hasher.update(chunk)
        return hasher.digest()


class BlobStore:
    """A directory of blobs, addressed by digest and owned by a single process. All methods do blocking I/O."""

    def __init__(self, root: Path) -> None:
        """Open or create the store. Remove unfinished blobs of a killed process."""
        self._blobs = root / "blobs"
        self._ingest = root / "ingest"
        self._partial = root / "partial"
        self.writing: set[Path] = set()
        """The paths of the partial downloads that are currently being written."""
        self.fresh: set[Digest] = set()
        """The digests of recently stored blobs, which garbage collection keeps until this set is cleared."""
        cleanup.clear(self._ingest)
        self._partial.mkdir(exist_ok=True, mode=0o700)
        self._expire_partial()
        for algorithm in ALGORITHMS:
            make_directory(self._blobs / algorithm, 0o700)

    def path(self, digest: Digest) -> Path:
        """The path of the blob, whether it exists or not."""
        return self._blobs / digest.algorithm / digest.hex

    def partial_path(self, digest: Digest) -> Path:
        """The path of the blob while it is being downloaded."""
        return self._partial / f"{digest.algorithm}-{digest.hex}"

    def __contains__(self, digest: Digest) -> bool:
        return self.path(digest).exists()

    def size(self, digest: Digest) -> int:
        """Return the blob's size in bytes. Raises BlobNotFound."""
        try:
            return self.path(digest).stat().st_size
        except FileNotFoundError as err:
            raise BlobNotFound(f"no blob {digest}") from err

    def open(self, digest: Digest) -> BinaryIO:
        """Open the blob for reading. Raises BlobNotFound."""
        try:
            return self.path(digest).open("rb")
        except FileNotFoundError as err:
            raise BlobNotFound(f"no blob {digest}") from err

    def read(self, digest: Digest) -> bytes:
        """Read a small blob, such as a manifest. Raises BlobNotFound, or InvalidManifest if the blob is too large."""
        with self.open(digest) as file:
            if os.fstat(file.fileno()).st_size > MANIFEST_BYTES_MAX:  # an image may list a huge layer as its config
                raise InvalidManifest(f"{digest} is larger than {MANIFEST_BYTES_MAX} bytes, the limit for a document")
            return file.read()

    def writer(self, algorithm: str = "sha256") -> BlobWriter:
        """Start writing a blob."""
        return BlobWriter(self, self.scratch(), algorithm)

    def resume(self, digest: Digest) -> BlobWriter:
        """Return a writer for the blob ``digest`` that continues any partial download.

        This blocks while the existing data is hashed, and does not verify that data. Only one writer may be open for
        each digest.
        """
        path = self.partial_path(digest)
        self.writing.add(path)
        self._expire_partial()
        return BlobWriter(self, path, digest.algorithm, is_resumable=True)

    def _expire_partial(self) -> None:
        """Remove idle partial downloads that are too old.

        If the rest exceed the size limit, remove the oldest first.
        """
        idle = []
        for path in self._partial.iterdir():
            with suppress(FileNotFoundError):  # another download has just finished
                if path not in self.writing:
                    status = path.stat()
                    idle.append((abs(time.time() - status.st_mtime), status.st_size, path))
        total = 0
        for age_s, size, path in sorted(idle):
            total += size
            if (age_s > PARTIAL_AGE_S_MAX or total > PARTIAL_BYTES_MAX) and path not in self.writing:
                path.unlink(missing_ok=True)

    def scratch(self) -> Path:
        """Return a new temporary path inside the store, where the caller may create a file or directory."""
        return self._ingest / os.urandom(8).hex()

    def put(self, data: bytes, digest: Digest | None = None) -> Digest:
        """Store a small blob. Raises ContentMismatch."""
        with self.writer(digest.algorithm if digest else "sha256") as writer:
            writer.write(data)
            return writer.commit(digest)

    def adopt(self, path: Path, digest: Digest) -> None:
        """Move a file into the store. It must be fsynced, on the same file system, and known to have ``digest``."""
        target = self.path(digest)
        self.fresh.add(digest)
        path.replace(target)
        sync_directory(target.parent)

    def delete(self, digest: Digest) -> int:
        """Remove a blob if it exists, and return the number of bytes freed."""
        path = self.path(digest)
        try:
            size = path.stat().st_size
            path.unlink()
        except FileNotFoundError:
            return 0
        return size

    def digests(self, omit: Container[str] = ()) -> Iterator[Digest]:
        """All blobs that are not in ``omit``, in arbitrary order."""
        for algorithm in ALGORITHMS:
            for name in os.listdir(self._blobs / algorithm):  # noqa: PTH208 - a Path for each takes ten times as long
                if (text := f"{algorithm}:{name}") not in omit:
                    yield Digest(text)

    def sweep(self, keep: set[Digest]) -> int:
        """Remove all blobs that are not in ``keep`` or ``self.fresh``, and return the number of bytes freed.

        Idle partial downloads are removed too.
        """
        for path in [*self._partial.iterdir()]:
            if path not in self.writing:
                path.unlink(missing_ok=True)
        return sum(self.delete(digest) for digest in list(self.digests(omit=keep)) if digest not in self.fresh)

    def usage(self) -> tuple[int, int]:
        """Return the total size of the blobs in bytes, and their number."""
        sizes = [self.path(digest).stat().st_size for digest in list(self.digests())]
        return sum(sizes), len(sizes)
