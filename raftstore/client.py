"""An asyncio client for the etcd v3 API. It works with any etcd server; ``control`` stores its state through it.

::

    async with Client(["https://127.0.0.1:2379"], tls) as c:
        await c.put(b"/a", b"1")
        async for response in c.watch(b"/", prefix_end(b"/"), start_revision=2): ...

While the store is unavailable, reads are retried on other endpoints. Writes are retried only if they were certainly not
sent. Errors from the store are raised as the classes of ``knarr.raftstore.errors``.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

import grpc
from google.protobuf.message import Message

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc
from knarr.protos.etcd.kv_pb2 import Event
from knarr.raftstore import errors
from knarr.raftstore.namespace import Namespace, prefix_end
from knarr.raftstore.server.errors import from_wire
from knarr.rpc.http2 import Channel
from knarr.rpc.serving import ONE_OF_SEVERAL, TLS, open_channel

if TYPE_CHECKING:
    from knarr.protos.calls_pb2 import StreamCall

__all__ = ["Client", "compare_mod", "compare_version", "errors", "op_delete", "op_put", "op_range", "prefix_end"]


TIMEOUT_S = 10.0
"""Time limit in seconds for a unary call, including its retries."""

RETRY_DELAY_S = 0.1
"""Pause in seconds before a retry."""

PROGRESS_ID = -1
"""The watch ID that the server uses in its response to a progress request."""

SILENCE_S = 0.3
"""How long to keep waiting for a key's past events after the store has responded to a progress request.

raftstore has sent all events by then. etcd 3.4 responds first, and sends past events from a loop that runs every 0.1 s.
"""

HAS_LEADER = (("hasleader", "true"),)
"""Metadata that makes a call fail at once, rather than hang, on a member without a leader."""

_NEVER_SENT = ("failed to connect to all addresses", "etcdserver: no leader")
"""The messages of UNAVAILABLE errors that guarantee that a write was not applied, so that it is safe to retry."""
_COMPACTED = "required revision has been compacted"
"""Part of etcd's error for a compacted revision. A canceled watch has no status code, only this text."""
_WATCH_RETRIED = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.INTERNAL, grpc.StatusCode.UNKNOWN}


_RESULTS = {"=": pb.Compare.EQUAL, "!=": pb.Compare.NOT_EQUAL, ">": pb.Compare.GREATER, "<": pb.Compare.LESS}


def compare_mod(key: bytes, result: str, revision: int) -> pb.Compare:
    """Build a transaction condition on a key's mod_revision, which is 0 for a missing key.

    ``result`` is the operator, one of ``=``, ``!=``, ``>`` and ``<``.
    """
    return pb.Compare(key=key, target=pb.Compare.MOD, result=_RESULTS[result], mod_revision=revision)


def compare_version(key: bytes, result: str, version: int) -> pb.Compare:
    """Build a transaction condition on a key's version. ``result`` is the operator, such as ``=``."""
    return pb.Compare(key=key, target=pb.Compare.VERSION, result=_RESULTS[result], version=version)


def op_put(key: bytes, value: bytes, lease: int = 0, prev_kv: bool = False) -> pb.RequestOp:
    """Build a put operation for a transaction."""
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease, prev_kv=prev_kv))


def op_range(key: bytes, range_end: bytes = b"", **options: Any) -> pb.RequestOp:
    """Build a read operation for a transaction. ``options`` are further fields of RangeRequest."""
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, range_end=range_end, **options))


def op_delete(key: bytes, range_end: bytes = b"", prev_kv: bool = False) -> pb.RequestOp:
    """Build a delete operation for a transaction."""
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv))


_MEMBER_CHANNEL_OPTIONS = (*ONE_OF_SEVERAL, ("grpc.http2.max_pings_without_data", 2))
"""The gRPC channel options for a client with several store endpoints.

etcd closes a connection after four quick pings without other traffic, so an idle channel stops pinging after two. The
next call resumes the pings, which detect an unresponsive member.
"""


