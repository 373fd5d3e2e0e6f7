"""The loop that carries out a Raft node's pending work: saving entries, sending messages and applying commits.

The store and ``raftstore/replicated`` both use it. It follows the order that ``raft/node.py`` requires, with two
permitted optimizations. Entries are sent to other members before they reach the local disk, and committed entries are
applied while the disk write is in progress.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from typing import Protocol

from knarr.concurrency import progress
from knarr.raftstore.limits import COMMIT_NOTICE_S
from knarr.raftstore.raft.message import Message
from knarr.raftstore.raft.node import Node, Ready
from knarr.raftstore.raft.types import Entry, Index, ReadState, Snapshot


class DriverHost(Protocol):
    """The storage, network and state machine operations that the Raft driver calls."""

    def feed(self) -> None:
        """Pass queued proposals and reads to the Raft node. The driver calls this before it checks for work."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages to other members."""

    def serve_reads(self, states: Sequence[ReadState]) -> None:
        """Accept confirmed read indexes, and complete each read once the log is applied up to its index."""

    async def install(self, snapshot: Snapshot) -> None:
        """Replace the state machine's contents with a snapshot. The result must be on disk when this returns."""

    def save(self, ready: Ready) -> Awaitable[None] | None:
        """Start writing ``log_start``, ``hard_state`` and ``entries`` to the log.

        Returns None if they are durable already.
        """

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply a batch of committed entries."""

    def note_leader(self) -> None:
        """React to a possible change of leader."""


class Driver:
    """Carries out the work of one Raft node, using a DriverHost for all I/O."""

    def __init__(self, node: Node, host: DriverHost) -> None:
        self._node = node
        self._host = host
        self._wake = asyncio.Event()
        self._waits_for_disk = False
        self._flush_due = False
        self._notice: asyncio.TimerHandle | None = None

    async def run(self) -> None:
        """Process the Raft node's work until canceled."""
        node = self._node
        host = self._host
        campaigned = False
        try:
            while True:
                self._wake.clear()
                host.feed()
                while node.has_ready():
                    await self._carry_out(node.ready())
                    host.feed()
                host.serve_reads(node.take_read_states())
                host.note_leader()
                self._note_commit()
                if not campaigned and node.conf_state.voters == {node.id}:
                    campaigned = True
                    node.campaign()  # a lone voter need not wait for an election timeout
                    continue
                await self._wake.wait()
        finally:
            if self._notice is not None:
                self._notice.cancel()

    def notify(self) -> None:
        """Wake the driver. Call this after passing any input to the Raft node.

        All inputs within one iteration of the event loop are processed together.
        """
        if not self._waits_for_disk:
            self._wake.set()
        elif not self._flush_due:
            self._flush_due = True
            asyncio.get_running_loop().call_soon(self._flush)

    async def _carry_out(self, ready: Ready) -> None:
        host = self._host
        if ready.entries:
            host.send(ready.messages)  # first, so that the other members can start on the entries
        host.serve_reads(ready.read_states)
        if ready.snapshot is not None:
            await self._wait_for_disk(host.install(ready.snapshot))
        saving = None
        if ready.entries or ready.hard_state is not None or ready.log_start is not None:
            saving = host.save(ready)
        if saving is None:
            host.send(ready.promises)
        host.apply(ready.committed)
        if not ready.entries:
            host.send(ready.messages)
        if saving is not None:
            with progress.Step("writing the Raft log"):
                await self._wait_for_disk(saving)
            host.send(ready.promises)
        self._node.advance(ready)

    async def _wait_for_disk(self, work: Awaitable[None]) -> None:
        """Wait for a disk operation.

        Meanwhile, ``notify`` still handles messages and reads that do not depend on it.
        """
        self._waits_for_disk = True
        await work
        self._waits_for_disk = False

    def _flush(self) -> None:
        """Send messages and serve reads that need not wait for the disk."""
        self._flush_due = False
        self._host.feed()
        self._host.send(self._node.take_messages())
        self._host.serve_reads(self._node.take_read_states())
        self._host.note_leader()

    def _note_commit(self) -> None:
        """Schedule a message that tells followers the commit index, in case no new entry carries it soon."""
        if self._notice is None and self._node.owes_commit:
            loop = asyncio.get_running_loop()
            self._notice = loop.call_later(COMMIT_NOTICE_S, self._announce_commit, self._node.log.committed)

    def _announce_commit(self, index: Index) -> None:
        self._notice = None
        self._node.announce_commit(index)
        self.notify()
