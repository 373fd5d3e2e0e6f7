"""A cache of pulled images, which the runtimes of all of a user's test runs share. On disk below its directory::

    index.json          the entries, starting with the most recently used one
    blobs/<digest>      their manifests, configs and layers
    lock                held by the process that changes the cache

Any number of processes may use the cache, and each may be killed at any time. Readers take no lock, and no file is
trusted: a blob is hashed before it enters an image store, and a blob that is missing or damaged is downloaded again.

The unpacked layers (``storage/shared_layers.py``) get the space that the blobs leave. They are in a second directory,
because CI jobs archive this one: unpacked layers would make the archive much larger, and may be unreadable to tar.
"""

import fcntl
import hashlib
import json
import logging
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from knarr.cri_runtime.images.content.blobs import BlobStore
from knarr.cri_runtime.images.errors import ImageError
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import Descriptor, parse_descriptor
from knarr.cri_runtime.images.oci.reference import Reference, parse
from knarr.cri_runtime.images.storage.shared_layers import trim
from knarr.storage.files import make_directory, replace_file
from knarr.storage.stored_records import NewerFormat, check_version

log = logging.getLogger(__name__)

FORMAT_VERSION = 1
_HASH_ROUNDS = 100_000


@dataclass(frozen=True)
class Entry:
    """What a pull of one name for one platform has downloaded."""

    reference: Reference
    platform: str
    target: Descriptor
    """The manifest or index that the name pointed to."""
    manifest: Descriptor
    blobs: dict[Digest, int]
    """The size of each manifest, config and layer."""
    login: str = ""
    """The result of :func:`hash_login` for the credentials of the pull, or an empty string if it had none."""

    def provides(self, reference: Reference, platform: str) -> bool:
        """Return whether this is the image that ``reference`` selects for ``platform``."""
        is_selected = reference.digest == self.target.digest if reference.digest else reference == self.reference
        return is_selected and (reference.name, platform) == (self.reference.name, self.platform)


def hash_login(credentials: str, salt: str = "") -> str:
    """Return ``SALT:HASH`` for credentials, with a random salt by default, or "" if there are no credentials."""
    if not credentials:
        return ""
    salt = salt or os.urandom(16).hex()
    return f"{salt}:{hashlib.pbkdf2_hmac('sha256', credentials.encode(), salt.encode(), _HASH_ROUNDS).hex()}"


def may_use_offline(entry: Entry, credentials: Sequence[str]) -> bool:
    """Return whether a pull that has these credentials may use ``entry`` without asking the registry."""
    salt = entry.login.partition(":")[0]
    return not entry.login or any(hash_login(candidate, salt) == entry.login for candidate in credentials)


def may_use_blobs(entry: Entry, registry: str, has_login: bool) -> bool:
    """Return whether a pull that ``registry`` has accepted may take blobs from ``entry``."""
    return not entry.login or (has_login and entry.reference.domain == registry)


def with_entry(entries: Sequence[Entry], new: Entry, bytes_max: int) -> list[Entry]:
    """Put ``new`` first, and drop the entry that it replaces and the oldest ones that exceed ``bytes_max``."""
    others = []
    for entry in entries:
        if (entry.reference, entry.platform) != (new.reference, new.platform):
            others.append(entry)
        elif entry.target.digest == new.target.digest and not entry.login:  # it is known to need no login
            new = replace(new, login="")
    kept = []
    blobs: dict[Digest, int] = {}
    for entry in (new, *others):
        if sum((blobs | entry.blobs).values()) <= bytes_max:
            kept.append(entry)
            blobs |= entry.blobs
    return kept


