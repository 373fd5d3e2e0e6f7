"""The size limit of the build cache."""

import asyncio
import random
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from support.clocks import run_in_virtual_time

from knarr.concurrency.cancellation import when_stuck
from knarr.concurrency.tasks import race
from knarr.cri_runtime.build.cache_limit import ENTRIES_MAX, Entry, select_evictions
from knarr.cri_runtime.build.execute import Builder
from knarr.cri_runtime.build.mounts import RunMount
from knarr.cri_runtime.images.storage.store import ImageStore

DOCKERFILE = "FROM scratch\nCOPY data /"
SIZE = 100_000
"""The size of each file. Its layer takes twice as much: as a blob, and unpacked."""


def context(seed: int) -> dict[str, bytes]:
    return {"data": random.Random(seed).randbytes(SIZE)}


@pytest.mark.parametrize(
    ("sizes", "removed"),
    [([4, 3, 3], ""), ([1, 4, 3, 3], "0"), ([1, 5, 3, 3], "01"), ([4, 3, 11], "2"), ([], "")],
)
def test_the_least_recently_used_entries_are_evicted(sizes: list[int], removed: str) -> None:
    entries = [Entry(used_s, str(used_s), size) for used_s, size in enumerate(sizes)]
    assert select_evictions(entries, 10) == set(removed)


@pytest.mark.root(privileged=False)
async def test_the_cache_keeps_what_was_used_last_and_what_images_need(
    build: Any, builder: Builder, store: ImageStore
) -> None:
    async def layer_of(seed: int) -> Any:
        """Build an image and remove it, so that only the cache has its layer."""
        image = (await build(DOCKERFILE, context(seed))).image
        await store.remove(image.id)
        return image.layers[0].descriptor.digest

    builder.cache_limit.bytes_max = 5 * SIZE
    tagged = (await build(DOCKERFILE, context(0), tags=["kept"])).image.layers[0].descriptor.digest
    first, second = await layer_of(1), await layer_of(2)
    assert await layer_of(1) == first
    async with builder.cache_mounts.use(RunMount("cache", "/cache")) as mount:
        (mount / "data").write_bytes(bytes(2 * SIZE))
    await layer_of(3)
    assert [digest in store.blobs for digest in (tagged, first, second)] == [True, True, False]
    assert mount.exists()
    await layer_of(4)
    await layer_of(5)
    assert tagged in store.blobs and first not in store.blobs and not mount.exists()


@pytest.mark.root(privileged=False)
async def test_a_cache_mount_is_not_removed_while_a_build_uses_it(builder: Builder) -> None:
    builder.cache_limit.bytes_max = SIZE
    async with builder.cache_mounts.use(RunMount("cache", "/cache")) as mount:
        (mount / "data").write_bytes(bytes(2 * SIZE))
        await builder.cache_limit.enforce()
        assert mount.exists()
    await builder.cache_limit.after_build()
    assert not mount.exists()


def test_the_number_of_small_entries_is_limited() -> None:
    entries = [Entry(used_s, str(used_s), 1) for used_s in range(ENTRIES_MAX + 2)]
    assert select_evictions(entries, 1 << 30) == {"0", "1"}


@pytest.mark.root(privileged=False)
async def test_a_rebuild_does_not_read_the_records_of_earlier_builds(
    build: Any, store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    paths = []
    counts = []
    read_bytes = Path.read_bytes
    monkeypatch.setattr(Path, "read_bytes", lambda path: paths.append(path) or read_bytes(path))
    for seed in range(6):
        paths.clear()
        await store.remove((await build(DOCKERFILE, context(seed))).image.id)
        counts.append(len(paths))
    assert 0 < counts[-1] <= counts[1], counts


def test_a_slow_eviction_after_a_canceled_build_does_not_count_as_stuck() -> None:
    builder = mock.Mock(_build=lambda *_: asyncio.Event().wait())
    builder.cache_limit.after_build.side_effect = lambda: asyncio.sleep(120)
    with when_stuck(on_stuck := mock.Mock()):
        run_in_virtual_time(race(Builder.build(builder, mock.Mock()), asyncio.sleep(1)))
    builder.cache_limit.after_build.assert_called_once()
    on_stuck.assert_not_called()
