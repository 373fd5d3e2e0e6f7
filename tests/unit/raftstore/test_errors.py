"""The errors of the Raft algorithm reach clients with a specific gRPC status."""

from grpc import StatusCode

from knarr.raftstore.raft.errors import ConfChangeRefused, ProposalDropped
from knarr.raftstore.server.errors import to_wire


def test_a_dropped_proposal_is_reported_as_too_many_requests() -> None:
    assert to_wire(ProposalDropped("no room")) == (StatusCode.RESOURCE_EXHAUSTED, "etcdserver: too many requests")


def test_a_refused_membership_change_keeps_its_reason() -> None:
    assert to_wire(ConfChangeRefused("in progress")) == (StatusCode.FAILED_PRECONDITION, "in progress")
