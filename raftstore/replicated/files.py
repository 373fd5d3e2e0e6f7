"""Manages a node's data directory. All methods block, and only one thread may use them.

::

    LOCK             locked while the node runs
    checkpoint       all values as of one log index, replaced atomically
    log-<n>/         the write-ahead log (only the highest n that contains a segment is valid)
"""

import fcntl
import os
import shutil
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from knarr.protos.knarr import raft_pb2 as pb
from knarr.raftstore.errors import StorageError
from knarr.raftstore.raft.types import Entry, HardState, Index
from knarr.raftstore.wal.fs import OSFS
from knarr.raftstore.wal.wal import Identity, Recovered, Wal
from knarr.storage.files import make_directory, replace_file, sync_directory


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A serialized copy of all replicated values as of one log index."""

    index: Index = 0
    term: int = 0
    values: bytes = b""


class Files:
    """The open files of one node."""

    def __init__(self, directory: Path, owner: Identity, resources: ExitStack) -> None:
        """Open or create the directory, and register its files with ``resources`` for closing. Raises StorageError."""
        self._directory = directory
        self._owner = owner
        try:
            make_directory(directory, 0o700, 0o700)
            _lock(directory, resources)
            self.checkpoint = self._read_checkpoint()
            self._generation = self._last_generation()
            self._wal = self._open_log(self.checkpoint.index + 1)
        except OSError as err:
            if isinstance(err, StorageError):
                raise
            raise StorageError(f"{directory}: {err.strerror}") from err
        resources.callback(self.close)
        if self._wal.identity != owner:
            raise StorageError(
                f"{directory} was written by a node of another cluster or address: the addresses of a cluster are "
                f"fixed; use the same ones again, or start a new cluster in an empty log_path"
            )

    @property
    def recovered(self) -> Recovered:
        """The content of the log when it was opened."""
        return self._wal.recovered

    def append(self, state: HardState | None, entries: Sequence[Entry], begin_after: Index | None = None) -> None:
        """Append to the log and sync it to disk.

        If ``begin_after`` is given, the old entries are discarded, and the log restarts after that index.
        """
        if begin_after is not None:
            self._reset_log(state or HardState(), begin_after)
        if state is not None or entries:
            self._wal.append(state, entries)

    def save(self, checkpoint: Checkpoint) -> None:
        """Replace the checkpoint file and sync it to disk."""
        path = self._directory / "checkpoint"
        head = pb.Snapshot(index=checkpoint.index, term=checkpoint.term).SerializeToString()
        try:
            replace_file(path, len(head).to_bytes(4, "big") + head + checkpoint.values, durable=True)
        except OSError as err:
            raise StorageError(f"cannot write {path}: {err.strerror}") from err
        self.checkpoint = checkpoint

    def trim(self, index: Index) -> None:
        """Remove the log's segments that hold only entries up to ``index``."""
        self._wal.trim(index)

    def close(self) -> None:
        """Close the log."""
        self._wal.close()

    def _read_checkpoint(self) -> Checkpoint:
        try:
            data = (self._directory / "checkpoint").read_bytes()
        except FileNotFoundError:
            return Checkpoint()
        size = int.from_bytes(data[:4], "big")
        head = pb.Snapshot.FromString(data[4 : 4 + size])
        return Checkpoint(head.index, head.term, data[4 + size :])

    def _last_generation(self) -> int:
        """Return the number of the current ``log-<n>`` directory, and delete obsolete or incomplete ones."""
        generations = [0]
        for path in self._directory.glob("log-*"):
            if any(path.glob("*.wal")):
                generations.append(int(path.name.removeprefix("log-")))
        for path in self._directory.glob("log-*"):
            if path.name != f"log-{max(generations)}":
                shutil.rmtree(path)
        return max(generations)

    def _open_log(self, first_index: Index, state: HardState = HardState()) -> Wal:  # noqa: B008 (it is immutable)
        path = self._directory / f"log-{self._generation}"
        path.mkdir(exist_ok=True, mode=0o700)
        sync_directory(self._directory)
        return Wal(OSFS(), path, self._owner, first_index=first_index, hard_state=state)

    def _reset_log(self, state: HardState, begin_after: Index) -> None:
        """Replace the log by an empty one. A crash leaves either the old log, or the new one with ``state``."""
        self._wal.close()
        old = self._directory / f"log-{self._generation}"
        self._generation += 1
        self._wal = self._open_log(begin_after + 1, state._replace(commit=begin_after))
        shutil.rmtree(old)
        sync_directory(self._directory)


def _lock(directory: Path, resources: ExitStack) -> None:
    fd = os.open(directory / "LOCK", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    resources.callback(os.close, fd)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as err:
        raise StorageError(f"{directory} is in use: the same node is already running") from err
