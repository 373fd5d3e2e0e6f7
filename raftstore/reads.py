"""Tracks a member's pending linearizable reads.

A read waits three times: until a leader is known, until that leader returns a read index, and until this member has
applied the log up to that index. Reads that arrive together share one read index request.
"""

import heapq
from asyncio import Future
from collections.abc import Callable

from knarr.raftstore.errors import NoLeader, RequestTimeout
from knarr.raftstore.raft.types import Index, ReadState

Read = tuple["Future[None]", int]
"""The future of a waiting read, and the tick at which it times out."""


class Reads:
    """The pending reads of one member."""

    def __init__(self, first_context: int, retry_ticks: int) -> None:
        """Create an empty queue.

        Request IDs are counted from ``first_context``, which should be random to avoid reuse.
        """
        self._context = first_context
        self._retry_ticks = retry_ticks
        self._new: list[Read] = []
        self._requested: dict[int, tuple[int, list[Read]]] = {}
        self._confirmed: list[tuple[Index, int, list[Read]]] = []

    def add(self, future: Future[None], deadline_tick: int) -> None:
        """Queue a read. ``future`` completes when the read may be served, or fails after ``deadline_tick``."""
        self._new.append((future, deadline_tick))

    def request_read_index(self, read_index: Callable[[int], Index | None], tick: int) -> None:
        """Request one read index for all queued reads. If there is no leader, they stay queued."""
        if not self._new:
            return
        self._context = (self._context + 1) & 0xFFFFFFFFFFFFFFFF or 1
        try:
            index = read_index(self._context)
        except NoLeader:
            return
        reads, self._new = self._new, []
        if index is None:
            self._requested[self._context] = (tick, reads)
        else:
            heapq.heappush(self._confirmed, (index, self._context, reads))

    def on_read_index(self, state: ReadState) -> None:
        """Record the read index that the leader returned for an earlier request."""
        requested = self._requested.pop(state.context, None)
        if requested is not None:
            heapq.heappush(self._confirmed, (state.index, state.context, requested[1]))

    def applied(self, index: Index) -> None:
        """Complete the reads that were waiting for the log to be applied up to ``index``."""
        while self._confirmed and self._confirmed[0][0] <= index:
            for future, _ in heapq.heappop(self._confirmed)[2]:
                if not future.done():
                    future.set_result(None)

    def retry_requests(self) -> None:
        """Resend all pending read index requests, since their responses may never arrive after a leader change."""
        for _, reads in self._requested.values():
            self._new += reads
        self._requested.clear()

    def tick(self, tick: int) -> None:
        """Repeat requests that got no response for some time, and time out old reads."""
        for context in [
            context for context, (requested, _) in self._requested.items() if tick - requested >= self._retry_ticks
        ]:
            self._new += self._requested.pop(context)[1]
        self._new = _still_waiting(self._new, tick)
        for _, _, reads in self._confirmed:
            reads[:] = _still_waiting(reads, tick)

    def fail(self, err: Exception) -> None:
        """Fail all pending reads with ``err``."""
        waiting = [
            self._new,
            *(reads for _, reads in self._requested.values()),
            *(reads for _, _, reads in self._confirmed),
        ]
        for future, _ in [read for reads in waiting for read in reads]:
            if not future.done():
                future.set_exception(err)


def _still_waiting(reads: list[Read], tick: int) -> list[Read]:
    waiting = []
    for future, deadline in reads:
        if future.done():
            continue
        if tick < deadline:
            waiting.append((future, deadline))
        else:
            future.set_exception(RequestTimeout("no majority confirmed the read in time"))
    return waiting
