"""The repositories on disk: small files that link repository names to blobs in the shared blob store.

Below ``root``, next to ``blobs/`` and ``ingest/``::

    repositories/<name>/_blobs/<digest>              empty: the repository has the blob
    repositories/<name>/_manifests/<digest>          the media type of a manifest, whose bytes are a blob
    repositories/<name>/_tags/<tag>                  the digest that a tag refers to
    repositories/<name>/_referrers/<subject>/<digest>   empty: the manifest <digest> has the subject <subject>

    repositories/<name>/_upstream/<tag>              empty: the tag came from the mirrored registry, not from a push

No component of a repository name begins with ``_``, so these directories cannot collide with nested repositories. A
link is written only after its target is durable, to a temporary file that is then renamed. So a kill leaves at worst
blobs without a link, which are removed at start.
"""

import asyncio
import os
import re
import threading
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

from knarr.cri_runtime.images.content.blobs import BlobStore
from knarr.cri_runtime.images.errors import InvalidDigest
from knarr.cri_runtime.images.locks import KeyedLocks
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.registry import errors
from knarr.storage.files import SHARED_TEMP_PREFIX, make_directory, replace_file, sync_directory

_COMPONENT = r"[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*"
_NAME = re.compile(rf"{_COMPONENT}(?:/{_COMPONENT})*\Z")
_TAG = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,127}\Z")
_NAME_LENGTH_MAX = 255


class Repositories:
    """The registry's on-disk storage. Only one process may use the directory, and the methods do blocking I/O."""

    def __init__(self, root: Path) -> None:
        """Open or create the directory. Remove blobs that no repository links to."""
        make_directory(root, 0o700)
        self.blobs = BlobStore(root)
        self.locks = KeyedLocks()
        """Locks by repository name. Held to add or remove manifests, and to decide which blobs are unused."""
        self._root = root / "repositories"
        make_directory(self._root, 0o700)  # images hold secrets, too
        self._sweep_lock = asyncio.Lock()
        self._spared: set[Digest] | None = None
        """The blobs that were added to a repository during the current garbage collection, or None between collections.
        """
        self._being_linked: Counter[Digest] = Counter()
        self._link_lock = threading.Lock()
        self.blobs.sweep(self._linked_blobs())

    def get(self, name: str) -> Repository:
        """Return the repository with this name, which need not exist yet. An invalid name raises RegistryRefusal."""
        if not _NAME.match(name) or len(name) > _NAME_LENGTH_MAX:
            raise errors.name_invalid(name)
        return Repository(name, self._root / name, self)

    def all(self) -> Iterator[Repository]:
        """Every repository that exists, sorted by name."""
        names = []
        for directory, subdirectories, _ in os.walk(self._root):
            if any(name.startswith("_") for name in subdirectories):
                names.append(str(Path(directory).relative_to(self._root)))
            subdirectories[:] = [name for name in subdirectories if not name.startswith("_")]
        return (Repository(name, self._root / name, self) for name in sorted(names))

    def _linked_blobs(self) -> set[Digest]:
        return {digest for repository in self.all() for digest in repository.linked()}

    @contextmanager
    def linking(self, digest: Digest) -> Iterator[None]:
        """Protect a blob from garbage collection while it is being stored and added to a repository."""
        with self._link_lock:
            self._being_linked[digest] += 1
        try:
            yield
        finally:
            with self._link_lock:
                self._being_linked[digest] -= 1
                self._being_linked += Counter()  # drop counts of zero
                if self._spared is not None:
                    self._spared.add(digest)

    @asynccontextmanager
    async def sweeping(self) -> AsyncIterator[Callable[[], int]]:
        """Begin a garbage collection, and yield a blocking function that deletes unreferenced blobs.

        The function returns the number of bytes freed. It keeps blobs that are added to a repository during the
        collection.
        """
        async with self._sweep_lock:
            self._spared = set()
            try:
                yield self._sweep
            finally:
                self._spared = None
                self.blobs.fresh.clear()

    def _sweep(self) -> int:
        linked = self._linked_blobs()
        return sum(self._delete_unless_spared(digest) for digest in list(self.blobs.digests()) if digest not in linked)

    def _delete_unless_spared(self, digest: Digest) -> int:
        with self._link_lock:
            spared = digest in self._being_linked or digest in (self._spared or ())
            return 0 if spared else self.blobs.delete(digest)


