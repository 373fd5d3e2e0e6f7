"""The build cache: maps the inputs of a step to the layer that the step created.

Keys depend only on content, so entries stay valid after a restart or if the Dockerfile moves. There is one small JSON
file per key below ``root``. A record is valid only while its layer is in the store. The image store's sweeps keep the
layers of :meth:`BuildCache.digests`.
"""

import json
import os
import secrets
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.build.fingerprint_cache import FingerprintCache
from knarr.cri_runtime.build.mounts import RunMount
from knarr.cri_runtime.images.errors import ImageError
from knarr.cri_runtime.images.locks import KeyedLocks
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import Descriptor, dump, parse_descriptor
from knarr.linux.directories import disk_usage, remove_tree
from knarr.linux.layer_formats import layer_format
from knarr.storage.files import SHARED_TEMP_PREFIX, make_directory, replace_file, sync_directory
from knarr.trees.bulk_sync import sync_tree


@dataclass(frozen=True)
class Record:
    """The cached result of a build step: its creation time (RFC 3339) and the layer that it created, if any."""

    created: str
    layer: Descriptor | None = None
    diff_id: Digest | None = None
    chain_id: Digest | None = None
    warnings: tuple[str, ...] = ()
    """What the layer may lack. It is reported again whenever the record is used."""


class BuildCache:
    """Stores the results of build steps durably, as files in one directory."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._notes = root / "notes"
        make_directory(self._notes, 0o700)
        self.fingerprints = FingerprintCache(root / "sources")
        for leftover in root.rglob(f"{SHARED_TEMP_PREFIX}*"):
            leftover.unlink(missing_ok=True)
        self._parsed: dict[tuple[str, int, int], Record] = {}
        """A cache of the parsed record files, keyed by file name, inode and modification time."""
        self.additions = 0
        """How many records this process has stored."""

    @staticmethod
    def key(*parts: object) -> str:
        """Compute a cache key from the arguments, which must be JSON-serializable."""
        return Digest.of(dump(parts)).hex

    def get(self, key: str) -> Record | None:
        """Return the record for a key, or None if the record is missing or unreadable."""
        try:
            body = json.loads((self._root / key).read_bytes())
            warnings = tuple(body.get("warnings", ()))
            if "layer" not in body:
                return Record(body["created"], warnings=warnings)
            layer = parse_descriptor(body["layer"])
            return Record(body["created"], layer, Digest(body["diff_id"]), Digest(body["chain_id"]), warnings)
        except OSError, ValueError, KeyError, AttributeError, ImageError:
            return None

    def put(self, key: str, record: Record) -> None:
        """Store a record. Raises OSError."""
        body: dict[str, Any] = {"created": record.created}
        if record.warnings:
            body["warnings"] = record.warnings
        if record.layer is not None:
            body |= {"layer": record.layer.to_json(), "diff_id": record.diff_id, "chain_id": record.chain_id}
        replace_file(self._root / key, dump(body), shared=True)
        self.additions += 1

    def note(self, step_id: str, parts: Mapping[str, str]) -> dict[str, str]:
        """Store a step's inputs, and return its inputs from the previous build (an empty dict if they are unknown)."""
        path = self._notes / Digest.of(step_id.encode()).hex
        try:
            before = json.loads(path.read_bytes())
        except OSError, ValueError:
            before = {}
        if before != parts:
            replace_file(path, dump(dict(parts)), durable=False, shared=True)
        return before if isinstance(before, dict) else {}

    def touch(self, key: str) -> None:
        """Mark a record as used by a build."""
        with suppress(FileNotFoundError):
            os.utime(self._root / key)

    def records(self) -> Iterator[tuple[str, Record, float]]:
        """Iterate over the cache as (key, record, Unix time of last use)."""
        parsed = {}
        with suppress(FileNotFoundError), os.scandir(self._root) as files:
            for file in (file for file in files if file.name[0] in "0123456789abcdef"):
                try:
                    version = file.name, file.inode(), file.stat().st_mtime_ns
                except FileNotFoundError:
                    continue
                if record := self._parsed.get(version) or self.get(file.name):
                    parsed[version] = record
        self._parsed = parsed  # replaced instead of changed, because several threads call this
        return ((key, record, used_ns / 1e9) for (key, _, used_ns), record in parsed.items())

    def digests(self) -> Iterator[Digest]:
        """Yield the blob digests and chain IDs of all cached layers."""
        for _, record, _ in self.records():
            if record.layer is not None and record.chain_id is not None:
                yield from (record.layer.digest, record.chain_id)

    def forget_unused(self, in_use: Collection[Digest]) -> None:
        """Remove the records whose chain ID is not in ``in_use``, so that their layers can be garbage-collected."""
        for key, record, _ in self.records():
            if record.chain_id is not None and record.chain_id not in in_use:
                (self._root / key).unlink(missing_ok=True)

    def clear(self, among: Collection[str] = ()) -> None:
        """Remove the records with these keys, or all records if no keys are given."""
        for path in [*self._root.iterdir(), *self._notes.iterdir()]:
            is_being_written = path.name.startswith(SHARED_TEMP_PREFIX)
            if path.is_file() and not is_being_written and (not among or path.name in among):
                path.unlink(missing_ok=True)
        sync_directory(self._root)
        if not any(self.records()):
            self.fingerprints.trim(0)


