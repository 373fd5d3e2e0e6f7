"""Differential test: the same random requests to real etcd and to our store must get the same responses.

Each run uses one seed. IDs, terms and remaining TTLs inherently differ and are blanked; everything else is compared,
including error codes and messages. A mismatch prints the seed, the request and both responses. For a long run, use
``make test-long K=differential-store``.
"""

import os
import random
import threading
from collections.abc import Callable, Iterator
from typing import Any

import grpc
import pytest
from support.seeds import chosen_seeds

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc

# Each test continues from the state that the previous one left, so a seed repeats its requests only in a fixed order.
pytestmark = [pytest.mark.random_order(disabled=True), pytest.mark.quick, pytest.mark.xdist_group("etcd-differential")]

KEYS = [b"a", b"a\0", b"aa", b"ab", b"b", b"b\xff", b"c", b"\xff", b"\0"]
RANGE_ENDS = [b"", b"", b"\0", b"b", b"c", b"\xff\xff", b"a"]
LEASES = [0, 0, 0, 11, 12, 13]


class Stubs:
    """Every service of one server."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.kv = rpc.KVStub(channel)
        self.watch = rpc.WatchStub(channel)
        self.lease = rpc.LeaseStub(channel)
        self.maintenance = rpc.MaintenanceStub(channel)


class Requests:
    """Generates random requests around a store's current revision."""

    def __init__(self, seed: int, reference: Stubs) -> None:
        self.random = random.Random(seed)
        self.revision = current_revision(reference)
        # etcd leaves the order of equal items to Go's sort, which shuffled even short lists when 3.5.1 was built.
        self.has_stable_sort = reference.maintenance.Status(pb.StatusRequest()).version != "3.5.1"

    def next(self) -> tuple[str, Any]:
        """The name of an rpc and a request for it."""
        kinds = (
            ["put"] * 8 + ["delete"] * 3 + ["range"] * 6 + ["txn"] * 6 + ["compact", "grant", "revoke", "ttl", "leases"]
        )
        kind = self.random.choice(kinds)
        return kind, getattr(self, kind)()

    def put(self) -> pb.PutRequest:
        dice = self.random
        return pb.PutRequest(
            key=self.key(),
            value=dice.choice([b"", b"1", b"2", b"22"]),
            lease=dice.choice([*LEASES, 99]) if dice.random() < 0.5 else 0,
            prev_kv=dice.random() < 0.5,
            ignore_value=dice.random() < 0.1,
            ignore_lease=dice.random() < 0.1,
        )

    def delete(self) -> pb.DeleteRangeRequest:
        return pb.DeleteRangeRequest(key=self.key(), range_end=self.end(), prev_kv=self.random.random() < 0.5)

    def range(self) -> pb.RangeRequest:
        dice = self.random

        def bound() -> int:
            return dice.randint(1, self.revision + 1) if dice.random() < 0.1 else 0

        order = dice.choice([0, 0, 0, 1, 2])
        target = dice.choice([0, 0, 0, 1, 2, 3, 4])
        if not self.has_stable_sort:
            target = pb.RangeRequest.KEY
        # Without a sort order, etcd 3.4 applies the limit before sorting, and later releases after.
        limited = order != 0 or target == 0
        return pb.RangeRequest(
            key=self.key(),
            range_end=self.end(),
            limit=dice.choice([0, 0, 1, 2, 3]) if limited else 0,
            revision=self.past() if dice.random() < 0.5 else 0,
            sort_order=order,
            sort_target=target,
            serializable=dice.random() < 0.3,
            keys_only=dice.random() < 0.2,
            count_only=dice.random() < 0.1,
            min_mod_revision=bound(),
            max_mod_revision=bound(),
            min_create_revision=bound(),
            max_create_revision=bound(),
        )

    def txn(self, depth: int = 0) -> pb.TxnRequest:
        dice = self.random
        return pb.TxnRequest(
            compare=[self.compare() for _ in range(dice.choice([0, 1, 1, 2]))],
            success=[self.op(depth) for _ in range(dice.choice([0, 1, 2, 3]))],
            failure=[self.op(depth) for _ in range(dice.choice([0, 1, 2]))],
        )

    def op(self, depth: int) -> pb.RequestOp:
        kind = self.random.choice(["put", "put", "range", "range", "delete", "txn" if depth < 2 else "put", "empty"])
        if kind == "put":
            return pb.RequestOp(request_put=self.put())
        if kind == "range":
            return pb.RequestOp(request_range=self.range())
        if kind == "delete":
            delete = self.delete()
            # A put with ignore_lease of a key deleted by an endless range in the same transaction crashes etcd.
            delete.range_end = delete.range_end.replace(b"\0", b"")
            return pb.RequestOp(request_delete_range=delete)
        if kind == "txn":
            return pb.RequestOp(request_txn=self.txn(depth + 1))
        return pb.RequestOp() if self.random.random() < 0.05 else pb.RequestOp(request_put=self.put())

    def compare(self) -> pb.Compare:
        dice = self.random
        target = dice.choice(["version", "create_revision", "mod_revision", "value", "lease"])
        requested = {
            "version": dice.randint(0, 3),
            "create_revision": dice.choice([0, self.past()]),
            "mod_revision": dice.choice([0, self.past()]),
            "value": dice.choice([b"", b"1", b"2"]),
            "lease": dice.choice(LEASES),
        }[target]
        numbers = {"version": 0, "create_revision": 1, "mod_revision": 2, "value": 3, "lease": 4}
        return pb.Compare(
            key=self.key(),
            range_end=self.end() if dice.random() < 0.3 else b"",
            result=dice.randint(0, 3),
            target=numbers[target],
            **{target: requested},
        )

    def compact(self) -> pb.CompactionRequest:
        back = self.random.choice([-1, 0, 3, 10, 30])
        return pb.CompactionRequest(revision=self.revision - back, physical=True)

    def grant(self) -> pb.LeaseGrantRequest:
        return pb.LeaseGrantRequest(
            ID=self.random.choice([11, 12, 13]), TTL=self.random.choice([1000, 2000, 9_000_000_001])
        )

    def revoke(self) -> pb.LeaseRevokeRequest:
        return pb.LeaseRevokeRequest(ID=self.random.choice([11, 12, 13, 99]))

    def ttl(self) -> pb.LeaseTimeToLiveRequest:
        return pb.LeaseTimeToLiveRequest(ID=self.random.choice([11, 12, 13, 99]), keys=True)

    def leases(self) -> pb.LeaseLeasesRequest:
        return pb.LeaseLeasesRequest()

    def key(self) -> bytes:
        return self.random.choice([*KEYS, b""]) if self.random.random() < 0.3 else self.random.choice(KEYS)

    def end(self) -> bytes:
        return self.random.choice(RANGE_ENDS)

    def past(self) -> int:
        return max(self.revision - self.random.choice([-1, 0, 1, 2, 5, 10, 20]), -2)


