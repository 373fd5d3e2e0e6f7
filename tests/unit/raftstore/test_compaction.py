"""A compaction of a running member."""

import asyncio
from pathlib import Path

import pytest

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore.command import Kind
from knarr.raftstore.config import Config
from knarr.raftstore.errors import Compacted
from knarr.raftstore.member import open_member


async def test_other_requests_are_served_during_a_compaction(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The compaction finishes only after the other request does: if it blocked the loop, both would deadlock."""
    started = asyncio.Event()
    responded = False
    async with open_member(Config(tmp_path)) as member:
        store = member.store
        compact_some = store.compact_some

        def patient() -> bool:
            started.set()
            return compact_some() or not responded

        for _ in range(9):
            await member.propose(Kind.PUT, pb.PutRequest(key=b"a"))
        monkeypatch.setattr(store, "compact_some", patient)
        await member.propose(Kind.COMPACT, pb.CompactionRequest(revision=store.revision))
        with pytest.raises(Compacted):
            store.check_revision(store.revision - 1)
        stored = asyncio.create_task(member.checkpoints.write())
        await started.wait()
        await member.propose(Kind.PUT, pb.PutRequest(key=b"b"))
        assert not stored.done()
        responded = True
        await stored
        assert len(store.index) == 2
