"""Write applied changes to the database in checkpoints, and drop the part of the log that they make obsolete."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from functools import partial
from pathlib import Path
from typing import IO

from knarr.concurrency import progress
from knarr.concurrency.tasks import in_executor
from knarr.raftstore import limits, snapshot
from knarr.raftstore.errors import DISK_FULL, DiskFull
from knarr.raftstore.logwriter import LogWriter
from knarr.raftstore.raft.node import Node
from knarr.raftstore.raft.types import Index, Snapshot
from knarr.raftstore.state_machine import StateMachine
from knarr.storage import full_disk

log = logging.getLogger(__name__)


class DiskFullRetrier:
    """Retries a member's disk operations while its disk is full."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._waiting = 0

    @property
    def disk_full_message(self) -> str:
        """The error to report to clients while an operation waits for disk space, or an empty string."""
        if not self._waiting:
            return ""
        return f"{DISK_FULL}: writes wait for space in {self._directory}: {full_disk.remedy(self._directory)}"

    async def retry_until_written(
        self,
        begun: Awaitable[None] | None,
        again: Callable[[], Awaitable[None] | None],
        full: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Wait for a disk operation, and retry it with ``again`` while the disk is full.

        ``begun`` is the first attempt, or None if there is nothing to wait for. ``full`` is called before each pause.
        """
        has_failed = False
        try:
            while begun is not None:
                try:
                    await begun
                    return
                except DiskFull as err:
                    if not has_failed:
                        has_failed = True
                        self._waiting = self._waiting + 1
                        log.error("the disk is full or read-only: writes are blocked", extra={"cause": str(err)})
                with progress.waiting():  # a restart would not free any space
                    if full is not None:
                        await full()
                    await asyncio.sleep(limits.DISK_FULL_RETRY_S)
                begun = again()
        finally:
            self._waiting -= has_failed


class Checkpoints:
    """Periodically saves a member's applied changes to its database, so that its Raft log can be trimmed."""

    def __init__(
        self, state_machine: StateMachine, log_writer: LogWriter, thread: Executor, disk_full_retrier: DiskFullRetrier
    ) -> None:
        """Create the checkpoint writer. ``thread`` must be a single-thread executor for database writes."""
        self._state_machine = state_machine
        self._log = log_writer
        self._thread = thread
        self._disk_full_retrier = disk_full_retrier
        self.lock = asyncio.Lock()
        """A lock that is held while the database is written, copied or replaced."""
        self.latest: Snapshot | None = None
        """The Raft metadata of the last checkpoint, which can be sent to other members as a snapshot."""
        self._dirty = asyncio.Event()
        self._full = asyncio.Event()
        self._waiters: list[asyncio.Future[None]] = []
        self.note_stored()

    def note_applied(self) -> None:
        """Schedule a checkpoint after changes were applied."""
        self._dirty.set()
        if self._state_machine.backend.pending_bytes >= limits.CHECKPOINT_BYTES:
            self._full.set()

    def note_stored(self) -> None:
        """Record the current state as the latest checkpoint. Call this only when the database is fully up to date."""
        conf_state = self._state_machine.membership.conf_state
        if conf_state is not None:
            self.latest = Snapshot(self._state_machine.applied_index, self._state_machine.applied_term, conf_state)

    async def write(self) -> None:
        """Write a checkpoint of everything applied so far. Returns when it is stored and the log is trimmed."""
        stored = asyncio.get_running_loop().create_future()
        self._waiters.append(stored)
        self._dirty.set()
        self._full.set()
        await stored

    async def finish_compaction(self) -> None:
        """Finish any pending compaction, yielding to other tasks between steps."""
        while self._state_machine.store.compact_some():  # noqa: ASYNC110 (this works and does not poll)
            await asyncio.sleep(0)

    async def run(self, node: Node, on_checkpoint: Callable[[int], Awaitable[None]]) -> None:
        """Write checkpoints until canceled, whenever enough changes are pending or the oldest has waited long enough.

        After each checkpoint, ``on_checkpoint`` is called with the size of the data in bytes.
        """
        while True:
            await self._dirty.wait()
            try:
                async with asyncio.timeout(limits.CHECKPOINT_INTERVAL_S):
                    await self._full.wait()
            except TimeoutError:
                pass
            self._dirty.clear()
            self._full.clear()
            waiters, self._waiters = self._waiters, []
            await self._write(node)
            await on_checkpoint(self._state_machine.backend.size_bytes()[1])
            for waiter in waiters:
                if not waiter.done():
                    waiter.set_result(None)

    async def _write(self, node: Node) -> None:
        state_machine = self._state_machine
        backend = self._state_machine.backend
        async with self.lock:
            await self.finish_compaction()
            index, term = state_machine.applied_index, state_machine.applied_term
            conf_state = state_machine.membership.conf_state
            state_machine.before_checkpoint()
            checkpoint = backend.take_checkpoint()
            write = partial(asyncio.get_running_loop().run_in_executor, self._thread, backend.write, checkpoint)
            await self._disk_full_retrier.retry_until_written(write(), write)
            backend.finish_checkpoint()
            if conf_state is not None:
                self.latest = Snapshot(index, term, conf_state)
        _compact_log(node, min(index, node.log.applied))
        trim = partial(self._log.trim, index)
        await self._disk_full_retrier.retry_until_written(trim(), trim)
        log.debug("wrote a checkpoint", extra={"applied": index, "records": len(checkpoint.records)})

    async def copy(self, file: IO[bytes]) -> None:
        """Write a copy of the last checkpoint into an empty file. Raises StorageError.

        A cancellation is raised only after the thread has finished. Otherwise the thread could write to whatever file
        gets the same descriptor next.
        """
        async with self.lock:
            await in_executor(self._thread, snapshot.copy, self._state_machine.backend, file.fileno())


def _compact_log(node: Node, index: Index) -> None:
    """Drop log entries up to ``index``, except for recent ones that lagging members may still need."""
    raft_log = node.log
    if len(node.conf_state.members) > 1:
        last_dropped = max(raft_log.applied - limits.CATCH_UP_ENTRIES, raft_log.first_index - 1)
        while raft_log.size_bytes(last_dropped + 1, raft_log.applied + 1) > limits.CATCH_UP_BYTES:
            last_dropped += max((raft_log.applied - last_dropped) // 2, 1)
        index = min(index, last_dropped)
    raft_log.compact(min(index, raft_log.applied))