class Repository:
    """The blobs, manifests and tags of one image repository."""

    def __init__(self, name: str, path: Path, repositories: Repositories) -> None:
        self.name = name
        self._path = path
        self._repositories = repositories
        self._blobs = repositories.blobs

    @property
    def exists(self) -> bool:
        """Whether anything was ever pushed to the repository."""
        return self._path.is_dir() and any(child.name.startswith("_") for child in self._path.iterdir())

    # --- blobs

    def has_blob(self, digest: Digest) -> bool:
        """Whether the repository has the blob."""
        return (self._path / "_blobs" / digest).exists() and digest in self._blobs

    def link_blob(self, digest: Digest) -> None:
        """Add a stored blob to the repository. Call it within :meth:`Repositories.linking`."""
        _write(self._path / "_blobs" / digest, b"")

    def unlink_blob(self, digest: Digest) -> bool:
        """Remove a blob from the repository. Return whether it existed."""
        return _unlink(self._path / "_blobs" / digest)

    def touch_blob(self, digest: Digest) -> None:
        """Update a blob's timestamp, which postpones its garbage collection."""
        path = self._path / "_blobs" / digest
        if path.exists():
            os.utime(path)

    def blobs(self) -> list[Digest]:
        """All blobs of the repository, without manifests."""
        return [Digest(name) for name in _names(self._path / "_blobs")]

    def blob_time(self, digest: Digest) -> float:
        """When the blob was linked or last requested, in seconds since the epoch."""
        return _time(self._path / "_blobs" / digest)

    # --- manifests

    def resolve(self, reference: str) -> Digest:
        """The digest of the manifest with this tag or digest. Raises MANIFEST_UNKNOWN."""
        digest = self.maybe_resolve(reference)
        if digest is None:
            raise errors.manifest_unknown(reference)
        return digest

    def maybe_resolve(self, reference: str) -> Digest | None:
        """Return the manifest digest for a tag or digest, or None if the manifest does not exist."""
        digest = self._read_tag(reference) if _TAG.match(reference) else _maybe_digest(reference)
        return digest if digest is not None and (self._path / "_manifests" / digest).exists() else None

    def _read_tag(self, tag: str) -> Digest | None:
        try:
            return Digest((self._path / "_tags" / tag).read_text())
        except OSError, InvalidDigest:
            return None

    def media_type(self, digest: Digest) -> str:
        """The media type of a manifest of the repository."""
        return (self._path / "_manifests" / digest).read_text()

    def put_manifest(self, digest: Digest, media_type: str, tags: Iterable[str], subject: Digest | None) -> None:
        """Add an already stored manifest to the repository, along with its referrer entry and tags."""
        _write(self._path / "_manifests" / digest, media_type.encode())
        if subject is not None:
            _write(self._path / "_referrers" / subject / digest, b"")
        for tag in tags:
            _unlink(self._path / "_upstream" / tag)
            _write(self._path / "_tags" / tag, digest.encode())

    def put_upstream(self, digest: Digest, media_type: str, tag: str | None, subject: Digest | None) -> None:
        """Add a manifest from the mirrored registry.

        Its tag is marked so that later pulls check upstream for updates.
        """
        self.put_manifest(digest, media_type, (), subject)
        if tag is not None:
            _write(self._path / "_upstream" / tag, b"")
            _write(self._path / "_tags" / tag, digest.encode())

    def is_upstream(self, tag: str) -> bool:
        """Whether the tag came from the mirrored registry."""
        return (self._path / "_upstream" / tag).exists()

    def manifest_time(self, digest: Digest) -> float:
        """When the manifest was pushed, in seconds since the epoch."""
        return _time(self._path / "_manifests" / digest)

    def delete_manifest(self, digest: Digest, subject: Digest | None) -> None:
        """Remove a manifest and its tags."""
        for tag in self.tags():
            if self._read_tag(tag) == digest:
                self.delete_tag(tag)
        if subject is not None:
            _unlink(self._path / "_referrers" / subject / digest)
        _unlink(self._path / "_manifests" / digest)

    def manifests(self) -> list[Digest]:
        """Digests of all manifests."""
        return [Digest(name) for name in _names(self._path / "_manifests")]

    # --- tags and referrers

    def tags(self) -> list[str]:
        """All tags, in lexical order."""
        return sorted(_names(self._path / "_tags"))

    def delete_tag(self, tag: str) -> bool:
        """Remove a tag. Return whether it existed."""
        _unlink(self._path / "_upstream" / tag)
        return _unlink(self._path / "_tags" / tag)

    def referrers(self, subject: Digest) -> list[Digest]:
        """Manifests whose subject is ``subject``, sorted."""
        names = sorted(_names(self._path / "_referrers" / subject))
        return [Digest(name) for name in names if (self._path / "_manifests" / name).exists()]

    def linked(self) -> Iterator[Digest]:
        """Every blob that the repository refers to."""
        for directory in ("_blobs", "_manifests"):
            yield from map(Digest, _names(self._path / directory))


def is_tag(text: str) -> bool:
    """Whether ``text`` can be a tag."""
    return _TAG.match(text) is not None


def _maybe_digest(text: str) -> Digest | None:
    try:
        return Digest(text)
    except InvalidDigest:
        return None


def _names(path: Path) -> list[str]:
    try:
        return [child.name for child in path.iterdir() if not child.name.startswith(SHARED_TEMP_PREFIX)]
    except FileNotFoundError:
        return []


def _time(path: Path) -> float:
    try:
        return path.stat().st_mtime
    except FileNotFoundError:
        return float("inf")  # already removed: counts as new, so that the collector leaves it alone


def _write(path: Path, data: bytes) -> None:
    """Write a small file atomically and durably."""
    make_directory(path.parent)
    replace_file(path, data, durable=True, shared=True)


def _unlink(path: Path) -> bool:
    try:
        path.unlink()
    except FileNotFoundError:
        return False
    sync_directory(path.parent)
    return True
