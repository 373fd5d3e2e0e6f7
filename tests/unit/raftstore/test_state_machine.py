"""The state machine: the same log gives the same state, from the beginning or from a checkpoint."""

import random
from functools import reduce
from pathlib import Path
from typing import Any

import pytest

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd.kv_pb2 import KeyValue
from knarr.raftstore import command, errors
from knarr.raftstore.auth.tokens import SimpleTokens
from knarr.raftstore.client import compare_version, op_delete, op_put, op_range
from knarr.raftstore.command import Kind
from knarr.raftstore.identity import ANONYMOUS
from knarr.raftstore.mvcc import digest
from knarr.raftstore.mvcc import store as mvcc
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.mvcc.revision import Rev
from knarr.raftstore.state_machine import StateMachine


def random_commands(seed: int, count: int) -> list[bytes]:
    rng = random.Random(seed)
    keys = [b"a", b"b", b"c", b"d"]
    commands: list[bytes] = []
    for number in range(count):
        key = rng.choice(keys)
        kind, request = rng.choice(
            [
                (Kind.PUT, pb.PutRequest(key=key, value=b"%d" % number, lease=rng.choice([0, 1, 2]))),
                (Kind.DELETE_RANGE, pb.DeleteRangeRequest(key=key, range_end=rng.choice([b"", b"c"]))),
                (
                    Kind.TXN,
                    pb.TxnRequest(
                        compare=[compare_version(key, ">", 1)],
                        success=[op_delete(key)],
                        failure=[op_put(key, b"x"), op_range(b"a", b"z")],
                    ),
                ),
                (Kind.COMPACT, pb.CompactionRequest(revision=number // 4)),
                (Kind.LEASE_GRANT, pb.LeaseGrantRequest(ID=rng.choice([1, 2]), TTL=10)),
                (Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=rng.choice([1, 2]))),
                (Kind.ALARM, pb.AlarmRequest(action=rng.choice([1, 2]), memberID=5, alarm=pb.CORRUPT)),
            ]
        )
        commands.append(command.encode(kind, number, request.SerializeToString()))
    return commands


def apply(state_machine: StateMachine, log: list[bytes]) -> list[Any]:
    """Apply the entries that the state machine has not applied yet."""
    outcomes = []
    for index, data in enumerate(log, 1):
        if index > state_machine.applied_index:
            kind, _, request, _ = command.decode(data)
            outcomes.append(state_machine.apply(index, 1, kind, request)[0])
    return outcomes


def state(state_machine: StateMachine) -> Any:
    store = state_machine.store
    store.finish_compaction()
    leases = {id: (lease.ttl_s, sorted(lease.keys)) for id, lease in state_machine.lessor.leases.items()}
    records = store.backend.history(Rev(0))
    history = [(rev, record) for rev, record in records if store.index.has(KeyValue.FromString(record).key, rev)]
    assert store.digest == reduce(lambda total, item: digest.plus(total, *item), history, 0)
    return store.revision, store.compact_revision, history, leases, state_machine.alarms, state_machine.applied_index


def comparable(outcome: Any) -> Any:
    return (type(outcome), str(outcome)) if isinstance(outcome, errors.EtcdError) else outcome


@pytest.mark.parametrize("seed", range(20))
def test_replay_from_any_checkpoint_is_exact(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    log = random_commands(seed, 120)
    (tmp_path / "steady").mkdir()
    (tmp_path / "crashing").mkdir()
    steady = StateMachine(Backend(tmp_path / "steady", 64 << 20), SimpleTokens(lambda: 0.0))
    expected = [comparable(outcome) for outcome in apply(steady, log)]
    for _ in range(4):
        # Each round applies and stores some entries, applies more without storing them, and then crashes.
        state_machine = StateMachine(Backend(tmp_path / "crashing", 64 << 20), SimpleTokens(lambda: 0.0))
        done = state_machine.applied_index
        assert [comparable(o) for o in apply(state_machine, log[: done + rng.randint(0, 30)])] == expected[
            done : state_machine.applied_index
        ]
        state_machine.before_checkpoint()
        state_machine.backend.write(state_machine.backend.take_checkpoint())
        state_machine.backend.finish_checkpoint()
        apply(state_machine, log[: state_machine.applied_index + rng.randint(0, 30)])
        state_machine.backend.close()
    last = StateMachine(Backend(tmp_path / "crashing", 64 << 20), SimpleTokens(lambda: 0.0))
    apply(last, log)
    assert state(last) == state(steady)
    last.backend.close()
    steady.backend.close()


@pytest.mark.parametrize("seed", range(10))
def test_an_incremental_compaction_has_the_same_result_as_an_immediate_one(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mvcc, "COMPACTION_STEP", 2)
    machines = []
    for name in ("quick", "slow"):
        (tmp_path / name).mkdir()
        machines.append(StateMachine(Backend(tmp_path / name, 64 << 20), SimpleTokens(lambda: 0.0)))
    quick, slow = machines
    log = random_commands(seed, 120)
    for count in range(1, len(log) + 1):
        apply(quick, log[:count])
        quick.store.finish_compaction()
        apply(slow, log[:count])
        slow.store.compact_some()
    assert slow.store.hash_at(slow.store.revision) == quick.store.hash_at(quick.store.revision)
    assert state(slow) == state(quick)
    for state_machine in machines:
        state_machine.backend.close()


def test_under_a_nospace_alarm_only_requests_that_free_space_are_applied(tmp_path: Path) -> None:
    state_machine = StateMachine(Backend(tmp_path, 64 << 20), SimpleTokens(lambda: 0.0))
    requests = [
        (Kind.PUT, pb.PutRequest(key=b"a")),
        (Kind.ALARM, pb.AlarmRequest(action=1, memberID=1, alarm=pb.NOSPACE)),
        (Kind.PUT, pb.PutRequest(key=b"a")),
        (Kind.TXN, pb.TxnRequest(failure=[op_put(b"a", b"")])),
        (Kind.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=10)),
        (Kind.TXN, pb.TxnRequest(success=[op_delete(b"b")])),
        (Kind.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a")),
        (Kind.ALARM, pb.AlarmRequest(action=2, memberID=1, alarm=pb.NOSPACE)),
        (Kind.PUT, pb.PutRequest(key=b"a")),
    ]
    outcomes = [state_machine.apply(index, 1, *request)[0] for index, request in enumerate(requests, 1)]
    refused = [index for index, outcome in enumerate(outcomes) if isinstance(outcome, errors.NoSpace)]
    assert refused == [2, 3, 4]
    assert not any(isinstance(outcome, errors.EtcdError) for i, outcome in enumerate(outcomes) if i not in refused)
    state_machine.backend.close()


def test_a_command_round_trips() -> None:
    request = pb.PutRequest(key=b"a", value=b"1")
    data = command.encode(Kind.PUT, 2**64 - 1, request.SerializeToString())
    assert command.decode(data) == (Kind.PUT, 2**64 - 1, request, ANONYMOUS)
    assert command.id_of(data) == 2**64 - 1
    with pytest.raises(ValueError, match="99"):
        command.decode(b"\x63" + data[1:])


def test_alarm_requests_without_a_valid_type_or_action_are_ignored(tmp_path: Path) -> None:
    state_machine = StateMachine(Backend(tmp_path, 64 << 20), SimpleTokens(lambda: 0.0))
    none = pb.AlarmRequest(action=1, memberID=1)
    space = pb.AlarmRequest(action=1, memberID=1, alarm=pb.NOSPACE)
    unknown = pb.AlarmRequest(action=9, memberID=1, alarm=pb.NOSPACE)  # type: ignore[arg-type]
    outcomes = [
        state_machine.apply(at, 1, Kind.ALARM, request)[0]
        for at, request in enumerate((none, space, space, unknown), 1)
    ]
    assert [len(outcome.alarms) for outcome in outcomes] == [0, 1, 1, 0]
    assert state_machine.alarms == {(1, pb.NOSPACE)}
    state_machine.backend.close()


def test_tokens_are_revoked_by_a_snapshot_that_may_skip_their_revocation(tmp_path: Path) -> None:
    tokens = SimpleTokens(lambda: 0.0)
    state_machine = StateMachine(Backend(tmp_path, 64 << 20), tokens)
    state_machine.auth.add_user("ann", b"hash", False)
    token = tokens.register("ann", "x" * 16, 7)
    state_machine.reload()
    assert tokens.authenticate_token(token, state_machine.auth.revision) is None
