"""Removals of images and of the build cache that overlap with other operations."""

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from support.recording_engine import serve_node

from knarr.concurrency.tasks import gather, outcomes
from knarr.cri_runtime.build import cache
from knarr.cri_runtime.build.mounts import RunMount
from knarr.cri_runtime.engine.images import names
from knarr.cri_runtime.images.errors import ImageNotFound
from knarr.cri_runtime.service.images_knarr import Images
from knarr.storage import files

OLD, NEW = "docker.io/library/web:old", "docker.io/library/web:new"


@pytest.fixture
async def engine(store, tmp_path):
    """An engine whose image calls reach ``store``."""
    service = Images(store, AsyncMock(), None, AsyncMock())
    async with serve_node(tmp_path) as node:
        node.engine.images.Inspect = lambda request: service.Inspect(request, None)
        node.engine.images.Remove = lambda request: service.Remove(request, None)
        yield node.engine


@pytest.mark.parametrize("force", [False, True])
async def test_rmi_of_the_last_tag_keeps_a_tag_that_is_added_meanwhile(engine, store, add, tar, e, force):
    image = await add(OLD, layers=[tar(e("file", b""))])
    _, report = await gather([store.tag(OLD, NEW), names.remove(engine, OLD, force)])
    assert (report, store.get(image.id).repo_tags) == ([{"Untagged": "web:old"}], (NEW,))


async def test_rmi_of_both_tags_at_once_deletes_the_image(engine, store, add, tar, e):
    await add(OLD, NEW, layers=[tar(e("file", b""))])
    await gather([names.remove(engine, name, False) for name in (OLD, NEW)])
    assert store.images() == []


async def test_only_one_of_two_removals_of_a_tag_succeeds(store, add, tar, e):
    await add(OLD, layers=[tar(e("file", b""))])
    first, second = await outcomes([store.untag(OLD), store.untag(OLD)])
    assert first.untagged == (OLD,) and isinstance(second, ImageNotFound)


def test_a_prune_does_not_break_a_build_that_is_storing_a_step(tmp_path, monkeypatch):
    (leftover := tmp_path / f"{files.SHARED_TEMP_PREFIX}of-a-crash").touch()
    steps = cache.BuildCache(tmp_path)
    monkeypatch.setattr(cache, "sync_directory", lambda path: None)
    monkeypatch.setattr(files, "sync_directory", lambda path: None)
    monkeypatch.setattr(files, "fsync", lambda fd: steps.clear())
    steps.put("a1", cache.Record("today"))
    assert steps.get("a1") == cache.Record("today") and not leftover.exists()


@pytest.mark.parametrize("rival", ["build", "prune"])
def test_nothing_comes_between_the_check_of_a_cache_mount_and_its_removal(tmp_path, monkeypatch, rival):
    monkeypatch.setattr(cache.os, "chown", lambda *args: None)
    mounts = cache.CacheMounts(tmp_path)
    mount = RunMount("cache", "/cache")
    (tmp_path / mount.cache_id).mkdir()
    rename = Path.rename
    rivals = []

    async def build():
        async with mounts.use(mount) as directory:
            (directory / "new").touch()

    def rename_late(thread, source, target):
        monkeypatch.setattr(Path, "rename", rename)
        rivals.append(thread.submit(mounts.clear if rival == "prune" else lambda: asyncio.run(build())))
        wait(rivals, timeout=0.3)  # the rival is expected to block
        return rename(source, target)

    with ThreadPoolExecutor(1) as thread:
        monkeypatch.setattr(Path, "rename", lambda *paths: rename_late(thread, *paths))
        mounts.clear()
        rivals[0].result()
    assert (tmp_path / mount.cache_id / "new").exists() == (rival == "build")
