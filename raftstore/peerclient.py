"""A client that lists, adds and removes store members through their peer URLs.

Programs that add and remove nodes use it, so that they need neither access to the data nor a remote client port.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import permutations
from typing import Self

import grpc
from google.protobuf.message import Message

from knarr.concurrency.tasks import TaskSet, gather
from knarr.protos.etcd import rpc_pb2 as etcd
from knarr.protos.knarr import raft_pb2 as pb
from knarr.protos.knarr import raft_pb2_grpc as rpc
from knarr.raftstore.config import PEER_URLS
from knarr.raftstore.errors import (
    EtcdError,
    LeaderChanged,
    LearnerNotReady,
    MemberNotFound,
    NoLeader,
    NotLeader,
    Unavailable,
)
from knarr.raftstore.server.errors import from_wire
from knarr.rpc.serving import TLS, open_channel

STATUS_TIMEOUT_S = 3.0
"""The timeout of a status request to a member."""
STRAGGLER_WAIT_S = 0.5
"""How long to wait for the other members after the first has responded."""
CHANGE_S = 10.0
"""The timeout for a membership change request to the leader."""
ELECTION_S = 5.0
"""How long to wait for a leader."""
RETRY_S = 0.2


@dataclass(frozen=True)
class Report:
    """The status of one store member. ``url`` is the URL that responded, or "" if the member did not respond."""

    member: etcd.Member
    url: str = ""
    leader: int = 0
    """The ID of the member's current leader, or 0 if it knows of none."""
    term: int = 0
    applied_index: int = 0

    @property
    def leads(self) -> bool:
        """Whether the member leads the cluster, as far as it knows."""
        return bool(self.url) and self.leader == self.member.ID


def leader_of(reports: Iterable[Report]) -> Report | None:
    """Return the leader with the highest term, or None. A partitioned member may still claim to lead an older term."""
    return max((report for report in reports if report.leads), key=lambda report: report.term, default=None)


