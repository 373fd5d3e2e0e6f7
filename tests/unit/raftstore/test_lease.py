"""Leases: the replicated part and the leader's clock."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from knarr.protos.etcd import rpc_pb2
from knarr.protos.etcd.rpc_pb2 import LeaseCheckpoint
from knarr.raftstore import limits
from knarr.raftstore.command import Kind
from knarr.raftstore.config import Config
from knarr.raftstore.errors import LeaderChanged, LeaseExists, LeaseNotFound
from knarr.raftstore.lease import Deadlines, Lessor, due_checkpoints
from knarr.raftstore.leaseclock import LeaseClock
from knarr.raftstore.limits import LEASE_REVOCATIONS_MAX
from knarr.raftstore.member import open_member
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.mvcc.store import Store
from knarr.raftstore.server.forward import serve_forwarded


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    backend = Backend(tmp_path, 64 << 20)
    yield Store(backend)
    backend.close()


@pytest.fixture
def lessor(store: Store) -> Lessor:
    return Lessor(store.backend, store)


def put(store: Store, lessor: Lessor, key: bytes, lease: int) -> None:
    write = store.write()
    write.put(key, b"", lease)
    write.end()
    lessor.attach(key, lease)


def test_revoking_deletes_attached_keys_in_key_order_in_one_revision(store: Store, lessor: Lessor) -> None:
    lessor.grant(7, 10)
    for key in (b"b", b"a", b"c"):
        put(store, lessor, key, 7)
    put(store, lessor, b"c", 0)
    write = store.write()
    lessor.revoke(7, write)
    events = write.end()
    assert [(event.kv.key, event.deleted) for event in events] == [(b"a", True), (b"b", True)]
    assert {event.kv.mod_revision for event in events} == {store.revision}
    assert store.get(b"c") is not None


def test_revoking_a_lease_without_keys_creates_no_revision(store: Store, lessor: Lessor) -> None:
    lessor.grant(7, 10)
    write = store.write()
    lessor.revoke(7, write)
    assert write.end() == []
    assert store.revision == 1


def test_a_key_belongs_to_its_last_lease_only(store: Store, lessor: Lessor) -> None:
    lessor.grant(1, 10)
    lessor.grant(2, 10)
    put(store, lessor, b"a", 1)
    put(store, lessor, b"a", 2)
    assert (lessor.get(1).keys, lessor.get(2).keys) == (set(), {b"a"})


def test_ids_are_unique_and_unknown_ones_refused(store: Store, lessor: Lessor) -> None:
    lessor.grant(1, 10)
    with pytest.raises(LeaseExists):
        lessor.grant(1, 10)
    with pytest.raises(LeaseNotFound):
        lessor.revoke(2, store.write())


def test_leases_and_their_keys_survive_a_restart(store: Store, lessor: Lessor) -> None:
    lessor.grant(1, 10)
    lessor.grant(2, 20)
    put(store, lessor, b"a", 1)
    lessor.revoke(2, store.write())
    store.backend.write(store.backend.take_checkpoint())
    store.backend.finish_checkpoint()
    again = Lessor(store.backend, Store(store.backend))
    assert {id: (lease.ttl_s, lease.keys) for id, lease in again.leases.items()} == {1: (10, {b"a"})}


def test_a_lease_expires_at_its_ttl_and_is_reported_once() -> None:
    clock = Deadlines()
    clock.renew(1, 10, now=0)
    clock.renew(2, 5, now=0)
    assert clock.next_expiry() == 5
    assert clock.expired(now=4.9) == []
    assert clock.expired(now=5) == [2]
    assert clock.expired(now=5) == []
    assert clock.next_expiry() == 10


def test_renewing_restarts_the_full_ttl() -> None:
    clock = Deadlines()
    clock.renew(1, 10, now=0)
    clock.renew(1, 10, now=8)
    assert clock.expired(now=12) == []
    assert clock.remaining_s(1, now=12) == 6
    assert clock.expired(now=18) == [1]


def test_a_forgotten_lease_does_not_expire() -> None:
    clock = Deadlines()
    clock.renew(1, 10, now=0)
    clock.forget(1)
    assert clock.next_expiry() is None
    assert clock.expired(now=20) == []
    with pytest.raises(LeaseNotFound):
        clock.remaining_s(1, now=0)


def test_a_lease_stays_expired_while_its_revocation_is_retried() -> None:
    """The first revocation may still be committed, so a renewal accepted before then would be a false promise."""
    clock = Deadlines()
    clock.renew(1, 5, now=0)
    assert clock.expired(now=5) == [1]
    clock.postpone(1, 1, now=5)
    assert clock.remaining_s(1, now=5) <= 0
    assert clock.expired(now=5.9) == []
    assert clock.expired(now=6) == [1]
    clock.forget(1)
    clock.renew(1, 5, now=7)
    assert clock.remaining_s(1, now=7) == 5


def test_leases_are_listed_by_expiry() -> None:
    clock = Deadlines()
    for id, ttl_s in ((1, 30), (2, 10), (3, 20)):
        clock.renew(id, ttl_s, now=0)
    assert clock.by_expiry() == [2, 3, 1]


def test_many_renewals_do_not_pile_up() -> None:
    clock = Deadlines()
    for now in range(10_000):
        clock.renew(1, 10, now=now)
    assert len(clock._heap) < 100


async def test_a_new_leader_resumes_from_the_last_checkpoint(store: Store, lessor: Lessor) -> None:
    clock = Deadlines()
    for id, ttl_s in ((1, 1000), (2, 100)):
        lessor.grant(id, ttl_s)
        clock.renew(id, ttl_s, now=0)
    due = due_checkpoints(lessor.leases.values(), clock, now=60)
    assert due == [LeaseCheckpoint(ID=1, remaining_TTL=940)]  # short leases are not worth an entry
    lessor.note_remaining(1, 940)
    store.backend.write(store.backend.take_checkpoint())
    store.backend.finish_checkpoint()
    leading = LeaseClock(Lessor(store.backend, Store(store.backend)), refuse)
    leading.start(grace_s=1)
    assert 930 < leading.remaining_s(1) <= 941
    assert 90 < leading.remaining_s(2) <= 101


async def refuse(kind: Kind, request: object) -> None:
    raise AssertionError(f"{kind} is not asked for")


@asynccontextmanager
async def expiring(clock: LeaseClock) -> AsyncIterator[None]:
    task = asyncio.create_task(clock.expire_repeatedly())
    yield
    task.cancel()


async def test_leases_that_expire_together_are_revoked_with_bounded_concurrency(lessor: Lessor) -> None:
    left = {lessor.grant(id, 0).id for id in range(1, 2 * LEASE_REVOCATIONS_MAX + 2)}
    in_flight: set[int] = set()
    counts: list[int] = []
    done = asyncio.Event()

    async def revoke(kind: Kind, request: rpc_pb2.LeaseRevokeRequest) -> None:
        in_flight.add(request.ID)
        await asyncio.sleep(0)  # let the other revocations run
        counts.append(len(in_flight))
        in_flight.remove(request.ID)
        left.remove(request.ID)
        if not left:
            done.set()

    clock = LeaseClock(lessor, revoke)
    clock.start(grace_s=0)
    async with expiring(clock):
        await done.wait()
    assert max(counts) == LEASE_REVOCATIONS_MAX


async def test_leases_survive_the_reelection_of_their_leader(lessor: Lessor) -> None:
    """Their owners may have renewed them in the meantime, so the earlier expiry no longer counts."""
    revoked: list[int] = []
    done = asyncio.Event()

    async def revoke(kind: Kind, request: rpc_pb2.LeaseRevokeRequest) -> None:
        revoked.append(request.ID)
        if request.ID == 9:
            done.set()
            return
        clock.stop()
        clock.start(grace_s=1000)
        clock.note(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantResponse(ID=9), None)  # expires immediately, after the others
        raise LeaderChanged("the revocation is lost")

    for id in (1, 2, 3):
        lessor.grant(id, 0)
    clock = LeaseClock(lessor, revoke)
    clock.start(grace_s=0)
    async with expiring(clock):
        await done.wait()
    assert revoked == [1, 9]
    assert all(clock.remaining_s(id) > 900 for id in (1, 2, 3))


async def test_a_renewal_counts_for_a_new_leader_too(tmp_path: Path) -> None:
    """Otherwise a client that was promised the full TTL would lose the lease at the expiry in an older checkpoint."""
    async with open_member(Config(tmp_path)) as member:
        await member.ready()
        await member.propose(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=1000))
        left = LeaseCheckpoint(ID=1, remaining_TTL=500)
        await member.propose(Kind.LEASE_CHECKPOINT, rpc_pb2.LeaseCheckpointRequest(checkpoints=[left]))
        assert member.lessor.get(1).remaining_s == 500
        renewed = await serve_forwarded(
            member, "LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest(ID=1).SerializeToString()
        )
        assert rpc_pb2.LeaseKeepAliveResponse.FromString(renewed).TTL == 1000
        assert member.lessor.get(1).remaining_s == 0


async def test_a_renewal_counts_while_a_checkpoint_is_in_flight(tmp_path: Path) -> None:
    async with open_member(Config(tmp_path)) as member:
        await member.ready()
        await member.propose(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=1000))
        checkpoint = asyncio.create_task(member.leases.checkpoint())
        await asyncio.sleep(0)  # it is proposed
        assert member.lessor.get(1).remaining_s == 0
        await serve_forwarded(member, "LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest(ID=1).SerializeToString())
        await checkpoint
        assert member.lessor.get(1).remaining_s == 0


async def test_a_lease_renewed_while_others_are_checkpointed_has_its_full_time(
    lessor: Lessor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LEASE_CHECKPOINTS_MAX", 1)
    remaining: dict[int, int] = {}

    async def checkpoint(kind: Kind, request: rpc_pb2.LeaseCheckpointRequest) -> None:
        remaining.update((checkpoint.ID, checkpoint.remaining_TTL) for checkpoint in request.checkpoints)
        clock.renew(2)

    for id in (1, 2):
        lessor.grant(id, 1000)
        lessor.note_remaining(id, 400)
    clock = LeaseClock(lessor, checkpoint)
    clock.start(grace_s=0)
    await clock.checkpoint()
    assert remaining[1] <= 400 < remaining[2]
