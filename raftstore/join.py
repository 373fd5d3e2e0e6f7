"""Find the identity of a member whose data directory is empty: an initial member, or one that joins a cluster.

A joining member requests the member list from the others, at the peer URLs in ``--initial-cluster``. It finds its own
entry by its peer URLs.
"""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import grpc

from knarr.concurrency.tasks import TaskSet
from knarr.protos.etcd.rpc_pb2 import Member
from knarr.protos.knarr import raft_pb2 as pb
from knarr.protos.knarr import raft_pb2_grpc as rpc
from knarr.raftstore.config import Config, has_log
from knarr.raftstore.errors import JoinRefused
from knarr.raftstore.peers import open_peer
from knarr.raftstore.raft.types import MemberId
from knarr.raftstore.wal.wal import Identity

_TIMEOUT_S = 5.0
_BOOTSTRAP_PROBE_TIMEOUT_S = 1.0
"""How long an initial member waits on its first start for responses from members that may already be running."""


class ClusterInfo(NamedTuple):
    """A member's view of its cluster."""

    cluster_id: int
    members: Sequence[Member]

    def id_at(self, urls: Sequence[str]) -> MemberId | None:
        """The id of the member with these peer URLs, or None."""
        return next((member.ID for member in self.members if sorted(member.peerURLs) == sorted(urls)), None)


async def find_identity(config: Config, log_directory: Path) -> Identity:
    """Determine the cluster and member IDs for a member's first start. Raises JoinRefused.

    If the member already has a log, both IDs are returned as 0, because the real ones are stored in the log.
    """
    if has_log(log_directory):
        return Identity(0, 0)
    own = Identity(config.cluster_id(), config.member_id(config.name))
    if config.initial_cluster_state == "existing":
        return _find_self(config, await find_members(config))
    if len(config.members()) > 1:
        known = await _query_peers(config, _BOOTSTRAP_PROBE_TIMEOUT_S, lambda known: _has_run(own, known))
        if known is not None:
            _check_not_bootstrapped(config, own, known)
    return own


def _find_self(config: Config, known: ClusterInfo) -> Identity:
    id = known.id_at(config.initial_advertise_peer_urls)
    if id is None:
        urls = ",".join(sorted(config.initial_advertise_peer_urls))
        raise JoinRefused(f"the cluster has no member with the peer URLs {urls}: add it first (etcdctl member add)")
    own = Identity(known.cluster_id, id)
    _check_not_bootstrapped(config, own, known)
    return own


def _check_not_bootstrapped(config: Config, own: Identity, known: ClusterInfo) -> None:
    """Refuse to start a member that ran before and lost its directory.

    It may have voted, so it must not start again under the same id.
    """
    if _has_run(own, known):
        raise JoinRefused(
            f"member {own.member_id:x} has already been bootstrapped, but --data-dir {config.data_dir} is empty: "
            f"remove it from the cluster, add it again, and start it with --initial-cluster-state existing"
        )


def _has_run(own: Identity, known: ClusterInfo) -> bool:
    """Return whether the member has run before, as shown by the client URLs that it publishes when it joins."""
    has_published = any(own.member_id == member.ID and member.clientURLs for member in known.members)
    return has_published and known.cluster_id == own.cluster_id


async def find_members(config: Config) -> ClusterInfo:
    """Ask the other members for the cluster's member list. Raises JoinRefused if none can be reached."""
    urls = config.initial_advertise_peer_urls
    known = await _query_peers(config, _TIMEOUT_S, lambda known: known.id_at(urls) is not None)
    if known is None:
        raise JoinRefused(
            "cannot get the member list from any other member of --initial-cluster: start this one once they run"
        )
    return known


async def _query_peers(config: Config, timeout_s: float, accept: Callable[[ClusterInfo], bool]) -> ClusterInfo | None:
    """Ask all peers for their member lists, and return the first list that satisfies ``accept``.

    Lagging peers may have outdated lists. If no list is accepted, return the last one, or None if no peer responded.
    """
    urls = [url for name, urls in config.members().items() if name != config.name for url in urls]
    known = None
    async with TaskSet() as queries:
        tasks = [queries.submit(_query_peer(config, url, timeout_s)) for url in urls]
        for pending in asyncio.as_completed(tasks):
            known = await pending or known
            if known is not None and accept(known):
                break
        return known


async def _query_peer(config: Config, url: str, timeout_s: float) -> ClusterInfo | None:
    try:
        async with open_peer(config, url) as channel:
            response = await rpc.RaftStub(channel).Members(pb.MembersRequest(), timeout=timeout_s)
    except grpc.aio.AioRpcError:
        return None
    members = [Member.FromString(data) for data in response.members]
    return ClusterInfo(response.cluster_id, members) if members else None
