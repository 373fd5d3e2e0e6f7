"""Clients that use registers, leases and watches, and record their operations.

A failed call has an unknown outcome. It is never retried, so each operation happens at most once. Each request goes
to a random member, so stale and deposed members receive requests too.
"""

import asyncio
import contextlib
import itertools
import random
import time
from collections import Counter
from collections.abc import AsyncIterator

import grpc
from chaos.cluster import Cluster
from chaos.history import Event, History, LeaseLife, Op, Segment

from knarr.protos.etcd import kv_pb2
from knarr.protos.etcd import rpc_pb2 as pb

TIMEOUT_S = 5.0
KEYS_AT_ONCE = 3
KEY_LIFE_S = 2.0
PAUSE_S = (0.005, 0.05)
PROGRESS_S = 1.0
QUIET_S = 15.0
LEASE_CLIENTS = 4
KEPT_S = 4.0
"""The minimum age of compacted history. Watchers that are disconnected for longer must list again."""
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


class Load:
    """All clients of one run. ``stopping`` stops the writers; watchers continue until they are canceled."""

    def __init__(
        self,
        cluster: Cluster,
        seed: int,
        clients: int = 6,
        lying_reads: bool = False,
        compacts: bool = True,
        checks_progress: bool = True,
    ) -> None:
        self.history = History()
        self.stopping = asyncio.Event()
        self._cluster = cluster
        self._seed = seed
        self._clients = clients
        self._lying_reads = lying_reads
        """Read locally but record the read as linearizable: a violation that the checks must find."""
        self._compacts = compacts
        self._checks_progress = checks_progress
        self.kept_house: Counter[str] = Counter()
        """The counts of the operator's completed tasks."""
        self._seen: list[tuple[float, int]] = []
        """Revisions and when they were seen."""
        self._began = time.monotonic()
        self._alive = list(range(len(cluster.members)))

    async def write(self) -> None:
        """Run the clients until ``stopping`` is set."""
        async with asyncio.TaskGroup() as tasks:
            for client in range(self._clients):
                tasks.create_task(self._use_registers(client))
            for client in range(LEASE_CLIENTS):
                tasks.create_task(self._use_leases(client))
            tasks.create_task(self._keep_house())

    async def watch(self) -> None:
        """Run the watchers until canceled: one pinned to each member, and one that switches between members."""
        async with asyncio.TaskGroup() as tasks:
            for number in range(len(self._cluster.members)):
                tasks.create_task(self._watch(f"w{number}", [number]))
            tasks.create_task(self._watch("wanderer", self._alive))

    # Registers

    async def _use_registers(self, client: int) -> None:
        rng = random.Random(f"{self._seed} client {client}")
        values = (f"{client}.{number}" for number in itertools.count())
        known: dict[str, str | None] = {}
        while not self.stopping.is_set():
            era = int((time.monotonic() - self._began) / KEY_LIFE_S)
            key = f"c/{era}/{rng.randrange(KEYS_AT_ONCE)}"
            kind = rng.choices(["put", "get", "cas", "delete", "local"], [4, 5, 4, 1, 1])[0]
            op = Op(client, kind, key, 0, member=rng.choice(self._alive))
            if kind in ("put", "cas"):
                op.written = next(values)
            if kind == "cas":
                op.expected = known.get(key)
            self.history.ops.append(op)
            await self.perform(op)
            if op.returned < float("inf"):
                known[key] = op.written if op.is_write and op.effective else op.result
            await asyncio.sleep(rng.uniform(*PAUSE_S))

    async def perform(self, op: Op) -> None:
        """Make the call that ``op`` describes and record its outcome in it."""
        kv = self._cluster.stubs(op.member).kv
        key = op.key.encode()
        op.invoked = time.monotonic()
        try:
            if op.kind in ("get", "local"):
                local = op.kind == "local" or self._lying_reads
                response = await kv.Range(pb.RangeRequest(key=key, serializable=local), timeout=TIMEOUT_S)
                op.result = response.kvs[0].value.decode() if response.kvs else None
            elif op.kind == "put":
                assert op.written is not None
                response = await kv.Put(pb.PutRequest(key=key, value=op.written.encode()), timeout=TIMEOUT_S)
            elif op.kind == "delete":
                response = await kv.DeleteRange(pb.DeleteRangeRequest(key=key), timeout=TIMEOUT_S)
                op.effective = response.deleted > 0
            else:
                response = await kv.Txn(_cas(op), timeout=TIMEOUT_S)
                op.effective = response.succeeded
                kvs = response.responses[0].response_range.kvs if not response.succeeded else []
                op.result = op.expected if response.succeeded else kvs[0].value.decode() if kvs else None
        except grpc.aio.AioRpcError:
            return
        op.revision = response.header.revision
        op.returned = time.monotonic()

    # Leases

    async def _use_leases(self, client: int) -> None:
        rng = random.Random(f"{self._seed} lease {client}")
        for number in itertools.count():
            if self.stopping.is_set():
                return
            await self._one_lease(f"l/{client}/{number}", rng)
            await asyncio.sleep(rng.uniform(0.1, 0.5))

    async def _one_lease(self, key: str, dice: random.Random) -> None:
        """Grant a lease, attach a key, renew it a few times, then let it expire."""
        start = time.monotonic()
        stubs = self._cluster.stubs(dice.choice(self._alive))
        try:
            lease = await stubs.lease.LeaseGrant(pb.LeaseGrantRequest(TTL=dice.choice([2, 3, 4])), timeout=TIMEOUT_S)
            life = self.history.leases[key] = LeaseLife(key, lease.TTL, start + lease.TTL)
            await stubs.kv.Put(pb.PutRequest(key=key.encode(), value=b"1", lease=lease.ID), timeout=TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            if error.details() == "etcdserver: requested lease not found":
                self._lease_ended(key)
            return
        for _ in range(dice.randrange(6)):
            await asyncio.sleep(life.ttl * dice.uniform(0.2, 0.5))
            start = time.monotonic()
            ttl = await self._renew(dice.choice(self._alive), lease.ID)
            if ttl is not None and ttl <= 0:
                self._lease_ended(key)
                return
            if ttl is not None:
                life.until = max(life.until, start + ttl)

    async def _renew(self, member: int, lease: int) -> int | None:
        call = self._cluster.stubs(member).lease.LeaseKeepAlive(timeout=TIMEOUT_S)
        try:
            await call.write(pb.LeaseKeepAliveRequest(ID=lease))
            response = await call.read()
            return response.TTL if response is not grpc.aio.EOF else None
        except grpc.aio.AioRpcError, asyncio.InvalidStateError:
            return None
        finally:
            call.cancel()

    def _lease_ended(self, key: str) -> None:
        life = self.history.leases.get(key)
        if life is not None:
            life.ended = min(life.ended, time.monotonic())

    # The operator

    async def _keep_house(self) -> None:
        """Continuously compact, defragment, take snapshots and compute hashes, regardless of faults."""
        rng = random.Random(f"{self._seed} house")
        tasks = [self._defragment, self._save_snapshot, self._hash, *([self._compact] if self._compacts else [])]
        while not self.stopping.is_set():
            for task in rng.sample(tasks, len(tasks)):
                with contextlib.suppress(grpc.aio.AioRpcError):
                    await task(rng.choice(self._alive))
                await asyncio.sleep(rng.uniform(0.1, 0.6))

    async def _compact(self, number: int) -> None:
        """Compact the history that is older than ``KEPT_S``, once a revision is known to be that old."""
        kv = self._cluster.stubs(number).kv
        now = time.monotonic()
        revision = (await kv.Range(pb.RangeRequest(key=b"revision"), timeout=TIMEOUT_S)).header.revision
        self._seen.append((now, revision))
        old = [revision for at, revision in self._seen if at < now - KEPT_S]
        if old:
            await kv.Compact(pb.CompactionRequest(revision=old[-1], physical=revision % 2 == 0), timeout=TIMEOUT_S)
            self.kept_house["compact"] += 1

    async def _defragment(self, number: int) -> None:
        await self._cluster.stubs(number).maintenance.Defragment(pb.DefragmentRequest(), timeout=TIMEOUT_S)
        self.kept_house["defragment"] += 1

    async def _save_snapshot(self, number: int) -> None:
        async for _ in self._cluster.stubs(number).maintenance.Snapshot(pb.SnapshotRequest(), timeout=TIMEOUT_S):
            pass
        self.kept_house["save snapshot"] += 1

    async def _hash(self, number: int) -> None:
        await self._cluster.stubs(number).maintenance.HashKV(pb.HashKVRequest(), timeout=TIMEOUT_S)

    # Watches

    async def _watch(self, name: str, members: list[int]) -> None:
        """Follow everything from the first revision, resuming after the last event as clients do."""
        rng = random.Random(f"{self._seed} watcher {name}")
        segments = self.history.watchers[name] = [Segment(start=2)]
        while True:
            segment = segments[-1]
            try:
                async for response in self._stream(rng.choice(members), segment.next_revision):
                    if response.compact_revision:
                        segments.append(Segment(start=response.compact_revision))
                        break
                    if response.canceled:
                        break
                    self._record(segment, response)
            except grpc.aio.AioRpcError, asyncio.InvalidStateError, TimeoutError:
                pass  # resumed elsewhere
            await asyncio.sleep(0.2)

    async def _stream(self, member: int, start: int) -> AsyncIterator[pb.WatchResponse]:
        """Yield the responses of one watch stream, requesting progress regularly. A long silence ends the stream."""
        call = self._cluster.stubs(member).watch.Watch(metadata=(("hasleader", "true"),))
        created = pb.WatchCreateRequest(start_revision=start, **EVERYTHING)
        try:
            async with asyncio.timeout(QUIET_S) as silence:
                await call.write(pb.WatchRequest(create_request=created))
                progress_task = asyncio.create_task(_request_progress(call))
                try:
                    while (response := await call.read()) is not grpc.aio.EOF:
                        silence.reschedule(asyncio.get_running_loop().time() + QUIET_S)
                        yield response
                finally:
                    progress_task.cancel()
        finally:
            call.cancel()

    def _record(self, segment: Segment, response: pb.WatchResponse) -> None:
        if response.events:
            events = [_event(event) for event in response.events]
            segment.responses.append(events)
            for event in events:
                if event.value is None:
                    self._lease_ended(event.key)
        elif not response.created and self._checks_progress:
            segment.promises.append((len(segment.responses), response.header.revision))


def _cas(op: Op) -> pb.TxnRequest:
    """Write ``op.written`` if the key is as expected, else read it."""
    assert op.written is not None
    key = op.key.encode()
    if op.expected is None:
        compare = pb.Compare(key=key, target=pb.Compare.VERSION, version=0)
    else:
        compare = pb.Compare(key=key, target=pb.Compare.VALUE, value=op.expected.encode())
    return pb.TxnRequest(
        compare=[compare],
        success=[pb.RequestOp(request_put=pb.PutRequest(key=key, value=op.written.encode()))],
        failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key))],
    )


def _event(event: kv_pb2.Event) -> Event:
    value = event.kv.value.decode() if event.type == kv_pb2.Event.PUT else None
    return Event(event.kv.mod_revision, event.kv.key.decode(), value)


async def _request_progress(call: grpc.aio.StreamStreamCall) -> None:
    while True:
        await asyncio.sleep(PROGRESS_S)
        try:
            await call.write(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
        except grpc.aio.AioRpcError, asyncio.InvalidStateError:
            return