class Members:
    """A membership client for the store cluster that can be reached at ``urls``. Use it with ``async with``."""

    def __init__(self, urls: Sequence[str], tls: TLS | None) -> None:
        self._tls = tls
        self._stubs = dict[str, rpc.RaftStub]()
        self._channels: list[grpc.aio.Channel] = []
        self._urls = urls
        self._cluster_id = 0

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for channel in self._channels:
            await channel.close()

    def _stub(self, url: str) -> rpc.RaftStub:
        if url not in self._stubs:
            tls = self._tls if url.startswith("https:") else None
            channel = open_channel(url, tls, backoff=False)  # or a member that has just started would count as down
            self._channels.append(channel)
            self._stubs[url] = rpc.RaftStub(channel)
        return self._stubs[url]

    async def list(self) -> Sequence[etcd.Member]:
        """List the members, as seen by the one with the highest applied index. Raises Unavailable if none responds.

        The first URL that responds determines the cluster: an address may now belong to a member of another cluster.
        """
        async with TaskSet() as queries:
            tasks = [queries.submit(self._query_members(url)) for url in self._urls]
            await tasks[0]
            for pending in asyncio.as_completed(tasks):
                if await pending:
                    break
            await asyncio.wait(tasks, timeout=STRAGGLER_WAIT_S)  # only briefly, since lost hosts never respond
            known = [view for task in tasks if task.done() and (view := task.result())]
        if not known:
            raise Unavailable(f"no member of the store is responding at {', '.join(self._urls)}")
        self._cluster_id = known[0][0].cluster_id
        newest, _ = max(
            (entry for entry in known if entry[0].cluster_id == self._cluster_id), key=lambda entry: entry[1]
        )
        return [etcd.Member.FromString(data) for data in newest.members]

    async def _query_members(self, url: str) -> tuple[pb.MembersResponse, int] | None:
        """Return one member's member list and applied index."""
        try:
            stub = self._stub(url)
            sender = pb.Identity(
                cluster_id=(await stub.Members(pb.MembersRequest(), timeout=STATUS_TIMEOUT_S)).cluster_id
            )
            probe = await stub.Probe(pb.ProbeRequest(sender=sender), timeout=STATUS_TIMEOUT_S)
            return await stub.Members(
                pb.MembersRequest(), timeout=STATUS_TIMEOUT_S
            ), probe.applied_index  # not older than that
        except grpc.aio.AioRpcError:
            return None

    @property
    def _sender(self) -> pb.Identity:
        return pb.Identity(cluster_id=self._cluster_id)

    async def reports(self) -> Sequence[Report]:
        """Return the status of each member, sorted by name. Raises Unavailable if none responds."""
        members = sorted(await self.list(), key=lambda member: (member.name, member.ID))
        return await gather([self._report(member) for member in members])

    async def keeps_leader(self) -> bool:
        """Return whether the cluster has a leader that is not about to step down.

        A leader that has lost its quorum takes up to two election timeouts to step down. So if no majority responds,
        this method waits to see whether that happens.
        """
        deadline = asyncio.get_running_loop().time() + ELECTION_S
        while True:
            is_last_check = asyncio.get_running_loop().time() >= deadline
            try:
                reports = await self.reports()
            except EtcdError:
                return False
            if leader_of(reports) is None:
                return False
            voters = [report for report in reports if not report.member.isLearner]
            responding = [report for report in voters if report.url]
            if 2 * len(responding) > len(voters) or is_last_check:
                return True
            await asyncio.sleep(RETRY_S)

    async def _report(self, member: etcd.Member) -> Report:
        urls = dict.fromkeys([*member.peerURLs, *self._urls])  # a member may have moved and not reported it yet
        async with TaskSet() as queries:
            tasks = [queries.submit(self._report_at(member, url)) for url in urls]
            for pending in asyncio.as_completed(tasks):
                if report := await pending:
                    return report
            return Report(member)

    async def _report_at(self, member: etcd.Member, url: str) -> Report | None:
        try:
            response = await self._stub(url).Probe(
                pb.ProbeRequest(sender=self._sender, to=member.ID), timeout=STATUS_TIMEOUT_S
            )
        except grpc.aio.AioRpcError:
            return None
        return Report(member, url, response.leader, response.term, response.applied_index)

    async def introduce(self, reports: Sequence[Report]) -> None:
        """Tell each member the new URLs of the members whose addresses have changed.

        Otherwise, two members that have both moved could not find each other.
        """
        for moved, other in permutations([report for report in reports if report.url], 2):
            if moved.url not in moved.member.peerURLs:
                sender = pb.Identity(cluster_id=self._cluster_id, member_id=moved.member.ID)
                request = pb.ProbeRequest(sender=sender, to=other.member.ID)
                with suppress(grpc.aio.AioRpcError):
                    await self._stub(other.url).Probe(
                        request, timeout=STATUS_TIMEOUT_S, metadata=[(PEER_URLS, moved.url)]
                    )

    async def add_learner(self, url: str) -> etcd.MemberAddResponse:
        """Add a learner that will listen at ``url``. Raises EtcdError."""
        request = etcd.MemberAddRequest(peerURLs=[url], isLearner=True)
        return await self._change("MemberAdd", request, etcd.MemberAddResponse)

    async def promote(self, id: int, timeout_s: float) -> None:
        """Promote a learner once it has caught up. Raises LearnerNotReady after the timeout, or another EtcdError."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        while True:
            try:
                await self._change("MemberPromote", etcd.MemberPromoteRequest(ID=id), etcd.MemberPromoteResponse)
                return
            except LearnerNotReady:
                if asyncio.get_running_loop().time() >= deadline:
                    raise
            await asyncio.sleep(RETRY_S)

    async def remove(self, id: int) -> None:
        """Remove a member, unless it is already gone. Raises EtcdError if too few other members are reachable."""
        try:
            await self._change("MemberRemove", etcd.MemberRemoveRequest(ID=id), etcd.MemberRemoveResponse)
        except MemberNotFound:
            return

    async def move(self, id: int, url: str) -> None:
        """Update a member's peer URL. Raises EtcdError."""
        await self._change("MemberUpdate", etcd.MemberUpdateRequest(ID=id, peerURLs=[url]), etcd.MemberUpdateResponse)

    async def _change[R: Message](self, method: str, request: Message, response: type[R]) -> R:
        """Send a membership change to the leader, waiting for an election if necessary. Raises EtcdError."""
        deadline = asyncio.get_running_loop().time() + ELECTION_S
        while True:
            leader = leader_of(await self.reports())
            message = pb.ForwardRequest(sender=self._sender, method=method, request=request.SerializeToString())
            try:
                if leader:
                    forwarded = await self._stub(leader.url).Forward(message, timeout=CHANGE_S)
                    return response.FromString(forwarded.response)
            except grpc.aio.AioRpcError as err:
                cause = from_wire(err.code(), err.details() or "")
                if not isinstance(cause, NotLeader | LeaderChanged):
                    raise cause from err
            if asyncio.get_running_loop().time() >= deadline:
                raise NoLeader("the store has no leader: too few of its members are responding")
            await asyncio.sleep(RETRY_S)
