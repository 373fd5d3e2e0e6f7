"""The unpacked layers, by chain id. Containers use them as overlayfs lower directories.

On disk below ``root``::

    snapshots/<key>/        the unpacked layer, an overlayfs lower directory; key: the chain id's first 128 bits,
                            because all lowerdir= paths of one mount must fit a page
    snapshots/<key>.json    chain id, diff id, bytes and inodes; written when the directory is durable
    snapshots/<key>.owners  the owners that a rootless node cannot set, if any (see layers/owners.py)
    snapshots/<key>.<ids>/  a copy with other owners, which the runtime creates for keep-id
    snapshots/<key>.old-*/  a misread layer that has been replaced; containers may still have it mounted
    claims/<random>         a link to a snapshot that a test run shares with other runs
    unpacking/<random>/     layers that are being unpacked; emptied at start

An unpacked layer is called a *snapshot*. It is synced to disk and then renamed into place, so it is either complete or
absent even after a power failure. To detect later damage, a pull checks the size of each snapshot's files, once per
process. A damaged snapshot is repaired from its blob.

Snapshots from older releases may need two more checks:

- A snapshot whose metadata lacks ``is_synced`` was not synced. The size of its files is checked before the first use,
  and the next pull compares the snapshot with its blob.
- A snapshot whose metadata lacks ``matches_go`` may be wrong, because older releases read some tar headers differently
  from Go's tar reader. Before the first use, the blob is searched for such headers. If it has any, the layer and all
  layers above it are unpacked again. The old directories are renamed, which does not disturb a mounted overlay. They
  are deleted when the snapshot is removed.

A test run has its own image store, which reuses the snapshots in the user's store without changing them. The test run
holds a shared lock on each reused directory, so that garbage collection does not remove the directory. It also
shares the layers of pulled images with other test runs (see ``shared_layers.py``).
"""

import asyncio
import fcntl
import json
import logging
import os
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.id_emulation.image_owners import record_owners
from knarr.cri_runtime.images.content import cleanup
from knarr.cri_runtime.images.content.blobs import BlobStore
from knarr.cri_runtime.images.errors import ContentMismatch
from knarr.cri_runtime.images.layers.layer_tree import owners_file
from knarr.cri_runtime.images.layers.repair import file_bytes, repair, was_misread
from knarr.cri_runtime.images.layers.unpack import Limits, Usage
from knarr.cri_runtime.images.locks import KeyedLocks
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.progress import Progress, Report, SharedProgress, ignore_progress
from knarr.cri_runtime.images.storage import unpacking
from knarr.cri_runtime.images.storage.shared_layers import SharedLayers, try_lock
from knarr.cri_runtime.images.storage.unpacking import Download, StartCallback
from knarr.cri_runtime.images.storage.worker_pool import Below, Job, Workers
from knarr.linux import procfs
from knarr.linux.directories import remove_tree
from knarr.linux.layer_formats import layer_format
from knarr.storage.files import make_directory, replace_file, sync_directory
from knarr.storage.stored_records import from_stored
from knarr.trees.bulk_sync import sync_counted_tree, sync_tree

log = logging.getLogger(__name__)

_KEY_HEX_DIGITS = 32
_LENDER_PATH_MAX = 100
_LAYER_FILESYSTEMS = ("ext4", "xfs", "btrfs", "f2fs", "zfs", "tmpfs")
_WORKER_BYTES_MIN = 1 << 18
"""The minimum blob size for unpacking in a worker process. For smaller blobs, a thread is faster."""


@dataclass(frozen=True)
class Snapshot:
    """One unpacked layer."""

    chain_id: Digest
    diff_id: Digest
    size_bytes: int
    inodes: int
    is_synced: bool = False
    """Whether the files were flushed to disk after unpacking, which older releases did not do."""
    file_bytes: int | None = None
    """The total size of the layer's regular files on disk, excluding files that the layer itself overwrote."""
    lacks_owners: bool = False
    """Whether the layer was unpacked on a node with a single user ID, so that all of its files belong to root."""
    records_owners: bool = False
    """Whether the owners that could not be set were recorded, which older releases did not do."""
    matches_go: bool = False
    """Whether the layer's tar headers are known to have been read as Go reads them."""
    uses_ptrace: bool = False
    """Whether a node without namespaces unpacked the layer. If so, its whiteouts are not in overlayfs's format."""

    @property
    def has_wrong_owners(self) -> bool:
        """Whether the layer lost its file owners, and unpacking it again would now set or record them."""
        if self.uses_ptrace == layer_format().is_overlay:  # the layer has another format
            return True
        return self.lacks_owners and not (layer_format().emulates_owners and self.records_owners)


