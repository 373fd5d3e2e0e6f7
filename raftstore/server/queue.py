"""A queue of waiters built on ordinary keys, used by locks and elections.

Each waiter writes the key ``<name>/<lease id in hex>`` with its lease. The key with the lowest create revision is first
in the queue. All requests run with the caller's identity, so the caller's permissions apply.
"""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import grpc

from knarr.concurrency.tasks import shielded
from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd.kv_pb2 import KeyValue
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import EtcdError, SessionExpired
from knarr.raftstore.member import Member
from knarr.raftstore.mvcc.range import read_range
from knarr.raftstore.server.identity import identify
from knarr.raftstore.server.lease import free_lease_id
from knarr.raftstore.server.stream_guards import while_running
from knarr.raftstore.watch import EncodedEvents, Watcher

if TYPE_CHECKING:
    from google.protobuf.message import Message

LEASE_TTL_S = 60
"""The TTL of the lease that is created when a client supplies none. This lease is never renewed."""


class Queue:
    """A named queue of lock waiters or election candidates, accessed with one caller's permissions."""

    def __init__(self, member: Member, context: grpc.aio.ServicerContext, name: bytes) -> None:
        self._member = member
        self._context = context
        self.prefix = name + b"/"

    async def propose(self, kind: Kind, request: Message) -> Any:
        """Propose a request with the caller's identity."""
        return await self._member.propose(kind, request, identify(self._member, self._context))

    async def enter(self, lease: int, value: bytes = b"") -> tuple[bytes, KeyValue | None, pb.TxnResponse]:
        """Join the queue by creating the caller's key, unless it exists.

        Return the key, its existing KeyValue or None, and the transaction's response.
        """
        key = b"%s%x" % (self.prefix, lease)
        missing = pb.Compare(key=key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=0)
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease))
        get = pb.RequestOp(request_range=pb.RangeRequest(key=key))
        response = await self.propose(Kind.TXN, pb.TxnRequest(compare=[missing], success=[put], failure=[get]))
        existing = None if response.succeeded else response.responses[0].response_range.kvs[0]
        return key, existing, response

    async def lease(self, id: int) -> int:
        """Return the lease ID that the caller supplied, or grant a new lease if ``id`` is 0."""
        if id:
            return id
        grant = pb.LeaseGrantRequest(ID=free_lease_id(self._member), TTL=LEASE_TTL_S)
        granted: pb.LeaseGrantResponse = await self.propose(Kind.LEASE_GRANT, grant)
        return granted.ID

    async def wait_for_turn(self, key: bytes, create_revision: int) -> None:
        """Wait until the queue has no older key. Raises SessionExpired if the waiter's own key is deleted."""
        while ahead := self._last_before(create_revision):
            await self.changed(ahead.key)
        own_pair = self._member.store.get(key)
        if own_pair is None or own_pair.create_revision != create_revision:
            raise SessionExpired("mutex: session is expired")

    def first(self) -> KeyValue | None:
        """Return the KeyValue at the head of the queue, or None. The caller must have permission to read it."""
        oldest = self._range(sort_order=pb.RangeRequest.ASCEND)
        return oldest[0] if oldest else None

    def _last_before(self, create_revision: int) -> KeyValue | None:
        request = self._range(sort_order=pb.RangeRequest.DESCEND, max_create_revision=create_revision - 1)
        return request[0] if request else None

    def _range(self, **options: Any) -> list[KeyValue]:
        request = pb.RangeRequest(
            key=self.prefix, range_end=self.end, limit=1, sort_target=pb.RangeRequest.CREATE, **options
        )
        self._member.state_machine.guard.check_range(identify(self._member, self._context), request)
        return list(read_range(self._member.store, request).kvs)

    @property
    def end(self) -> bytes:
        """The end of the queue's key range."""
        return self.prefix[:-1] + b"0"  # the prefix ends with a slash, and the next character is the digit 0

    async def changed(self, key: bytes, range_end: bytes = b"") -> None:
        """Wait for the next change in the range. Raises Stopped if the member stops."""
        signal = _ChangeSignal()
        watch = pb.WatchCreateRequest(key=key, range_end=range_end)
        watcher = Watcher(0, watch, self._member.store.revision + 1, signal)
        self._member.watches.add(watcher)
        try:
            async with while_running(self._member):
                await signal.wakeup.wait()
        finally:
            self._member.watches.remove(watcher)


class _ChangeSignal:
    """A receiver of watch events that discards them and only signals that something has changed."""

    def __init__(self) -> None:
        self.wakeup = asyncio.Event()

    def full(self) -> bool:
        return False

    def deliver(self, watcher: Watcher, events: EncodedEvents) -> None:
        self.wakeup.set()

    def lag(self, watcher: Watcher) -> None:
        self.wakeup.set()

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        self.wakeup.set()


async def abandon(queue: Queue, key: bytes, create_revision: int) -> None:
    """Leave the queue after a failure or a cancellation. If that fails too, the key expires with its lease."""
    with suppress(EtcdError):
        await shielded(leave(queue, key, create_revision))


async def leave(queue: Queue, key: bytes, create_revision: int) -> pb.TxnResponse:
    """Leave the queue by deleting the caller's key, unless the key has been recreated since."""
    unchanged = pb.Compare(key=key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=create_revision)
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
    response: pb.TxnResponse = await queue.propose(Kind.TXN, pb.TxnRequest(compare=[unchanged], success=[delete]))
    return response
