"""The membership of the cluster: etcd's ids, and what survives a checkpoint."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore.errors import MemberNotFound
from knarr.raftstore.membership import Membership, cluster_id, encode_context, member_id, proposer_of
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.raft.confchange import Change, ChangeType, ConfChange
from knarr.raftstore.raft.types import ConfState


@pytest.fixture
def backend(tmp_path: Path) -> Iterator[Backend]:
    instance = Backend(tmp_path, 1 << 24)
    yield instance
    instance.close()


def test_ids_are_those_that_etcd_computes() -> None:
    """These are the IDs that etcd 3.4 and 3.5 print for a single member with default flags."""
    assert f"{member_id(['http://localhost:2380'], 'etcd-cluster'):x}" == "8e9e05c52164694d"
    assert f"{cluster_id([0x8E9E05C52164694D]):x}" == "cdf818194e3a8c32"


def test_the_id_of_an_added_member_depends_on_the_time() -> None:
    assert member_id(["http://a:1"], "t", 1) != member_id(["http://a:1"], "t", 2) != member_id(["http://a:1"], "t")


def test_changes_survive_a_checkpoint_with_the_voters(backend: Backend) -> None:
    membership = Membership(backend)
    assert membership.conf_state is None
    initial = ConfChange((Change(ChangeType.ADD_VOTER, 1),), context=encode_context(0, [pb.Member(ID=1, name="a")]))
    membership.apply_change(initial, ConfState(frozenset([1])))
    added = ConfChange((Change(ChangeType.ADD_LEARNER, 2),), context=encode_context(7, [pb.Member(ID=2)]))
    assert proposer_of(added.context) == 7
    membership.apply_change(added, ConfState(frozenset([1]), frozenset([2])))
    membership.set_attributes(pb.Member(ID=2, name="b", clientURLs=["http://b:1"]))
    backend.write(backend.take_checkpoint())
    backend.finish_checkpoint()
    again = Membership(backend)
    assert again.conf_state == ConfState(frozenset([1]), frozenset([2]))
    assert [(m.ID, m.name, m.isLearner) for m in again.list()] == [(1, "a", False), (2, "b", True)]


def test_a_removed_member_stays_removed(backend: Backend) -> None:
    membership = Membership(backend)
    membership.begin([pb.Member(ID=1), pb.Member(ID=2)])
    membership.apply_change(ConfChange((Change(ChangeType.REMOVE, 2),)), ConfState(frozenset([1])))
    assert membership.removed == {2}
    with pytest.raises(MemberNotFound):
        membership.update(pb.MemberUpdateRequest(ID=2, peerURLs=["http://b:1"]))
