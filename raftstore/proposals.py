"""The pending writes of one member, from proposal to response, with their timeouts and failures.

Writes that arrive in one event loop iteration are proposed together. Writes that cannot be proposed now, because there
is no leader or leadership is being transferred, are kept and proposed later. A proposed write completes when its entry
is applied on this member. If that does not happen in time, or a new leader's first entry shows that the write may be
lost, it fails with an error which states that the outcome is unknown.
"""

import asyncio
import random
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from knarr.raftstore import command, limits
from knarr.raftstore.command import Kind
from knarr.raftstore.config import Config
from knarr.raftstore.errors import EtcdError, LeaderChanged, RequestTimeout, Stopped, TooLarge, TooManyRequests
from knarr.raftstore.identity import CLUSTER, Identity
from knarr.raftstore.raft.errors import ProposalDropped
from knarr.raftstore.raft.message import MsgProp
from knarr.raftstore.raft.node import Node

if TYPE_CHECKING:
    from google.protobuf.message import Message

ResultCallback = Callable[[Any], None]
"""A callback that receives a proposal's response or its EtcdError. It must not raise."""


class Waiter:
    """A proposal that has not been applied yet. It keeps the request, which saves decoding the log entry."""

    __slots__ = ("callback", "caller", "deadline", "kind", "request", "term")

    def __init__(
        self,
        kind: Kind | None,
        request: Any,
        caller: Identity,
        callback: ResultCallback,
        deadline: int,
        term: int,
    ) -> None:
        self.kind = kind
        self.request = request
        self.caller = caller
        self.callback = callback
        self.deadline = deadline  # in ticks
        self.term = term


class Proposals:
    """Tracks a member's writes until they are applied or fail. Call ``Driver.notify`` after adding a write."""

    def __init__(self, node: Node, config: Config) -> None:
        self._node = node
        self._ticks = 0
        self._timeout_ticks = config.request_timeout_ticks
        self._bytes_max = config.max_request_bytes
        self._next_id = random.getrandbits(63)
        self._waiting: dict[int, Waiter] = {}
        self._new: dict[int, bytes] = {}
        """The encoded commands that have not been proposed yet, keyed by proposal ID."""
        self._forwarding_failed = False
        """Whether forwarding to the leader has failed. If so, proposing pauses until the next tick or leader change."""
        self._stopped = False
        self.failed = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def new_id(self) -> int:
        """Return a new proposal ID, by which this member later recognizes its own log entry."""
        self._next_id = (self._next_id + 1) & 0xFFFFFFFFFFFFFFFF
        return self._next_id

    def enter(self, kind: Kind, request: Message, encoded: bytes, caller: Identity, callback: ResultCallback) -> None:
        """Queue a write for the next call to ``offer``. ``encoded`` is the serialized ``request``.

        Raises Stopped, TooManyRequests or TooLarge.
        """
        if self._stopped:
            raise Stopped("the member is stopping")
        if len(self._waiting) >= limits.PROPOSALS_MAX:
            raise TooManyRequests(f"{limits.PROPOSALS_MAX} writes are in flight")
        id = self.new_id()
        data = command.encode(kind, id, encoded, caller)
        if len(data) > self._bytes_max:
            raise TooLarge(f"{len(data)} bytes, {self._bytes_max} are allowed")
        self._new[id] = data
        self._waiting[id] = Waiter(kind, request, caller, callback, self._ticks + self._timeout_ticks, self._node.term)

    def expect(self, id: int, kind: Kind | None, request: Message | None) -> asyncio.Future[Any]:
        """Return a future for the result of an internal proposal that was made with this ``id``."""
        future = asyncio.get_running_loop().create_future()
        deadline = self._ticks + self._timeout_ticks
        self._waiting[id] = Waiter(kind, request, CLUSTER, partial(complete, future), deadline, self._node.term)
        return future

    def take(self, id: int) -> Waiter | None:
        """Remove and return the pending proposal with this ID, or None if this member is not waiting for it."""
        return self._waiting.pop(id, None)

    def offer(self) -> None:
        """Propose the new writes, unless there is no leader that can accept them now."""
        node = self._node
        if not self._new or self._forwarding_failed or not node.leader or node.transferee:
            return
        new, self._new = self._new, {}
        for id in new:
            self._waiting[id].term = node.term
        if sum(map(len, new.values())) > limits.PROPOSED_BYTES_MAX:
            self._offer_singly(new)
            return
        try:
            node.propose(new.values())
        except ProposalDropped:
            self._offer_singly(new)

    def _offer_singly(self, new: dict[int, bytes]) -> None:
        for id, data in new.items():
            try:
                self._node.propose([data])
            except ProposalDropped as err:
                self._waiting.pop(id).callback(err)

    def requeue(self, message: MsgProp) -> None:
        """Queue proposals again that are known not to have been sent.

        They are retried at the next tick or when the leader changes.
        """
        self._forwarding_failed = True
        for data, _ in message.proposals:
            id = command.id_of(data)
            if id in self._waiting:
                self._new[id] = data

    def note_leader(self) -> None:
        """Resume proposing writes after the leader has changed."""
        self._forwarding_failed = False

    # -- failures ------------------------------------------------------------------------------------------------

    def on_term_started(self, term: int) -> None:
        """Fail the writes from earlier terms, once the new leader's first entry has been applied.

        Such writes were either overwritten or are still being forwarded, so their outcome is unknown.
        """
        for id, waiter in list(self._waiting.items()):
            if waiter.term < term and id not in self._new:
                del self._waiting[id]
                self.failed += 1
                waiter.callback(LeaderChanged("the leader changed before the write was confirmed"))

    def on_snapshot_installed(self) -> None:
        """Fail all proposed writes with an unknown outcome, since the snapshot may have skipped their entries."""
        for id, waiter in list(self._waiting.items()):
            if id not in self._new:
                del self._waiting[id]
                waiter.callback(RequestTimeout("this member fell behind, so the outcome of the write is unknown"))

    def stop(self) -> None:
        """Reject new writes, and fail the pending ones with Stopped."""
        self._stopped = True
        waiting, self._waiting, self._new = self._waiting, {}, {}
        for waiter in waiting.values():
            waiter.callback(Stopped("the member stopped"))

    def resume(self) -> None:
        """Accept writes again."""
        self._stopped = False

    def tick(self) -> None:
        """Advance the clock by one tick, and time out the oldest writes."""
        self._ticks += 1
        self._forwarding_failed = False
        for id, waiter in list(self._waiting.items()):
            if waiter.deadline > self._ticks:
                return  # all have the same timeout, so the rest is younger
            del self._waiting[id]
            self._new.pop(id, None)
            self.failed += 1
            waiter.callback(RequestTimeout("the write was not committed in time"))


def complete(future: asyncio.Future[Any], outcome: object) -> None:
    """Complete a future with a response or an EtcdError."""
    if future.done():
        return  # the caller has stopped waiting
    if isinstance(outcome, EtcdError):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)
