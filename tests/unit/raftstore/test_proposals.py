"""A member's writes: they are proposed in batches, retried, and always get a response."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore import command, limits
from knarr.raftstore.command import Kind
from knarr.raftstore.config import Config
from knarr.raftstore.errors import LeaderChanged, RequestTimeout, Stopped, TooLarge
from knarr.raftstore.identity import ANONYMOUS
from knarr.raftstore.proposals import Proposals
from knarr.raftstore.raft.errors import ProposalDropped
from knarr.raftstore.raft.message import MsgProp
from knarr.raftstore.raft.types import EntryKind


class Core:
    """A fake core that records proposals, and accepts batches of at most ``most``."""

    def __init__(self) -> None:
        self.leader = 1
        self.transferee = 0
        self.term = 1
        self.most = 100
        self.batches: list[list[bytes]] = []

    def propose(self, commands: Iterable[bytes]) -> int:
        batch = list(commands)
        if len(batch) > self.most:
            raise ProposalDropped("no room")
        self.batches.append(batch)
        return 0


@pytest.fixture
def core() -> Core:
    return Core()


@pytest.fixture
def proposals(core: Core, tmp_path: Path) -> Proposals:
    return Proposals(core, Config(data_dir=tmp_path))  # type: ignore[arg-type]


def enter(proposals: Proposals, value: bytes = b"") -> list[Any]:
    outcome: list[Any] = []
    request = pb.PutRequest(key=b"k", value=value)
    proposals.enter(Kind.PUT, request, request.SerializeToString(), ANONYMOUS, outcome.append)
    return outcome


def test_gathered_requests_are_proposed_together_and_once(core: Core, proposals: Proposals) -> None:
    for _ in range(3):
        enter(proposals)
    proposals.offer()
    proposals.offer()
    assert [len(batch) for batch in core.batches] == [3]


def test_a_proposal_waits_for_a_leader(core: Core, proposals: Proposals) -> None:
    core.leader = 0
    outcome = enter(proposals)
    proposals.offer()
    proposals.on_term_started(2)
    core.leader = 1
    core.term = 2
    proposals.offer()
    proposals.on_term_started(2)
    assert len(core.batches) == 1 and not outcome
    proposals.on_term_started(3)
    assert isinstance(outcome[0], LeaderChanged)


def test_some_proposals_are_accepted_when_the_whole_batch_does_not_fit(core: Core, proposals: Proposals) -> None:
    core.most = 1
    outcomes = [enter(proposals), enter(proposals)]
    proposals.offer()
    assert [len(batch) for batch in core.batches] == [1, 1]
    core.most = 0
    outcomes.append(enter(proposals))
    proposals.offer()
    assert [len(outcome) for outcome in outcomes] == [0, 0, 1] and len(proposals) == 2


def test_large_writes_are_not_forwarded_in_one_message(core: Core, proposals: Proposals) -> None:
    for _ in range(2):
        enter(proposals, bytes(limits.PROPOSED_BYTES_MAX))
    proposals.offer()
    assert [len(batch) for batch in core.batches] == [1, 1]
    with pytest.raises(TooLarge):
        enter(proposals, bytes(limits.REQUEST_BYTES_MAX))


def test_an_unsent_proposal_is_retried_but_not_immediately(core: Core, proposals: Proposals) -> None:
    enter(proposals)
    proposals.offer()
    data = core.batches[0][0]
    for again in (proposals.tick, proposals.note_leader):
        count = len(core.batches)
        proposals.requeue(MsgProp(1, 2, 0, [(data, EntryKind.COMMAND)]))
        proposals.offer()  # otherwise the driver, which offers before it checks for work, would never be idle
        assert len(core.batches) == count
        again()
        proposals.offer()
        assert core.batches[count:] == [[data]]
    assert proposals.take(command.id_of(data)) is not None
    proposals.requeue(MsgProp(1, 2, 0, [(data, EntryKind.COMMAND)]))
    proposals.tick()
    proposals.offer()
    assert len(core.batches) == 3


def test_every_request_eventually_gets_a_response(core: Core, proposals: Proposals, tmp_path: Path) -> None:
    ticks = Config(data_dir=tmp_path).request_timeout_ticks
    first = enter(proposals)
    proposals.tick()
    second = enter(proposals)
    for _ in range(ticks - 1):
        proposals.tick()
    assert isinstance(first[0], RequestTimeout) and not second
    proposals.stop()
    assert isinstance(second[0], Stopped)
    with pytest.raises(Stopped):
        enter(proposals)
