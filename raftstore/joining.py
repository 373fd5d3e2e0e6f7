"""Find the identity of a member whose data directory is empty: an initial member, or one that joins a cluster.

A joining member asks the others, at the peer URLs in ``--initial-cluster``, for the list of members. It finds its own
entry by its peer URLs.
"""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import grpc

from protos.etcd.rpc_pb2 import Member
from protos.knarr import raft_pb2 as pb
from protos.knarr import raft_pb2_grpc as rpc
from raftstore.config import Config, has_log
from raftstore.errors import JoinRefused
from raftstore.peers import open_peer
from raftstore.raft.types import MemberId
from raftstore.wal.wal import Identity

_TIMEOUT_S = 5.0
_GLANCE_S = 1.0
"""How long an initial member waits on its first start for answers of members that may be running already."""


class Known(NamedTuple):
    """A member's answer about its cluster."""

    cluster_id: int
    members: Sequence[Member]

    def id_at(self, urls: Sequence[str]) -> MemberId | None:
        """The id of the member with these peer URLs, or None."""
        return next((member.ID for member in self.members if sorted(member.peerURLs) == sorted(urls)), None)


async def find_origin(config: Config, log_directory: Path) -> Identity:
    """The identity of a member without a log.

    With a log it is all zeros: the log has the identity. Raises JoinRefused.
    """
    if has_log(log_directory):
        return Identity(0, 0)
    own = Identity(config.cluster_id(), config.member_id(config.name))
    if config.initial_cluster_state == "existing":
        return _find_self(config, await find_members(config))
    if len(config.members()) > 1:
        known = await _ask_others(config, _GLANCE_S, lambda known: _has_run(own, known))
        if known is not None:
            _check_unknown(config, own, known)
    return own


def _find_self(config: Config, known: Known) -> Identity:
    id = known.id_at(config.initial_advertise_peer_urls)
    if id is None:
        urls = ",".join(sorted(config.initial_advertise_peer_urls))
        raise JoinRefused(f"the cluster has no member with the peer URLs {urls}: add it first (etcdctl member add)")
    own = Identity(known.cluster_id, id)
    _check_unknown(config, own, known)
    return own


def _check_unknown(config: Config, own: Identity, known: Known) -> None:
    """Refuse to start a member that ran before and lost its directory.

    It may have voted, so it must not start again under the same id.
    """
    if _has_run(own, known):
        raise JoinRefused(
            f"member {own.member_id:x} has already been bootstrapped, but --data-dir {config.data_dir} is empty: "
            f"remove it from the cluster, add it anew, and start it with --initial-cluster-state existing"
        )


def _has_run(own: Identity, known: Known) -> bool:
    """Whether the member has run before. A member publishes its client URLs as soon as it has joined."""
    has_published = any(own.member_id == member.ID and member.clientURLs for member in known.members)
    return has_published and known.cluster_id == own.cluster_id


async def find_members(config: Config) -> Known:
    """The members of the cluster that this one joins. Raises JoinRefused if none can be reached."""
    urls = config.initial_advertise_peer_urls
    known = await _ask_others(config, _TIMEOUT_S, lambda known: known.id_at(urls) is not None)
    if known is None:
        raise JoinRefused(
            "no other member of --initial-cluster can be asked who belongs to the cluster: start this one once they run"
        )
    return known


async def _ask_others(config: Config, timeout_s: float, tells: Callable[[Known], bool]) -> Known | None:
    """The first answer for which ``tells`` holds, or else any answer: members that lag may not know of this one yet."""
    urls = [url for name, urls in config.members().items() if name != config.name for url in urls]
    asking = [asyncio.create_task(_ask(config, url, timeout_s)) for url in urls]
    known = None
    try:
        for answer in asyncio.as_completed(asking):
            known = await answer or known
            if known is not None and tells(known):
                break
        return known
    finally:
        for task in asking:
            task.cancel()


async def _ask(config: Config, url: str, timeout_s: float) -> Known | None:
    try:
        async with open_peer(config, url) as channel:
            answer = await rpc.RaftStub(channel).Members(pb.MembersRequest(), timeout=timeout_s)
    except grpc.aio.AioRpcError:
        return None
    members = [Member.FromString(data) for data in answer.members]
    return Known(answer.cluster_id, members) if members else None