RPCS: dict[str, Callable[[Stubs], Any]] = {
    "put": lambda s: s.kv.Put,
    "delete": lambda s: s.kv.DeleteRange,
    "range": lambda s: s.kv.Range,
    "txn": lambda s: s.kv.Txn,
    "compact": lambda s: s.kv.Compact,
    "grant": lambda s: s.lease.LeaseGrant,
    "revoke": lambda s: s.lease.LeaseRevoke,
    "ttl": lambda s: s.lease.LeaseTimeToLive,
    "leases": lambda s: s.lease.LeaseLeases,
}


def normalized_response(stubs: Stubs, kind: str, request: Any) -> Any:
    """Return the response with variable fields blanked, or the error's code and message."""
    try:
        response = RPCS[kind](stubs)(request, timeout=10)
    except grpc.RpcError as err:
        return err.code(), err.details()
    header = response.header
    header.cluster_id = header.member_id = header.raft_term = 0
    if kind == "ttl":
        response.TTL = min(response.TTL, 0)
        response.keys[:] = sorted(response.keys)  # etcd's are in the order of a Go map
    if kind == "leases":
        leases = sorted(lease.ID for lease in response.leases)
        del response.leases[:]
        response.leases.extend(pb.LeaseStatus(ID=id) for id in leases)
    return response