type _Call[M: Message] = Callable[..., Awaitable[M]]


class _Endpoint:
    """The gRPC channel and service stubs for one store member."""

    def __init__(self, address: str, tls: TLS | None, is_alone: bool) -> None:
        self.address = address
        self.channel: Any = Channel(address, tls) if is_alone else open_channel(address, tls, _MEMBER_CHANNEL_OPTIONS)
        self.kv = rpc.KVStub(self.channel)
        self.watch = rpc.WatchStub(self.channel)
        self.lease = rpc.LeaseStub(self.channel)
        self.maintenance = rpc.MaintenanceStub(self.channel)
        self.cluster = rpc.ClusterStub(self.channel)


class Client:
    """A connection to an etcd cluster through any of its ``endpoints``.

    Args:
        endpoints: ``http(s)://host:port``, ``host:port`` or ``unix:`` addresses, tried in turn.
        tls: mutual TLS, or None for plaintext.
        timeout_s: limit for each unary call, including its retries.
        namespace: a prefix of all keys in the store that this client uses. It sees them without the prefix.
    """

    def __init__(
        self, endpoints: Sequence[str], tls: TLS | None = None, timeout_s: float = TIMEOUT_S, namespace: bytes = b""
    ) -> None:
        if not endpoints:
            raise ValueError("an etcd client needs at least one endpoint")
        self._timeout_s = timeout_s
        self._endpoints = [_Endpoint(address, tls, len(endpoints) == 1) for address in endpoints]
        self._current = 0
        self._namespace = Namespace(namespace) if namespace else None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, err: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Close the connections. This ends running calls and watches."""
        for endpoint in self._endpoints:
            await endpoint.channel.close()

    # -- KV ------------------------------------------------------------------------------------------------------

    async def range(
        self,
        key: bytes,
        range_end: bytes = b"",
        revision: int = 0,
        limit: int = 0,
        keys_only: bool = False,
        count_only: bool = False,
        serializable: bool = False,
        **options: Any,
    ) -> pb.RangeResponse:
        """Read the keys in ``[key, range_end)`` at ``revision``, or at the current revision if that is 0.

        ``options`` are further fields of RangeRequest. Raises Compacted or FutureRevision if the revision is not
        available.
        """
        request = pb.RangeRequest(
            key=key,
            range_end=range_end,
            revision=revision,
            limit=limit,
            keys_only=keys_only,
            count_only=count_only,
            serializable=serializable,
            **options,
        )
        return await self._read(lambda e: e.kv.Range, request)

    async def put(self, key: bytes, value: bytes, lease: int = 0, prev_kv: bool = False) -> pb.PutResponse:
        """Write one key.

        Raises LeaseNotFound, NoSpace, TooLarge. After Unavailable the write may or may not have happened.
        """
        return await self._write(lambda e: e.kv.Put, pb.PutRequest(key=key, value=value, lease=lease, prev_kv=prev_kv))

    async def delete_range(self, key: bytes, range_end: bytes = b"", prev_kv: bool = False) -> pb.DeleteRangeResponse:
        """Delete the keys in ``[key, range_end)``. It is not an error if there are none."""
        return await self._write(
            lambda e: e.kv.DeleteRange, pb.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv)
        )

    async def txn(
        self,
        compare: Sequence[pb.Compare] = (),
        success: Sequence[pb.RequestOp] = (),
        failure: Sequence[pb.RequestOp] = (),
    ) -> pb.TxnResponse:
        """Atomically run the ``success`` operations if all comparisons hold, and the ``failure`` operations otherwise.

        The response's ``succeeded`` field tells which branch ran.
        """
        return await self._write(lambda e: e.kv.Txn, pb.TxnRequest(compare=compare, success=success, failure=failure))

    async def compact(self, revision: int, physical: bool = False) -> pb.CompactionResponse:
        """Remove the history before ``revision``. Raises Compacted if that has been done already."""
        request = pb.CompactionRequest(revision=revision, physical=physical)
        return await self._write(lambda e: e.kv.Compact, request)

    # -- Lease ---------------------------------------------------------------------------------------------------

    async def lease_grant(self, ttl: int, id: int = 0) -> pb.LeaseGrantResponse:
        """Grant a lease of at least ``ttl`` seconds. With an ``id`` of 0 the store chooses the id."""
        return await self._write(lambda e: e.lease.LeaseGrant, pb.LeaseGrantRequest(TTL=ttl, ID=id))

    async def lease_revoke(self, id: int) -> pb.LeaseRevokeResponse:
        """Revoke a lease and delete its keys. Raises LeaseNotFound."""
        return await self._write(lambda e: e.lease.LeaseRevoke, pb.LeaseRevokeRequest(ID=id))

    async def lease_keep_alive_once(self, id: int) -> pb.LeaseKeepAliveResponse:
        """Renew a lease for its full TTL. Raises LeaseNotFound if it has expired or was revoked."""
        response = await self._read(lambda e: _keep_alive_once(e), pb.LeaseKeepAliveRequest(ID=id))
        if response.TTL <= 0:
            raise errors.LeaseNotFound(f"lease {id:x} is gone")
        return response

    async def lease_time_to_live(self, id: int, keys: bool = False) -> pb.LeaseTimeToLiveResponse:
        """Return a lease's remaining and granted TTL in seconds, and also its keys if ``keys`` is true.

        A TTL of -1 means that the lease does not exist.
        """
        return await self._read(lambda e: e.lease.LeaseTimeToLive, pb.LeaseTimeToLiveRequest(ID=id, keys=keys))

    async def lease_leases(self) -> pb.LeaseLeasesResponse:
        """All lease ids."""
        return await self._read(lambda e: e.lease.LeaseLeases, pb.LeaseLeasesRequest())

    # -- Maintenance and cluster ---------------------------------------------------------------------------------

    async def disk_trouble(self, timeout_s: float) -> str:
        """Return the member's "disk full" error, or an empty string if it reports none or cannot be reached."""
        try:
            async with asyncio.timeout(timeout_s):
                return next((text for text in (await self.status()).errors if text.startswith(errors.DISK_FULL)), "")
        except errors.EtcdError, TimeoutError:
            return ""

    async def status(self) -> pb.StatusResponse:
        """Return the version, database size, leader and Raft state of the connected member."""
        return await self._read(lambda e: e.maintenance.Status, pb.StatusRequest())

    async def member_list(self) -> pb.MemberListResponse:
        """The cluster's members."""
        return await self._read(lambda e: e.cluster.MemberList, pb.MemberListRequest(linearizable=True))

    async def hash_kv(self, revision: int = 0) -> pb.HashKVResponse:
        """Return the connected member's checksum of the history up to ``revision``, which defaults to the latest."""
        return await self._read(lambda e: e.maintenance.HashKV, pb.HashKVRequest(revision=revision))

    async def alarms(self) -> pb.AlarmResponse:
        """List the active alarms."""
        return await self._read(lambda e: e.maintenance.Alarm, pb.AlarmRequest())

    async def raise_alarm(self, alarm: pb.AlarmMember) -> pb.AlarmResponse:
        """Raise an alarm on behalf of a member."""
        return await self._alarm(pb.AlarmRequest.ACTIVATE, alarm)

    async def disarm(self, alarm: pb.AlarmMember) -> pb.AlarmResponse:
        """Clear an alarm."""
        return await self._alarm(pb.AlarmRequest.DEACTIVATE, alarm)

    async def _alarm(self, action: pb.AlarmRequest.AlarmAction, alarm: pb.AlarmMember) -> pb.AlarmResponse:
        request = pb.AlarmRequest(action=action, memberID=alarm.memberID, alarm=alarm.alarm)
        return await self._write(lambda e: e.maintenance.Alarm, request)

    async def snapshot(self) -> AsyncGenerator[bytes]:
        """Yield the chunks of a snapshot file of the member's database. The last chunk is its SHA-256 checksum."""
        try:
            async for response in self._endpoint.maintenance.Snapshot(pb.SnapshotRequest()):
                yield response.blob
        except grpc.aio.AioRpcError as err:
            raise from_wire(err.code(), err.details() or "") from err

    # -- Watch ---------------------------------------------------------------------------------------------------

    async def watch(
        self,
        key: bytes,
        range_end: bytes = b"",
        start_revision: int = 0,
        prev_kv: bool = True,
        progress_notify: bool = True,
        filters: Sequence[pb.WatchCreateRequest.FilterType] = (),
    ) -> AsyncGenerator[pb.WatchResponse]:
        """Watch ``[key, range_end)`` from ``start_revision`` (0: from now) until the caller stops iterating.

        Yields the ``created`` response first, then events and progress notifications. A progress notification has no
        events; it means that all events up to ``header.revision`` were delivered. After a lost connection the watch
        resumes without gaps or repetitions. Use ``contextlib.aclosing`` to end the call at once when leaving early.

        Raises Compacted if the history is gone (list again), or WatchCanceled with the store's reason.
        """
        create = pb.WatchCreateRequest(
            key=key,
            range_end=range_end,
            start_revision=start_revision,
            prev_kv=prev_kv,
            progress_notify=progress_notify,
            filters=filters,
        )
        announced = False
        while True:
            endpoint = self._endpoint
            try:
                async with aclosing(self._watch_once(create)) as responses:
                    async for response in responses:
                        _advance(create, response)
                        if not (response.created and announced):
                            yield response
                        announced = True
            except grpc.aio.AioRpcError as err:
                if err.code() not in _WATCH_RETRIED:
                    raise from_wire(err.code(), err.details() or "") from err
                self._fail_over(endpoint)
            await asyncio.sleep(RETRY_DELAY_S)

    async def history(self, key: bytes, start_revision: int) -> list[Event]:
        """Return all changes to a key since ``start_revision``, in order and including deletions.

        Raises Compacted if that revision is gone. The error contains the oldest available revision.
        """
        now = await self.range(key, keys_only=True)
        last = now.kvs[0].mod_revision if now.kvs else 0
        if last < start_revision:
            last = 0  # there are no changes to wait for
        events: list[Event] = []
        call = self._endpoint.watch.Watch(metadata=HAS_LEADER, timeout=self._timeout_s)
        try:
            create = pb.WatchCreateRequest(key=key, start_revision=start_revision)
            await call.write(pb.WatchRequest(create_request=self._add_namespace(create)))
            await call.write(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
            silence_s = None
            while (response := await _read_response(call, silence_s)) is not None:
                _raise_if_canceled(response)
                events += self._strip_namespace(response).events
                if last and events and events[-1].kv.mod_revision >= last:
                    break
                if response.watch_id == PROGRESS_ID and not last:
                    silence_s = SILENCE_S
        except grpc.aio.AioRpcError as err:
            raise from_wire(err.code(), err.details() or "") from err
        finally:
            call.cancel()
        return events

    async def _watch_once(self, create: pb.WatchCreateRequest) -> AsyncGenerator[pb.WatchResponse]:
        call = self._endpoint.watch.Watch(metadata=HAS_LEADER, wait_for_ready=len(self._endpoints) == 1)
        try:
            await call.write(pb.WatchRequest(create_request=self._add_namespace(create)))
            while response := await call.read():
                _raise_if_canceled(response)
                yield self._strip_namespace(response)
        finally:
            call.cancel()

    # -- calls ---------------------------------------------------------------------------------------------------

    @property
    def _endpoint(self) -> _Endpoint:
        return self._endpoints[self._current]

    def _add_namespace[M: Message](self, request: M) -> M:
        return request if self._namespace is None else self._namespace.outward(request)

    def _strip_namespace[M: Message](self, response: M) -> M:
        return response if self._namespace is None else self._namespace.inward(response)

    def _fail_over(self, failed: _Endpoint) -> None:
        """Switch to the next endpoint, unless another call has already switched.

        Switching twice could lead back to the failed endpoint.
        """
        if failed is self._endpoint:
            self._current = (self._current + 1) % len(self._endpoints)

    async def _read[M: Message](self, method: Callable[[_Endpoint], _Call[M]], request: Message) -> M:
        return await self._call(method, request, lambda err: True)

    async def _write[M: Message](self, method: Callable[[_Endpoint], _Call[M]], request: Message) -> M:
        return await self._call(method, request, lambda err: (err.details() or "").startswith(_NEVER_SENT))

    async def _call[M: Message](
        self,
        method: Callable[[_Endpoint], _Call[M]],
        request: Message,
        repeatable: Callable[[grpc.aio.AioRpcError], bool],
    ) -> M:
        """Call ``method``, and retry on other endpoints while they are unavailable and the error is ``repeatable``."""
        loop = asyncio.get_running_loop()
        request = self._add_namespace(request)
        deadline = loop.time() + self._timeout_s
        cause: grpc.aio.AioRpcError | None = None
        while True:
            remaining_s = deadline - loop.time()
            endpoint = self._endpoint
            try:
                return self._strip_namespace(await method(endpoint)(request, timeout=remaining_s))
            except grpc.aio.AioRpcError as err:
                unavailable = err.code() is grpc.StatusCode.UNAVAILABLE
                if unavailable:
                    self._fail_over(endpoint)  # the next attempt, by this call or its caller, uses another endpoint
                if not (unavailable and repeatable(err)) or remaining_s <= RETRY_DELAY_S:
                    is_late = err.code() is grpc.StatusCode.DEADLINE_EXCEEDED and repeatable(err)
                    # The cause of the retries is more informative than the timeout.
                    reported = cause if cause and is_late else err
                    raise from_wire(reported.code(), reported.details() or "") from err
                cause = err
            await asyncio.sleep(RETRY_DELAY_S)


def _keep_alive_once(endpoint: _Endpoint) -> Callable[..., Awaitable[pb.LeaseKeepAliveResponse]]:
    async def once(request: pb.LeaseKeepAliveRequest, timeout: float) -> pb.LeaseKeepAliveResponse:
        call = endpoint.lease.LeaseKeepAlive(timeout=timeout)
        try:
            await call.write(request)
            if not (response := await call.read()):
                raise errors.Unavailable("the keepalive stream ended without a response")
            return response
        finally:
            call.cancel()

    return once


async def _read_response(call: StreamCall[pb.WatchResponse], silence_s: float | None) -> pb.WatchResponse | None:
    """Return the next watch response, or None if the stream ends or is silent for ``silence_s``."""
    try:
        async with asyncio.timeout(silence_s):
            response = await call.read()
    except TimeoutError:
        return None
    return response or None


def _advance(create: pb.WatchCreateRequest, response: pb.WatchResponse) -> None:
    """Advance ``create.start_revision`` past ``response``, so that a reconnect resumes the watch from there."""
    if response.events:
        create.start_revision = response.events[-1].kv.mod_revision + 1
    elif response.created:
        create.start_revision = create.start_revision or response.header.revision + 1
    else:
        create.start_revision = max(create.start_revision, response.header.revision + 1)


def _raise_if_canceled(response: pb.WatchResponse) -> None:
    if not response.canceled:
        return
    if response.compact_revision:
        raise errors.Compacted(response.cancel_reason, response.compact_revision)
    if _COMPACTED in response.cancel_reason:
        raise errors.Compacted(response.cancel_reason)
    raise errors.WatchCanceled(response.cancel_reason or "the store canceled the watch")