class CacheMounts:
    """The directories of ``RUN --mount=type=cache``, which persist between builds."""

    def __init__(self, root: Path) -> None:
        make_directory(root, 0o700)
        self._root = root
        self._locks = KeyedLocks()
        self._used: Counter[str] = Counter()
        self._claiming = threading.Lock()
        """A lock that keeps :meth:`clear`, which runs in a thread, from taking a directory as a build claims it."""
        self._clearing = threading.Lock()
        self._sizes: dict[str, int] = {}  # of the directories that no build has used since they were measured
        self.uses = 0
        """How many times builds have used a directory."""

    @asynccontextmanager
    async def use(self, mount: RunMount) -> AsyncIterator[Path]:
        """Yield the host directory for a cache mount.

        If another build is using the directory, ``sharing=locked`` waits, and ``sharing=private`` uses a separate
        directory.
        """
        async with AsyncExitStack() as stack:
            name = mount.cache_id
            if mount.sharing == "locked":
                await stack.enter_async_context(self._locks(f"locked-{name}"))
            if mount.sharing == "private":
                number = 0
                while self._locks.held(f"{name}-{number}"):
                    number += 1
                name = f"{name}-{number}"
                await stack.enter_async_context(self._locks(name))
            with self._claiming:
                self._used[name] += 1
            stack.callback(self._used.subtract, [name])
            start_ns = time.time_ns()
            path = self._directory(name, mount)
            try:
                yield path
            finally:  # otherwise later builds would trust the empty files that a power failure leaves
                self._sizes.pop(name, None)
                self.uses += 1
                await in_thread(sync_tree, path, start_ns)

    def _directory(self, name: str, mount: RunMount) -> Path:
        path = self._root / name
        if not path.exists():
            make_directory(path)
            layer_format().chown(path, mount.uid, mount.gid)
            path.chmod(mount.mode)
        layer_format().mark_volume(path)
        os.utime(path)
        return path

    def sizes(self) -> list[tuple[str, int, float]]:
        """Return (name, size in bytes, Unix time of last use) for each cache directory. Does blocking I/O."""
        rows = []
        for path in self._root.iterdir():
            with suppress(FileNotFoundError):  # it has just been removed
                uses, size = self.uses, self._sizes.get(path.name) or disk_usage(path)[0]
                if uses == self.uses and not self._used[path.name]:
                    self._sizes[path.name] = size
                rows.append((path.name, size, path.stat().st_mtime))
        return rows

    def clear(self, among: Collection[str] = ()) -> int:
        """Remove unused cache directories, and return the number of bytes freed.

        If ``among`` is not empty, only directories with those names are removed. Does blocking I/O.
        """
        with self._clearing:
            return sum(self._remove_unused(path) for path in [*self._root.iterdir()] if not among or path.name in among)

    def _remove_unused(self, path: Path) -> int:
        with self._claiming:
            if self._used[path.name]:
                return 0
            trash = path.rename(self._root / f"gone-{secrets.token_hex(8)}")  # a build may now create it again
        sync_directory(self._root)
        self._sizes.pop(path.name, None)
        freed = disk_usage(trash)[0]
        remove_tree(trash)
        return freed
