"""``--unsafe-no-fsync``: a member does not wait for the disk, and still finds its data after a restart."""

import os
from pathlib import Path
from typing import Any

import pytest

from knarr.linux import compat
from knarr.protos.etcd.rpc_pb2 import TxnRequest
from knarr.raftstore.__main__ import config_from, parser
from knarr.raftstore.command import Kind
from knarr.raftstore.member import open_member


@pytest.mark.parametrize("is_synced", [True, False])
async def test_the_log_and_the_database_are_synced_unless_the_flag_is_set(
    is_synced: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    syncs: list[str] = []

    def count(module: Any, name: str) -> None:
        function = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *args: syncs.append(name) or function(*args))

    count(os, "fdatasync")
    count(compat, "pwrite_durably")
    config = config_from(parser().parse_args([f"--data-dir={tmp_path}", f"--unsafe-no-fsync={not is_synced}"]))
    async with open_member(config) as member:
        await member.ready()
        await member.propose(Kind.TXN, TxnRequest(success=[{"request_put": {"key": b"a", "value": b"1"}}]))
        revision = member.store.revision
        assert member.backend._env.flags()["sync"] is is_synced
    assert bool(syncs) is is_synced
    async with open_member(config) as member:
        await member.ready()
        await member.linearize()
        assert member.store.revision == revision > 1
