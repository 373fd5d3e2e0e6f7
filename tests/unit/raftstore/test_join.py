"""How a member finds its identity when its data directory has none."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from knarr.protos.etcd.rpc_pb2 import Member
from knarr.protos.knarr import raft_pb2 as pb
from knarr.protos.knarr import raft_pb2_grpc as rpc
from knarr.raftstore.config import Config
from knarr.raftstore.errors import JoinRefused
from knarr.raftstore.join import find_identity
from knarr.raftstore.wal.wal import Identity

URL = "http://127.0.0.1:1"
"""The URL of the member that joins."""


class Other(rpc.RaftServicer):
    """A member of the cluster that serves the member list."""

    def __init__(self) -> None:
        self.cluster_id = 7
        self.members: list[Member] = []
        self.url = ""
        self.answered = asyncio.Event()
        self.waits_for: Other | None = None

    async def Members(self, request: pb.MembersRequest, context: Any) -> pb.MembersResponse:
        context.add_done_callback(lambda _: self.answered.set())
        if self.waits_for is not None:
            await self.waits_for.answered.wait()
        members = [member.SerializeToString() for member in self.members]
        return pb.MembersResponse(cluster_id=self.cluster_id, members=members)


@pytest.fixture
async def other(serve_raft: Callable[[Any], Awaitable[str]]) -> Other:
    servicer = Other()
    servicer.url = await serve_raft(servicer)
    return servicer


@pytest.fixture
def joining(other: Other, tmp_path: Path) -> Config:
    return Config(
        tmp_path,
        name="late",
        initial_cluster=f"late={URL},other={other.url}",
        initial_cluster_state="existing",
        initial_advertise_peer_urls=(URL,),
    )


async def test_a_member_that_was_added_finds_itself(other: Other, joining: Config, tmp_path: Path) -> None:
    other.members = [Member(ID=5, peerURLs=[URL])]
    assert await find_identity(joining, tmp_path) == Identity(7, 5)


async def test_a_peer_with_a_stale_member_list_does_not_block_a_new_member(
    other: Other, joining: Config, tmp_path: Path, serve_raft: Callable[[Any], Awaitable[str]]
) -> None:
    behind = Other()
    behind.members = [Member(ID=4, peerURLs=[other.url])]
    other.members = [*behind.members, Member(ID=5, peerURLs=[URL])]
    other.waits_for = behind
    joining = replace(joining, initial_cluster=f"{joining.initial_cluster},behind={await serve_raft(behind)}")
    assert await find_identity(joining, tmp_path) == Identity(7, 5)


async def test_a_first_member_that_lost_its_directory_is_refused_by_a_member_that_knows_it(
    other: Other, joining: Config, tmp_path: Path, serve_raft: Callable[[Any], Awaitable[str]]
) -> None:
    behind = Other()
    urls = f"{joining.initial_cluster},behind={await serve_raft(behind)}"
    config = replace(joining, initial_cluster=urls, initial_cluster_state="new")
    behind.cluster_id = other.cluster_id = config.cluster_id()
    behind.members = config.first_members()
    other.members = [Member(ID=config.member_id("late"), clientURLs=["http://127.0.0.1:2"])]
    other.waits_for = behind
    with pytest.raises(JoinRefused, match="already been bootstrapped"):
        await find_identity(config, tmp_path)


async def test_a_member_interrupted_during_its_first_start_finds_itself(
    other: Other, joining: Config, tmp_path: Path
) -> None:
    other.members = [Member(ID=5, peerURLs=[URL])]
    (tmp_path / "0000000000000001-0000000000000001.tmp").touch()
    assert await find_identity(joining, tmp_path) == Identity(7, 5)


async def test_a_member_that_lost_its_directory_cannot_rejoin_with_the_same_id(
    other: Other, joining: Config, tmp_path: Path
) -> None:
    """It may have acknowledged entries that only a stopped member still has."""
    other.members = [Member(ID=5, name="late", peerURLs=[URL], clientURLs=["http://127.0.0.1:2"])]
    with pytest.raises(JoinRefused, match="member 5 has already been bootstrapped"):
        await find_identity(joining, tmp_path)
