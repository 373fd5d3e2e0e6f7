"""Membership changes on the leader: check them by etcd's rules, then propose them.

Nothing is awaited between the checks and the proposal, and only one change can be in progress at a time. So the checked
conditions still hold when the change is applied.
"""

import time
from itertools import count

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore import limits
from knarr.raftstore.command import Kind
from knarr.raftstore.config import check_url
from knarr.raftstore.errors import (
    BadMemberURLs,
    LearnerNotReady,
    NotALearner,
    PeerURLExists,
    TooFewStarted,
    TooManyLearners,
    Unhealthy,
)
from knarr.raftstore.identity import CLUSTER
from knarr.raftstore.member import Member
from knarr.raftstore.membership import member_id
from knarr.raftstore.raft.confchange import Change, ChangeType, ConfChange
from knarr.raftstore.raft.types import MemberId

_CAUGHT_UP = 0.9
"""The fraction of the leader's log that a learner needs before it can be promoted, as in etcd."""


async def add(member: Member, request: pb.MemberAddRequest) -> pb.MemberAddResponse:
    """Add a voter or learner to the cluster. The new member can be started once this returns."""
    urls = sorted(request.peerURLs)
    _check_urls(member, urls)
    if request.isLearner:
        if len(member.node.conf_state.learners) >= limits.LEARNERS_MAX:
            raise TooManyLearners("promote or remove the existing learner first")
    elif member.config.strict_reconfig_check:
        _check_started(member, _started_voters(member), len(_voters(member)) + 1)
        _check_connected(member)
    new = pb.Member(ID=_new_id(member, urls), peerURLs=urls)
    kind = ChangeType.ADD_LEARNER if request.isLearner else ChangeType.ADD_VOTER
    members = await member.propose_change(ConfChange((Change(kind, new.ID),)), [new])
    new.isLearner = request.isLearner
    return pb.MemberAddResponse(member=new, members=members)


async def remove(member: Member, request: pb.MemberRemoveRequest) -> pb.MemberRemoveResponse:
    """Remove a member from the cluster. The removed member stops when it learns of its removal."""
    member.state_machine.membership.get(request.ID)
    if member.config.strict_reconfig_check and request.ID in _voters(member):
        started = _started_voters(member) - {request.ID}
        _check_started(member, started, len(_voters(member)) - 1)
        _check_quorum_without(member, request.ID)
    members = await member.propose_change(ConfChange((Change(ChangeType.REMOVE, request.ID),)))
    return pb.MemberRemoveResponse(members=members)


async def promote(member: Member, request: pb.MemberPromoteRequest) -> pb.MemberPromoteResponse:
    """Promote a learner to a voter. Raises LearnerNotReady unless the learner has nearly all of the log."""
    member.state_machine.membership.get(request.ID)
    if request.ID not in member.node.conf_state.learners:
        raise NotALearner(f"{request.ID:x} is already a voting member")
    progress = member.node.progress.get(request.ID)
    if progress is None or progress.match < _CAUGHT_UP * member.node.log.last_index:
        raise LearnerNotReady(f"{request.ID:x} is too far behind the leader")
    if member.config.strict_reconfig_check:
        _check_started(member, _started_voters(member) | {request.ID}, len(_voters(member)) + 1)
    members = await member.propose_change(ConfChange((Change(ChangeType.ADD_VOTER, request.ID),)))
    return pb.MemberPromoteResponse(members=members)


async def update(member: Member, request: pb.MemberUpdateRequest) -> pb.MemberUpdateResponse:
    """Change the peer URLs of a member."""
    member.state_machine.membership.get(request.ID)
    _check_urls(member, list(request.peerURLs), exclude=request.ID)
    response: pb.MemberUpdateResponse = await member.propose(Kind.MEMBER_UPDATE, request, CLUSTER)
    return response


def _new_id(member: Member, urls: list[str]) -> MemberId:
    """Derive a new member ID from the peer URLs and the current time in seconds, as etcd does.

    If a member that was added or removed in the same second already has that ID, a later time is used.
    """
    ids = (member_id(urls, member.config.initial_cluster_token, second) for second in count(int(time.time())))
    membership = member.state_machine.membership
    return next(id for id in ids if id not in membership.members and id not in membership.removed)


def _check_urls(member: Member, urls: list[str], exclude: MemberId = 0) -> None:
    if not urls:
        raise BadMemberURLs("a member needs a peer URL")
    for url in urls:
        try:
            check_url(url, "peerURLs")
        except ValueError as err:
            raise BadMemberURLs(str(err)) from err
    taken = {
        url
        for other in member.state_machine.membership.members.values()
        if exclude != other.ID
        for url in other.peerURLs
    }
    if taken & set(urls):
        raise PeerURLExists("another member has that peer URL")


def _voters(member: Member) -> frozenset[MemberId]:
    return member.node.conf_state.voters


def _started_voters(member: Member) -> set[MemberId]:
    known = member.state_machine.membership.members
    return {id for id in _voters(member) if id in known and known[id].name}


def _check_started(member: Member, started: set[MemberId], voters_after: int) -> None:
    """Raise TooFewStarted unless ``started`` members form a quorum after the change (etcd's IsReadyTo...)."""
    if voters_after == 2 and len(_voters(member)) == 1 and len(started) == 1:
        return  # allow growing from one member to two
    if len(started) < voters_after // 2 + 1:
        raise TooFewStarted(f"{len(started)} of {voters_after} voting members have started")


def _check_connected(member: Member) -> None:
    others = _voters(member) - {member.id}
    if not all(member.peers.connected(id) for id in others):
        raise Unhealthy("not all members are connected")


def _check_quorum_without(member: Member, id: MemberId) -> None:
    """Raise Unhealthy if removing this member would leave too few connected members for a quorum."""
    working = {other for other in _voters(member) if other == member.id or member.peers.connected(other)}
    if id in working and len(working) - 1 < 1 + (len(_voters(member)) - 1) // 2:
        raise Unhealthy("too few members would be connected after the removal")
