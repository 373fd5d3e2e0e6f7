"""A node's own pending writes: match them with applied entries, and detect those that will never be applied."""

import asyncio
from dataclasses import dataclass
from typing import Any

from knarr.raftstore.raft.types import Entry, Index
from knarr.raftstore.replicated import state_machine
from knarr.raftstore.replicated.errors import NotALeaderException


@dataclass(frozen=True, slots=True)
class _Write:
    index: Index
    """The write's log index, or 0 if it was forwarded to the leader."""
    future: asyncio.Future[Any]


class Writes:
    """Tracks a node's pending writes by command ID. On the leader, it also tracks them by log index."""

    def __init__(self) -> None:
        self._waiting: dict[int, _Write] = {}
        self._proposed: dict[Index, int] = {}

    def add(self, id: int, index: Index) -> asyncio.Future[Any]:
        """Register a pending write, and return a future for its result. ``index`` is 0 for a forwarded write."""
        future = asyncio.get_running_loop().create_future()
        self._waiting[id] = _Write(index, future)
        if index:
            self._proposed[index] = id
        return future

    def forget(self, id: int) -> None:
        """Remove a write whose caller no longer waits."""
        self._waiting.pop(id, None)

    def note_applied(self, entry: Entry, outcome: object) -> None:
        """Complete the write in an applied entry, and fail any other write that was proposed at the same index."""
        write = self._waiting.pop(state_machine.id_of(entry.data), None) if entry.data else None
        if write is not None:
            self._proposed.pop(write.index, None)
            _complete(write.future, outcome)
        # Another entry has the index at which this node proposed a write, so that write will never be applied.
        replaced = self._waiting.pop(self._proposed.pop(entry.index, 0), None)
        if replaced is not None:
            _complete(replaced.future, NotALeaderException("this node lost leadership before it could write"))

    def fail(self, err: BaseException) -> None:
        """Fail all pending writes, since the node has stopped."""
        for write in self._waiting.values():
            _complete(write.future, err)


def _complete(future: asyncio.Future[Any], outcome: object) -> None:
    if future.done():
        return
    if isinstance(outcome, BaseException):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)
