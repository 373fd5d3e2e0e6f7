"""Automatic compaction: the leader compacts the history according to its ``--auto-compaction`` flags."""

import asyncio
import logging

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import Compacted, EtcdError
from knarr.raftstore.identity import CLUSTER
from knarr.raftstore.member import Member

log = logging.getLogger(__name__)


async def compact_repeatedly(member: Member) -> None:
    """Compact the history periodically until canceled. If automatic compaction is disabled, just wait."""
    policy = member.config.compaction()
    if policy is None:
        await asyncio.Event().wait()
        return
    while True:
        await asyncio.sleep(policy.interval_s)
        revision = policy.due(asyncio.get_running_loop().time(), member.store.revision)
        if revision and member.leads:
            await _compact(member, revision)


async def _compact(member: Member, revision: int) -> None:
    try:
        await member.propose(Kind.COMPACT, pb.CompactionRequest(revision=revision), CLUSTER)
        log.info("compacted", extra={"revision": revision})
    except Compacted:
        pass  # a client has compacted this revision already
    except EtcdError as err:
        log.warning("cannot compact", extra={"revision": revision, "cause": str(err)})
