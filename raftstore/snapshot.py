"""Reads, writes and restores snapshot files, which are backups of a member's database.

A file is an LMDB database followed by its SHA-256 checksum, which is what ``etcdctl snapshot save`` produces.

Restoring creates a new cluster with new IDs and an empty log. Its revision jumps ahead, and all earlier revisions count
as compacted, which forces clients of the old cluster to list again. Without the jump, revisions would be reused, and
those clients could miss changes.
"""

import hashlib
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from struct import Struct

import lmdb

from knarr.protos.etcd.kv_pb2 import KeyValue
from knarr.raftstore import command
from knarr.raftstore.auth.tokens import SimpleTokens
from knarr.raftstore.config import Config
from knarr.raftstore.errors import StorageError
from knarr.raftstore.membership import FACT_CONF, stored_conf_state
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.raft.types import EntryKind, HardState, Snapshot
from knarr.raftstore.recovery import lock_directory
from knarr.raftstore.state_machine import FACT_APPLIED, StateMachine
from knarr.raftstore.wal.fs import OSFS
from knarr.raftstore.wal.wal import Identity, Wal
from knarr.storage.files import sync_directory

BUMP_REVISION = 1_000_000_000
"""The amount that a restore adds to the revision. It must exceed the writes made since the snapshot."""

_DIGEST_BYTES = hashlib.sha256().digest_size
_PAGE_BYTES = 512  # etcdctl requires the database size to be a multiple of this
_MAGIC = Struct("<16xI")  # position of the magic number in the first page of LMDB and bbolt
_LMDB, _BBOLT = 0xBEEFC0DE, 0xED0CDAED
_MAP_HEADROOM_BYTES = 64 << 20
_FIRST_INDEX = 2  # index 1 stands for the snapshot, so that members that join later must get a snapshot first

Edit = Callable[[bytes, bytes], tuple[bytes, bytes] | None]
"""A callback that rewrites a key and value during a restore, or returns None to drop them.

If it changes the key, the new key must not exist yet.
"""


@dataclass(frozen=True)
class Status:
    """Summary of a snapshot's content."""

    hash: int
    revision: int
    keys: int
    size_bytes: int


def database_bytes(path: Path, check_digest: bool = True) -> int:
    """The size of the database in a snapshot file. Raises StorageError if the file is damaged or of another format."""
    try:
        size = path.stat().st_size
        with path.open("rb") as file:
            head = file.read(_MAGIC.size)
            magic = _MAGIC.unpack(head)[0] if len(head) == _MAGIC.size else 0
            if magic == _BBOLT:
                raise StorageError(
                    f"{path} is a snapshot of etcd itself: start etcd from it and copy with etcdctl make-mirror"
                )
            if magic != _LMDB:
                raise StorageError(f"{path} is not a snapshot of this store")
            if size % _PAGE_BYTES == 0:  # no digest: a database copied from a data directory
                if check_digest:
                    raise StorageError(f"{path} has no checksum; if it is a plain copy, skip the check")
                return size
            if check_digest and not _digest_agrees(path, size - _DIGEST_BYTES):
                raise StorageError(f"{path} is damaged: its checksum is wrong")
            return size - _DIGEST_BYTES
    except OSError as err:
        if isinstance(err, StorageError):
            raise
        raise StorageError(f"cannot read {path}: {err.strerror}") from err


def _digest_agrees(path: Path, size: int) -> bool:
    digest = hashlib.sha256()
    with path.open("rb") as file:
        for block in _blocks(file.fileno(), size):
            digest.update(block)
        file.seek(size)
        return file.read() == digest.digest()


def _blocks(fd: int, size: int, block_bytes: int = 1 << 20) -> Iterator[bytes]:
    offset = 0
    while offset < size and (block := os.pread(fd, min(block_bytes, size - offset), offset)):
        yield block
        offset += len(block)


def status(path: Path, scratch: Path) -> Status:
    """Read a snapshot's summary. ``scratch`` is an empty directory with enough disk space. Raises StorageError."""
    size = _extract(path, scratch, True)
    backend = Backend(scratch, size + _MAP_HEADROOM_BYTES)
    try:
        store = StateMachine(backend, SimpleTokens(lambda: 0.0)).store
        return Status(store.hash_at(store.revision), store.revision, len(store.index), size)
    finally:
        backend.close()


def restore(
    path: Path, config: Config, bump_revision: int = BUMP_REVISION, check_digest: bool = True, edit: Edit | None = None
) -> int:
    """Create ``config.data_dir`` for an initial member of a new cluster. Returns the store's new revision.

    Restore every member of the new cluster from the same file with the same ``bump_revision``. Raises StorageError if
    the directory is not empty or the snapshot is unusable, and ValueError for invalid settings.
    """
    config.check()
    if config.data_dir.exists() and any(config.data_dir.iterdir()):
        raise StorageError(f"{config.data_dir} is not empty: restore into a new directory")
    size = database_bytes(path, check_digest)
    directory = config.data_dir / "member"
    for part in ("wal", "db"):
        (directory / part).mkdir(parents=True, exist_ok=True, mode=0o700)
    try:
        revision = _write_database(path, directory / "db", size, config, bump_revision, edit)
        identity = Identity(config.cluster_id(), config.member_id(config.name))
        hard_state = HardState(term=1, vote=0, commit=_FIRST_INDEX - 1)
        Wal(OSFS(), directory / "wal", identity, first_index=_FIRST_INDEX, hard_state=hard_state).close()
        for parent in (directory / "db", directory, config.data_dir, config.data_dir.absolute().parent):
            sync_directory(parent)
    except BaseException:
        shutil.rmtree(directory, ignore_errors=True)
        raise
    return revision