async def _already_unpacked() -> None:
    """Return immediately. This is the default callback that waits for the lower layers."""


def _do_nothing() -> None:
    """Do nothing. This is the default ``on_start`` callback."""


class Snapshots:
    """A directory of unpacked layers, owned by a single process."""

    def __init__(self, root: Path, blobs: BlobStore, limits: Limits | None = None) -> None:
        """Open or create the directory. Remove half-unpacked layers of a killed process."""
        self._dir = root / "snapshots"
        self._unpacking = root / "unpacking"
        self._blobs = blobs
        self.limits = limits
        self.workers = Workers()
        """The pool of processes that unpack layers in parallel during a pull."""
        self._locks = KeyedLocks()
        self._progress = SharedProgress()
        self._known: dict[Digest, Snapshot] = {}
        self._checked: set[Digest] = set()  # those whose files this process has found to have the right size
        self._lender: Path | None = None
        self._shared: SharedLayers | None = None
        self._borrowed: dict[Digest, Path] = {}
        self._borrowed_locks = ExitStack()
        self.fresh: set[Digest] = set()
        """The chain IDs of recently unpacked layers, which garbage collection keeps until this set is cleared."""
        make_directory(self._dir, 0o700)
        cleanup.clear(self._unpacking)
        _remove_trees(p for p in self._dir.iterdir() if p.is_dir() and not p.with_suffix(".json").exists())

    def path(self, chain_id: Digest) -> Path:
        """The path of the snapshot, whether it exists or not."""
        return self._borrowed.get(chain_id) or self._dir / chain_id.hex[:_KEY_HEX_DIGITS]

    def borrow_from(self, root: Path) -> None:
        """Use the snapshots of the store in ``root`` where possible, until :meth:`close` is called."""
        lender = root.resolve() / self._dir.name
        with suppress(OSError):
            if _fits_mount_options(lender) and lender.stat().st_uid == os.geteuid():  # else its owners differ
                self._lender = lender

    def share_through(self, directory: Path) -> None:
        """Keep the layers of cached images in ``directory``, if it is suitable, until :meth:`close` is called."""
        with suppress(OSError):
            directory = directory.resolve()
            if _fits_mount_options(directory) and _can_hold_layers(directory.parent, self._dir):
                self._shared = SharedLayers(directory, self._dir.with_name("claims"))
                self._borrowed_locks.callback(self._shared.close)
                for path in self._shared.resume():
                    if (snapshot := self._load(path)) and not snapshot.has_wrong_owners:
                        self._borrowed[snapshot.chain_id] = path

    def close(self) -> None:
        """Allow the other store to remove the snapshots that this one has borrowed."""
        self._borrowed_locks.close()

    def _borrow(self, chain_id: Digest) -> bool:
        """Borrow a snapshot that this store lacks, if the lender's is sound. Return whether it is borrowed."""
        if self._lender is None or self.get(chain_id) or chain_id in self.fresh:
            return chain_id in self._borrowed
        path = self._lender / chain_id.hex[:_KEY_HEX_DIGITS]
        with suppress(OSError), ExitStack() as stack:
            is_locked = try_lock(stack, path, fcntl.LOCK_SH)
            snapshot = self._load(path) if is_locked else None
            if snapshot is None or snapshot.chain_id != chain_id or not (snapshot.is_synced and snapshot.matches_go):
                return False
            if snapshot.lacks_owners == layer_format().emulates_owners and not snapshot.has_wrong_owners:
                self._borrowed_locks.push(stack.pop_all())
                self._borrowed[chain_id] = path
                self._known[chain_id] = snapshot
        return chain_id in self._borrowed

    def get(self, chain_id: Digest) -> Snapshot | None:
        """Return the snapshot for a chain ID, or None if the layer is not unpacked."""
        if chain_id not in self._known:
            snapshot = self._load(self.path(chain_id))
            if snapshot is None or snapshot.chain_id != chain_id:
                return None
            self._known[chain_id] = snapshot
        return self._known[chain_id]

    def version_of(self, directory: Path) -> str | None:
        """Return a string that identifies the content of a snapshot, or None if ``directory`` is not a snapshot.

        The chain ID alone is not enough, because a repair changes the files.
        """
        if directory.parent != self._dir and directory not in self._borrowed.values():
            return None
        return f"{directory.name} {directory.with_suffix('.json').stat().st_mtime_ns}"

    def is_usable(self, chain_id: Digest) -> bool:
        """Whether the snapshot exists and needs no check by :meth:`ensure`."""
        self._borrow(chain_id)
        snapshot = self.get(chain_id)
        if snapshot is None or snapshot.has_wrong_owners or not snapshot.matches_go:
            return False
        return snapshot.is_synced or chain_id in self._checked

    def mark_as_lacking_owners(self) -> None:
        """Record that all layers were unpacked with a single user ID, which older releases did not record. Blocks."""
        for snapshot in self.all():
            if not snapshot.lacks_owners:
                self._save(replace(snapshot, lacks_owners=True))
        self._known.clear()

    def _save(self, snapshot: Snapshot) -> None:
        replace_file(self.path(snapshot.chain_id).with_suffix(".json"), json.dumps(asdict(snapshot)))

    def _is_misread(self, snapshot: Snapshot, layer: Digest, lowers: Sequence[Path]) -> bool:
        """Return whether an older release has misread this layer or one below it. If not, record that. Blocks."""
        replaced = {path.stem for path in self._dir.glob("*.old-*")}
        if any(lower.name in replaced for lower in lowers) or was_misread(self._blobs.path(layer)):
            return True
        self._known[snapshot.chain_id] = checked = replace(snapshot, matches_go=True)
        with suppress(OSError):  # if the disk is full, the next process repeats the check
            self._save(checked)
        return False

    def _set_aside(self, chain_id: Digest) -> None:
        """Rename a snapshot's directory and its copies, without changing the files that containers see. Blocks."""
        path = self.path(chain_id)
        for tree in (*self._dir.glob(f"{path.name}.[0-9]*-*"), path):
            tree.rename(path.with_suffix(f".old-{secrets.token_hex(8)}"))
        self._known.pop(chain_id, None)
        sync_directory(self._dir)

    async def _is_intact(self, snapshot: Snapshot, verify: bool) -> bool:
        """Return whether the snapshot can be trusted without comparing it with its layer blob."""
        if snapshot.has_wrong_owners or (verify and not snapshot.is_synced):
            return False
        if snapshot.chain_id not in self._checked and (verify or not snapshot.is_synced):
            expected = snapshot.file_bytes if snapshot.is_synced else snapshot.size_bytes
            if await asyncio.to_thread(file_bytes, self.path(snapshot.chain_id)) not in (expected, None):
                return False
            self._checked.add(snapshot.chain_id)
        return True

    @staticmethod
    def _load(path: Path) -> Snapshot | None:
        try:
            body = json.loads(path.with_suffix(".json").read_bytes())
            if not path.is_dir():
                return None
            digests = {name: Digest(body[name]) for name in ("chain_id", "diff_id")}
            return from_stored(Snapshot, {**body, **digests})
        except OSError, ValueError, KeyError, TypeError:  # missing, or torn by a power failure: unpack again
            return None

    async def ensure(
        self,
        layer: Digest,
        diff_id: Digest,
        chain: Sequence[Digest],
        below: Below = _already_unpacked,
        on_start: StartCallback = _do_nothing,
        verify: bool = False,
        report: Report = ignore_progress,
        download: Download | None = None,
        cached_blobs: Sequence[Digest] = (),
    ) -> Snapshot:
        """Unpack the blob ``layer`` into a snapshot, unless an intact snapshot already exists.

        ``chain`` lists the chain ids from the lowest layer up to this one. Concurrent calls for the same snapshot share
        the work.

        Args:
            below: an async function that waits for the lower layers to be unpacked. It is awaited before they are read.
            on_start: called when unpacking has begun, or has turned out to be unnecessary.
            verify: whether to check an existing snapshot for damage, as a pull does.
            report: called in the event loop with the progress, even if a concurrent call does the unpacking.
            download: the download of the blob, if it is still running. The pool of workers must then be open.
            cached_blobs: the blobs from the lowest layer up to this one, if other test runs may share the snapshot.

        To unpack the layers of an image in parallel, call this method for a layer only after the layer below it has
        begun to unpack. Otherwise, upper layers could occupy all worker processes while they wait for a lower layer.

        Raises UnsafeLayer, BlobNotFound, OSError, or ContentMismatch if the tar archive does not match ``diff_id``.
        """
        chain_id = chain[-1]
        if download and (self.get(chain_id) or self.workers.download_slots.locked()):
            await download.verified.wait()
        async with AsyncExitStack() as stack:
            report = stack.enter_context(self._progress.join(chain_id, layer, report))
            await stack.enter_async_context(self._locks(chain_id))
            is_borrowed = self._borrow(chain_id)
            snapshot = self.get(chain_id)
            is_misread = False
            if snapshot is not None and not snapshot.matches_go:
                await below()
                is_misread = await in_thread(self._is_misread, snapshot, layer, self._lowers(chain))
                snapshot = self.get(chain_id)
            if snapshot is None or is_misread or not (is_borrowed or await self._is_intact(snapshot, verify)):
                self.fresh.add(chain_id)
                size = download.size_bytes if download else self._blobs.size(layer)
                limits = self.limits or Limits()

                def on_read(read_bytes: int) -> None:
                    if not download or download.verified.is_set():  # clients show one state for each layer
                        report(Progress(layer, "unpacking", read_bytes, size))

                async def unpack_into(target: Path, may_use_worker: bool = True) -> Usage:
                    job = Job(self._blobs.path(layer), target, lambda: self._lowers(chain), limits, on_read)
                    if download and not download.verified.is_set():
                        job = replace(job, partial=self._blobs.partial_path(layer))
                        work = unpacking.unpack_download(self.workers, job, below, on_start, download, diff_id)
                    elif may_use_worker and self.workers.open and size >= _WORKER_BYTES_MIN:
                        work = unpacking.unpack_in_process(self.workers, job, below, on_start)
                    else:
                        is_verified = layer in self._blobs.fresh and layer.algorithm == "sha256"
                        work = unpacking.unpack_in_thread(job, below, on_start, layer if is_verified else None)
                    usage, actual = await work
                    if actual != diff_id:
                        raise ContentMismatch(
                            f"layer {layer} unpacks to {actual}, but the image config specifies {diff_id}"
                        )
                    return usage

                shared = self._shared if snapshot is None and cached_blobs else None
                snapshot = await self._share(shared, diff_id, chain_id, cached_blobs, unpack_into) if shared else None
                if snapshot is None:
                    if shared and download:
                        await download.verified.wait()
                    async with self.scratch() as scratch:
                        # After a failed attempt to share, all workers may be busy with layers that wait for this one.
                        usage = await unpack_into(scratch, may_use_worker=shared is None)
                        if is_misread:
                            log.warning(
                                "replacing a layer that an older release unpacked wrongly", extra={"layer": diff_id}
                            )
                            await in_thread(self._set_aside, chain_id)
                        # The worker is free, so the next layer is unpacked while this one waits for the disk.
                        snapshot = await in_thread(
                            self._install, scratch, diff_id, self.path(chain_id), chain_id, usage
                        )
                self._known[chain_id] = snapshot
                on_read(size)
                report(Progress(layer, "unpacked", size, size))
            on_start()
            return snapshot

    async def _share(
        self,
        shared: SharedLayers,
        diff_id: Digest,
        chain_id: Digest,
        blobs: Sequence[Digest],
        unpack_into: Callable[[Path], Awaitable[Usage]],
    ) -> Snapshot | None:
        """Borrow a snapshot from other test runs, or unpack it for them. Return None if their directory fails."""
        name = self.path(chain_id).name
        try:
            path = await in_thread(shared.borrow, name, blobs) if blobs[-1] in self._blobs else None
            if path is None or (snapshot := self._load(path)) is None:
                path = await in_thread(shared.reserve, name, blobs)
                try:
                    unpacking.create_root(scratch := path.with_name("unpacking"))
                    usage = await unpack_into(scratch)
                    snapshot = await in_thread(self._install, scratch, diff_id, path, chain_id, usage)
                    await in_thread(record_owners, [path])  # a container's start would otherwise change the files
                    await in_thread(shared.publish, path, blobs, usage.size_bytes, usage.inodes)
                except BaseException:
                    await in_thread(shared.release, path)
                    raise
        except OSError as err:
            log.warning("cannot share a layer with other test runs", extra={"layer": diff_id, "cause": str(err)})
            return None
        self._borrowed[chain_id] = path
        return snapshot

    @asynccontextmanager
    async def scratch(self) -> AsyncIterator[Path]:
        """Yield an empty directory for unpacking a layer. It is removed afterwards, unless it became a snapshot."""
        directory = self._unpacking / secrets.token_hex(8)
        unpacking.create_root(directory)
        try:
            yield directory
        finally:
            owners_file(directory).unlink(missing_ok=True)
            if directory.exists():
                await in_thread(remove_tree, directory)

    async def adopt(self, scratch: Path, diff_id: Digest, chain_id: Digest, usage: Usage) -> None:
        """Durably install a layer that the caller has unpacked, unless its snapshot exists. Raises OSError."""
        async with self._locks(chain_id):
            self.fresh.add(chain_id)
            if not (self._borrow(chain_id) or self.get(chain_id)):  # ``ensure`` checks an existing one before its use
                self._known[chain_id] = await in_thread(
                    self._install, scratch, diff_id, self.path(chain_id), chain_id, usage
                )

    def _lowers(self, chain: Sequence[Digest]) -> list[Path]:
        return [self.path(chain_id) for chain_id in reversed(chain[:-1])]

    def _install(self, scratch: Path, diff_id: Digest, target: Path, chain_id: Digest, usage: Usage) -> Snapshot:
        """Move an unpacked layer to its final path, durably. Blocks."""
        # The counts from unpacking save listing the layer again, an eighth of the CPU time to pull one with many files.
        size_on_disk = usage.size_bytes if usage.is_exact else file_bytes(scratch)
        snapshot = Snapshot(
            chain_id,
            diff_id,
            usage.size_bytes,
            usage.inodes,
            True,
            size_on_disk,
            layer_format().emulates_owners,
            records_owners=True,
            matches_go=True,
            uses_ptrace=not layer_format().is_overlay,
        )
        sync_counted_tree(scratch, usage.inodes, usage.size_bytes)
        try:
            scratch.rename(target)
        except OSError:  # it is being verified, or the thread of a canceled caller has installed it
            if not target.is_dir():
                raise
            if count := repair(target, scratch):
                log.warning("repaired a damaged layer", extra={"layer": diff_id, "entries": count})
            sync_tree(target)
        if owners_file(scratch).exists():
            owners_file(scratch).replace(owners_file(target))
            sync_directory(target.parent)  # the record must not become durable without the owners
        else:
            owners_file(target).unlink(missing_ok=True)
        record = scratch.with_suffix(".json")
        replace_file(record, json.dumps(asdict(snapshot)))
        record.replace(target.with_suffix(".json"))
        sync_directory(target.parent)
        return snapshot

    def all(self, omit: Iterable[Digest] = ()) -> Iterator[Snapshot]:
        """Yield all complete snapshots in arbitrary order, except for the chain IDs in ``omit``."""
        omitted = {f"{chain_id.hex[:_KEY_HEX_DIGITS]}.json" for chain_id in omit}
        for name in {*os.listdir(self._dir)} - omitted:  # noqa: PTH208 - a Path for each takes ten times as long
            if name.endswith(".json") and (snapshot := self._load(self._dir / name.removesuffix(".json"))):
                yield snapshot

    def sweep(self, keep: set[Digest]) -> int:
        """Remove the snapshots that are not in ``keep`` or ``self.fresh``, and return the number of bytes freed."""
        unused = [s for s in self.all(omit=keep) if s.chain_id not in self.fresh and not self._locks.held(s.chain_id)]
        freed = 0
        for snapshot in unused:
            path = self.path(snapshot.chain_id)
            with ExitStack() as stack:
                if not try_lock(stack, path, fcntl.LOCK_EX):  # a test run has borrowed it
                    continue
                self._known.pop(snapshot.chain_id, None)
                self._checked.discard(snapshot.chain_id)
                trees = (*self._dir.glob(f"{path.name}.*-*"), path)
                renamed = [tree.rename(self._unpacking / secrets.token_hex(8)) for tree in trees]
            freed += snapshot.size_bytes
            path.with_suffix(".json").unlink(missing_ok=True)
            owners_file(path).unlink(missing_ok=True)
            sync_directory(self._dir)  # so that a power failure cannot restore it without its files
            _remove_trees(renamed)
        return freed


def _fits_mount_options(directory: Path) -> bool:
    """Return whether layers below ``directory`` can be listed in ``lowerdir=``, which must fit a page."""
    return len(str(directory)) <= _LENDER_PATH_MAX and not set(",:\\") & set(str(directory))


def _can_hold_layers(directory: Path, proven: Path) -> bool:
    """Return whether containers can run from ``directory``, given that they can from ``proven``. Raises OSError."""
    above = [mount for mount in reversed(procfs.mounts()) if directory.is_relative_to(mount.target)]
    mount = max(above, key=lambda mount: len(mount.target), default=None)
    if mount is None or "noexec" in mount.options:
        return False
    return mount.filesystem in _LAYER_FILESYSTEMS or directory.stat().st_dev == proven.stat().st_dev


def _remove_trees(paths: Iterable[Path]) -> None:
    """Remove directory trees. Ignore those that no longer exist."""
    for path in paths:
        if path.is_dir():
            remove_tree(path)