def current_revision(stubs: Stubs) -> int:
    return stubs.kv.Range(pb.RangeRequest(key=b"none")).header.revision


def collect_events(stubs: Stubs, create: pb.WatchCreateRequest, revision: int) -> list[Any]:
    """Return all events of a watch up to ``revision``, which must have an event, or the error."""
    done = threading.Event()

    def requests() -> Iterator[pb.WatchRequest]:
        yield pb.WatchRequest(create_request=create)
        done.wait()  # the server may close a half-closed stream

    call = stubs.watch.Watch(requests(), timeout=20)
    seen: list[Any] = []
    for response in call:
        if response.canceled:
            seen.append(("canceled", response.watch_id, response.compact_revision, response.cancel_reason))
            break
        seen += response.events
        if response.events and response.events[-1].kv.mod_revision >= revision:
            break
    done.set()
    call.cancel()
    return seen


@pytest.fixture(scope="module")
def pair(both_servers: Any) -> Any:
    """Both servers' stubs; their stores get the same writes, so revisions stay equal."""
    knarr_server, etcd_server = both_servers
    with (
        grpc.insecure_channel(knarr_server.address) as knarr_store,
        grpc.insecure_channel(etcd_server.address) as reference,
    ):
        yield Stubs(knarr_store), Stubs(reference)


SEEDS = int(os.environ.get("KNARR_ETCD_SEEDS", "0"))
"""More seeds for a long run, say 200; each is 150 requests."""


@pytest.mark.parametrize("seed", chosen_seeds(range(SEEDS or 6)))
def test_every_response_matches_etcd(pair: tuple[Stubs, Stubs], seed: int) -> None:
    knarr_store, reference = pair
    requests = Requests(seed, reference)
    for step in range(150):
        kind, request = requests.next()
        expected = normalized_response(reference, kind, request)
        actual = normalized_response(knarr_store, kind, request)
        if actual != expected:
            pytest.fail(f"seed {seed}, step {step}: {kind} {request}\nours: {actual}\netcd: {expected}")
        requests.revision = current_revision(reference)


@pytest.mark.parametrize("seed", chosen_seeds(range(SEEDS or 3)))
def test_every_watch_sees_etcds_events(pair: tuple[Stubs, Stubs], seed: int) -> None:
    knarr_store, reference = pair
    requests = Requests(1000 + seed, reference)
    start = requests.revision
    for _ in range(60):
        kind, request = requests.next()
        if kind != "compact":
            assert normalized_response(knarr_store, kind, request) == normalized_response(reference, kind, request), (
                f"seed {seed}: {kind} {request}"
            )
        requests.revision = current_revision(reference)
    last = normalized_response(knarr_store, "put", pb.PutRequest(key=b"a", value=b"end"))
    assert last == normalized_response(reference, "put", pb.PutRequest(key=b"a", value=b"end"))
    dice = random.Random(seed)
    for _ in range(10):
        create = pb.WatchCreateRequest(
            key=b"a",
            range_end=dice.choice([b"", b"b", b"\0"]),
            start_revision=dice.randint(start, last.header.revision),
            prev_kv=dice.random() < 0.5,
            filters=[1] if dice.random() < 0.3 else [],
        )
        assert collect_events(knarr_store, create, last.header.revision) == collect_events(
            reference, create, last.header.revision
        ), create


def test_a_request_with_two_errors_gets_the_same_error_as_from_etcd(pair: tuple[Stubs, Stubs]) -> None:
    both = pb.PutRequest(key=b"missing", lease=99, ignore_value=True)
    inside = pb.TxnRequest(success=[pb.RequestOp(request_put=both)])
    texts = []
    for kind, request in (("put", both), ("txn", inside)):
        actual, reference = (normalized_response(stubs, kind, request) for stubs in pair)
        assert actual == reference
        texts.append(actual[1])
    assert texts == ["etcdserver: requested lease not found", "etcdserver: key not found"]