def pairs(path: Path, scratch: Path) -> list[KeyValue]:
    """Return a snapshot's key-value pairs, sorted by key. ``scratch`` is an empty directory. Raises StorageError."""
    backend = Backend(scratch, _extract(path, scratch, True) + _MAP_HEADROOM_BYTES)
    try:
        return list(StateMachine(backend, SimpleTokens(lambda: 0.0)).store.live())
    finally:
        backend.close()


def write(path: Path, scratch: Path, pairs: Sequence[tuple[bytes, bytes]]) -> None:
    """Create a snapshot file from key-value pairs.

    ``scratch`` is an empty directory. Raises StorageError or OSError.
    """
    size = sum(len(key) + len(value) for key, value in pairs)
    backend = Backend(scratch, 4 * size + _MAP_HEADROOM_BYTES)
    try:
        state_machine = StateMachine(backend, SimpleTokens(lambda: 0.0))
        for key, value in pairs:
            change = state_machine.store.write()
            change.put(key, value, 0)
            change.end()
        _save(state_machine, path)
    finally:
        backend.close()


def salvage(data_dir: Path, path: Path, scratch: Path) -> None:
    """Create a snapshot file from a stopped member's data directory. ``scratch`` is an empty directory.

    All log entries are applied, because the member may not have learned that its last ones were committed. Raises
    StorageError or OSError.
    """
    with ExitStack() as resources:
        directory = lock_directory(data_dir, resources)
        database = Path(shutil.copy(directory / "db" / "data.mdb", scratch))
        wal = Wal(OSFS(), directory / "wal", Identity(0, 0))
        resources.callback(wal.close)
        entries = wal.recovered.entries
        size = database.stat().st_size + sum(len(entry.data) for entry in entries)
        backend = Backend(scratch, 4 * size + _MAP_HEADROOM_BYTES)
        resources.callback(backend.close)
        state_machine = StateMachine(backend, SimpleTokens(lambda: 0.0))
        applied = state_machine.applied_index
        term = state_machine.applied_term
        # A database that came from the leader just before a crash may be ahead of the log, or contradict it.
        if all(entry.term == term for entry in entries if entry.index == applied):
            for entry in entries:
                if entry.index > applied and entry.data and entry.kind is not EntryKind.CONF_CHANGE:
                    kind, _, request, caller = command.decode(entry.data)
                    state_machine.apply(entry.index, entry.term, kind, request, caller)
        _save(state_machine, path)


def _save(state_machine: StateMachine, path: Path) -> None:
    state_machine.before_checkpoint()
    state_machine.backend.write(state_machine.backend.take_checkpoint())
    with path.open("w+b") as file:
        os.fchmod(file.fileno(), 0o600)  # it contains all secrets
        copy(state_machine.backend, file.fileno())
        digest = hashlib.sha256()
        for block in _blocks(file.fileno(), os.fstat(file.fileno()).st_size):
            digest.update(block)
        file.seek(0, os.SEEK_END)
        file.write(digest.digest())
        file.flush()
        os.fsync(file.fileno())


def _write_database(
    path: Path, directory: Path, size: int, config: Config, bump_revision: int, edit: Edit | None
) -> int:
    _extract(path, directory, False)
    backend = Backend(directory, 2 * size + _MAP_HEADROOM_BYTES)
    try:
        for fact in backend.stored_facts():
            if fact.startswith((b"raft/", b"alarm/", b"cluster/")):
                backend.set_fact(fact, b"")
        state_machine = StateMachine(backend, SimpleTokens(lambda: 0.0))
        if edit is not None:
            _apply_edit(state_machine, edit)
        if bump_revision > 0:
            state_machine.store.jump(bump_revision)
        state_machine.membership.begin(config.first_members())
        state_machine.note_applied(_FIRST_INDEX - 1, 1)
        state_machine.before_checkpoint()
        backend.write(backend.take_checkpoint())
        return state_machine.store.revision
    finally:
        backend.close()


def _apply_edit(state_machine: StateMachine, edit: Edit) -> None:
    for pair in list(state_machine.store.live()):
        if (edited := edit(pair.key, pair.value)) != (pair.key, pair.value):
            change = state_machine.store.write()
            if edited is None or edited[0] != pair.key:
                change.delete_range(pair.key, b"")
            if edited is not None:
                change.put(*edited, pair.lease)
            change.end()


def _extract(path: Path, directory: Path, check_digest: bool) -> int:
    size = database_bytes(path, check_digest)
    with path.open("rb") as source, (directory / "data.mdb").open("wb") as target:
        for block in _blocks(source.fileno(), size):
            target.write(block)
        target.flush()
        os.fsync(target.fileno())
    return size


def contents(path: Path) -> Snapshot:
    """Read the applied index, term and membership from a database file. Raises StorageError."""
    try:
        with lmdb.open(str(path), subdir=False, readonly=True, lock=False, max_dbs=2) as env, env.begin() as txn:
            facts = env.open_db(b"facts", txn, create=False)
            applied = (txn.get(FACT_APPLIED, db=facts) or b"").split()
            conf_state = stored_conf_state(txn.get(FACT_CONF, db=facts))
    except lmdb.Error as err:
        raise StorageError(f"{path} is not a database of this store: {err}") from err
    if len(applied) != 2 or conf_state is None:
        raise StorageError(f"{path} is not the database of a member")
    return Snapshot(int(applied[0]), int(applied[1]), conf_state)


def copy(backend: Backend, fd: int) -> None:
    """Write the last checkpoint of ``backend`` to an open file, without free pages. Blocks. Raises StorageError."""
    try:
        backend.copy_to(fd)
    except lmdb.Error as err:
        raise StorageError(f"cannot copy the database: {err}") from err
