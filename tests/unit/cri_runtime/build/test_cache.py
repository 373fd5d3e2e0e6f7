"""Cache mount directories under concurrent builds, and the file properties that affect the cache key."""

import asyncio
import os
import struct
from pathlib import Path

import pytest

from knarr.cri_runtime.build import cache
from knarr.cri_runtime.build.cache import CacheMounts
from knarr.cri_runtime.build.fingerprint import fingerprint_of
from knarr.cri_runtime.build.mounts import RunMount
from knarr.cri_runtime.images.layers.stack import Stack
from knarr.linux.directories import remove_tree
from knarr.trees.tree import Tree

pytestmark = pytest.mark.root(privileged=False)


def test_a_build_that_starts_while_mounts_are_cleared_keeps_its_mount(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mounts = CacheMounts(tmp_path / "mounts")
    mount = RunMount("cache", "/root/.cache")

    async def fill() -> None:
        async with mounts.use(mount) as directory:
            (directory / "old").write_text("x")

    async def build_meanwhile(doomed: Path) -> None:
        async with mounts.use(mount) as directory:
            remove_tree(doomed)
            assert [*directory.iterdir()] == []

    asyncio.run(fill())
    monkeypatch.setattr(cache, "remove_tree", lambda path: asyncio.run(build_meanwhile(path)))
    assert mounts.clear() > 0


def test_the_cache_id_depends_on_the_owner() -> None:
    root = RunMount("cache", "/c")
    user = RunMount("cache", "/c", uid=1000)
    assert root.cache_id != user.cache_id == RunMount("cache", "/c", uid=1000).cache_id


@pytest.mark.root
def test_file_capabilities_change_the_fingerprint(tmp_path: Path) -> None:
    program = tmp_path / "program"
    program.write_text("x")
    results = []
    for capability in (None, 1 << 10, 1 << 10, 1 << 13):
        if capability is not None:  # version 2, effective; see capabilities(7)
            os.setxattr(program, "security.capability", struct.pack("<5I", 0x0200_0001, capability, 0, 0, 0))
        os.utime(program, (len(results), len(results)))
        with Tree(tmp_path) as tree:
            results.append(fingerprint_of(Stack([tree]), ("program",)))
    assert results[1] == results[2] and len(set(results)) == 3
