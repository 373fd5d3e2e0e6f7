"""The loop around a consensus core: processes the core's ``Ready`` work in the required order.

The store's member and ``raftstore/replicated`` share it. The order is that of ``raft/node.py``, with two optimizations
that it allows: entries are sent to the other members before this member's disk has them, and committed entries are
applied while the disk writes.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from typing import Protocol

from knarr.raftstore.limits import COMMIT_NOTICE_S
from knarr.raftstore.raft.message import Message
from knarr.raftstore.raft.node import Node, Ready
from knarr.raftstore.raft.types import Entry, Index, ReadState, Snapshot


class DriverHost(Protocol):
    """The operations that the driver needs from its owner."""

    def feed(self) -> None:
        """Pass pending proposals and reads to the core. Called before the driver asks the core for work."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages to other members."""

    def serve_reads(self, states: Sequence[ReadState]) -> None:
        """Serve reads, each once its index is applied."""

    async def install(self, snapshot: Snapshot) -> None:
        """Replace the state machine's state, durable on return."""

    def save(self, ready: Ready) -> Awaitable[None] | None:
        """Start writing ``log_start``, ``hard_state`` and ``entries`` to the log.

        Returns None if they are durable already.
        """

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply a batch of committed entries."""

    def note_leader(self) -> None:
        """The leader may have changed."""


class Driver:
    """Drives one core."""

    def __init__(self, node: Node, shell: DriverHost) -> None:
        self._node = node
        self._shell = shell
        self._wake = asyncio.Event()
        self._waits_for_disk = False
        self._flush_due = False
        self._notice: asyncio.TimerHandle | None = None

    async def run(self) -> None:
        """Process the core's work until canceled."""
        node = self._node
        shell = self._shell
        campaigned = False
        try:
            while True:
                self._wake.clear()
                shell.feed()
                while node.has_ready():
                    await self._carry_out(node.ready())
                    shell.feed()
                shell.serve_reads(node.take_read_states())
                shell.note_leader()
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
        """Call this after any input to the core.

        All inputs within one iteration of the event loop are processed together.
        """
        if not self._waits_for_disk:
            self._wake.set()
        elif not self._flush_due:
            self._flush_due = True
            asyncio.get_running_loop().call_soon(self._flush)

    async def _carry_out(self, ready: Ready) -> None:
        shell = self._shell
        if ready.entries:
            shell.send(ready.messages)  # first, so that the other members can start on the entries
        shell.serve_reads(ready.read_states)
        if ready.snapshot is not None:
            await self._wait_for_disk(shell.install(ready.snapshot))
        saving = None
        if ready.entries or ready.hard_state is not None or ready.log_start is not None:
            saving = shell.save(ready)
        if saving is None:
            shell.send(ready.promises)
        shell.apply(ready.committed)
        if not ready.entries:
            shell.send(ready.messages)
        if saving is not None:
            await self._wait_for_disk(saving)
            shell.send(ready.promises)
        self._node.advance(ready)

    async def _wait_for_disk(self, work: Awaitable[None]) -> None:
        """Wait for the disk. In the meantime ``notify`` flushes the messages and reads that need not wait."""
        self._waits_for_disk = True
        await work
        self._waits_for_disk = False

    def _flush(self) -> None:
        """Send messages and serve reads that need not wait for the disk."""
        self._flush_due = False
        self._shell.feed()
        self._shell.send(self._node.take_messages())
        self._shell.serve_reads(self._node.take_read_states())
        self._shell.note_leader()

    def _note_commit(self) -> None:
        """Schedule a notice of the commit index for followers, in case no further entries carry it soon."""
        if self._notice is None and self._node.owes_commit:
            loop = asyncio.get_running_loop()
            self._notice = loop.call_later(COMMIT_NOTICE_S, self._announce_commit, self._node.log.committed)

    def _announce_commit(self, index: Index) -> None:
        self._notice = None
        self._node.announce_commit(index)
        self.notify()
