"""The directories of cache mounts, beside builds that use them, and what makes a file another one for the cache."""

import asyncio
import os
import struct
from pathlib import Path

import pytest

from cri_runtime.build import cache
from cri_runtime.build.cache import CacheMounts
from cri_runtime.build.fingerprint import fingerprint_of
from cri_runtime.build.mounts import RunMount
from cri_runtime.images.layers.tree import Stack, Tree
from knarr.linux.trees import remove_tree

pytestmark = pytest.mark.root


def test_a_build_that_begins_while_mounts_are_cleared_keeps_its_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mounts, mount = CacheMounts(tmp_path / "mounts"), RunMount("cache", "/root/.cache")

    async def fill() -> None:
        async with mounts.use(mount) as place:
            (place / "old").write_text("x")

    async def build_meanwhile(doomed: Path) -> None:
        async with mounts.use(mount) as place:
            remove_tree(doomed)
            assert [*place.iterdir()] == []

    asyncio.run(fill())
    monkeypatch.setattr(cache, "remove_tree", lambda path: asyncio.run(build_meanwhile(path)))
    assert mounts.clear() > 0


def test_a_cache_for_another_owner_is_another_one() -> None:
    root, user = RunMount("cache", "/c"), RunMount("cache", "/c", uid=1000)
    assert root.cache_id != user.cache_id == RunMount("cache", "/c", uid=1000).cache_id


def test_a_program_with_a_capability_is_another_one(tmp_path: Path) -> None:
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