class ImageCache:
    """The cache in ``directory``. All methods block. A pull works without the cache, so most errors are only logged."""

    def __init__(self, directory: Path, bytes_max: int) -> None:
        self._directory = directory
        self._blobs = directory / "blobs"
        self._index = directory / "index.json"
        self.bytes_max = bytes_max
        self.unpacked = directory.with_name(f"{directory.name}-unpacked")

    def check(self) -> None:
        """Create the cache if necessary, and apply its limit. Raises OSError or NewerFormat if it cannot be used."""
        nearest = next(path for path in (self._directory, *self._directory.parents) if path.exists())
        if nearest.stat().st_uid not in (0, os.geteuid()):  # as after 'sudo -E', which keeps the user's home
            raise PermissionError(f"{nearest} belongs to another user")
        with self._locked():
            if entries := self._read():
                self._write(with_entry(entries, entries[0], self.bytes_max))
            else:
                trim(self.unpacked, [], 0)

    def find(self, reference: Reference, platform: str) -> Entry | None:
        """Return the entry for an image name, or None."""
        return next((entry for entry in self._entries() if entry.provides(reference, platform)), None)

    def take_blob(self, digest: Digest, store: BlobStore, registry: str, has_login: bool) -> bool:
        """Add a blob to ``store`` for a pull that ``registry`` has accepted. Return whether the cache could."""
        is_allowed = any(may_use_blobs(e, registry, has_login) for e in self._entries() if digest in e.blobs)
        return is_allowed and self._take(digest, store)

    def take(self, entry: Entry, store: BlobStore) -> bool:
        """Add all blobs of an entry to ``store``, and return whether they were intact."""
        if not all(digest in store or self._take(digest, store) for digest in entry.blobs):
            return False
        self.add(entry, store)  # it is now the most recently used one
        return True

    def add(self, entry: Entry, store: BlobStore) -> None:
        """Add an image whose blobs are in ``store``, and remove the least recently used images that no longer fit."""
        try:
            with self._locked():
                entries = with_entry(self._read(), entry, self.bytes_max)
                self._write(entries)  # first, to make room
                try:
                    for digest in {digest for kept in entries for digest in kept.blobs} & entry.blobs.keys():
                        if not self._path(digest).exists():
                            _link_or_copy(store.path(digest), draft := self._blobs / "draft")
                            draft.replace(self._path(digest))
                except OSError:  # the disk may be full, so remove the files of the incomplete image
                    self._write([kept for kept in entries if not kept.provides(entry.reference, entry.platform)])
                    raise
        except (OSError, NewerFormat) as err:
            log.warning("cannot add an image to the cache", extra={"image": str(entry.reference), "cause": str(err)})

    def clear(self) -> int:
        """Remove all images, and return the number of bytes freed. Raises OSError."""
        if not self._blobs.exists():
            return trim(self.unpacked, [], 0)
        with self._locked(), suppress(NewerFormat):  # the release that wrote the files can remove them
            self._read()
            return self._write([])
        return 0

    def _take(self, digest: Digest, store: BlobStore) -> bool:
        draft = store.scratch()
        try:
            _link_or_copy(self._path(digest), draft)
            with draft.open("rb") as file:
                is_intact = hashlib.file_digest(file, digest.algorithm).hexdigest() == digest.hex
                os.fsync(file.fileno())
            if is_intact:
                store.adopt(draft, digest)
            else:
                self._path(digest).unlink()
            return is_intact
        except OSError as err:
            log.warning("cannot read a blob from the cache", extra={"blob": digest, "cause": str(err)})
            return False
        finally:
            draft.unlink(missing_ok=True)

    def _path(self, digest: Digest) -> Path:
        return self._blobs / f"{digest.algorithm}-{digest.hex}"

    @contextmanager
    def _locked(self) -> Iterator[None]:
        make_directory(self._directory, 0o700, 0o700)
        self._blobs.mkdir(mode=0o700, exist_ok=True)
        with (self._directory / "lock").open("ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield

    def _entries(self) -> list[Entry]:
        with suppress(OSError, NewerFormat):
            return self._read()
        return []

    def _read(self) -> list[Entry]:
        """Read the index. One that is missing or damaged counts as empty. Raises OSError, NewerFormat."""
        with suppress(FileNotFoundError, ValueError, LookupError, TypeError, AttributeError, ImageError):
            index = json.loads(self._index.read_bytes())
            check_version(index, FORMAT_VERSION, self._index)
            return [
                Entry(
                    parse(row["name"]),
                    row["platform"],
                    parse_descriptor(row["target"]),
                    parse_descriptor(row["manifest"]),
                    {Digest(digest): int(size) for digest, size in row["blobs"].items()},
                    row["login"],
                )
                for row in index["entries"]
            ]
        return []

    def _write(self, entries: Sequence[Entry]) -> int:
        """Replace the index, remove the files that it does not list, and return their size. Hold the lock."""
        listed = {self._path(digest) for entry in entries for digest in entry.blobs}
        sizes = {digest: size for entry in entries for digest, size in entry.blobs.items()}
        freed = trim(self.unpacked, [entry.blobs for entry in entries], self.bytes_max - sum(sizes.values()))
        for path in set(self._blobs.iterdir()) - listed:  # first, because the disk may be full
            with suppress(FileNotFoundError):  # a reader has found it damaged
                freed += path.lstat().st_size
                path.unlink()
        rows = [
            {
                "name": str(entry.reference),
                "platform": entry.platform,
                "target": entry.target.to_json(),
                "manifest": entry.manifest.to_json(),
                "blobs": entry.blobs,
                "login": entry.login,
            }
            for entry in entries
        ]
        replace_file(self._index, json.dumps({"version": FORMAT_VERSION, "entries": rows}), 0o600, durable=False)
        return freed


def _link_or_copy(source: Path, target: Path) -> None:
    try:
        os.link(source.resolve(), target)
    except OSError:  # another file system
        shutil.copyfile(source, target)
