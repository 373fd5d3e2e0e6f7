"""Which images and which entries of the build cache the runtime's prune removes."""

import os
from unittest.mock import AsyncMock, MagicMock

import pytest

from knarr.cri_runtime.build.cache import BuildCache, CacheMounts, Record
from knarr.cri_runtime.build.mounts import RunMount
from knarr.cri_runtime.images.storage.workloads import WorkloadImages
from knarr.cri_runtime.service.images_knarr import Images
from knarr.protos.knarr.images_pb2 import PruneRequest


@pytest.fixture
async def prune(store, add, tar, e):
    """``await prune(...)`` returns the removed images, and the arguments with which the build cache was cleared."""
    images = {}
    for label in ("dangling", "tagged", "used", "workload"):
        names = [f"docker.io/library/{label}:latest"] if label in ("tagged", "workload") else []
        images[label] = (await add(*names, layers=[tar(e(label, b""))])).id
    store.pin(images["used"], "container")
    workloads = WorkloadImages(store)
    builder = MagicMock(cache_limit=AsyncMock(**{"enforce.return_value": 0}))
    builder.cache_mounts.clear.return_value = builder.contexts.clear.return_value = 0
    await workloads.report(["workload"])

    async def run(among=(), **options):
        request = PruneRequest(images=[images[label] for label in among], **options)
        await Images(store, None, None, builder, workloads=workloads).Prune(request, None)
        remaining = {image.id for image in store.images()}
        cleared = [call.args[0] for call in builder.cache.clear.mock_calls]
        return [label for label, image_id in images.items() if image_id not in remaining], cleared

    return run


@pytest.mark.parametrize(
    ("options", "removed", "cleared"),
    [
        ({}, ["dangling"], [set()]),
        ({"all": True}, ["dangling", "tagged"], [set()]),
        ({"all": True, "among": ["tagged", "used"]}, ["tagged"], []),
        ({"all": True, "among": ["workload"]}, [], []),
        ({"all": True, "cache_entries": ["key"]}, [], [{"key"}]),
    ],
)
async def test_a_prune_keeps_what_it_does_not_select_and_what_containers_or_workloads_need(
    prune, options, removed, cleared
):
    assert await prune(**options) == (removed, cleared)


async def test_a_sweep_keeps_the_layers_that_the_build_cache_still_has(store, add, tar, e, tmp_path):
    cache = BuildCache(tmp_path / "cache")
    layers = {}
    store.root_sources.append(cache.digests)
    for key in "abc":
        image = await add(layers=[tar(e(key, b""))])
        layer = layers[key] = image.layers[0]
        cache.put(key, Record("", layer.descriptor, layer.diff_id, layer.chain_id))
        await store.remove(image.id)
    cache.clear({"a"})
    cache.forget_unused({layers["a"].chain_id, layers["b"].chain_id})
    await store.sweep()
    assert [key for key, layer in layers.items() if layer.descriptor.digest in store.blobs] == ["b"]
    assert [key for key, layer in layers.items() if store.snapshots.get(layer.chain_id)] == ["b"]


async def test_only_the_selected_cache_mounts_that_no_build_uses_are_removed(tmp_path):
    mounts = CacheMounts(tmp_path)
    paths = []
    selected, other, used = (RunMount("cache", f"/{name}", uid=os.getuid(), gid=os.getgid()) for name in "abc")
    for mount in (selected, other):
        async with mounts.use(mount) as path:
            paths.append(path)
    async with mounts.use(used) as path:
        mounts.clear({selected.cache_id, used.cache_id})
        assert [directory.exists() for directory in (*paths, path)] == [False, True, True]


async def test_an_image_is_in_use_until_the_last_of_its_own_containers_is_gone(store, add, tar, e):
    shared, other = [(await add(layers=[tar(e(name, b""))])).id for name in "ab"]
    for image, container in ((shared, "one"), (shared, "two"), (other, "one")):
        store.pin(image, container)
    store.unpin(shared, "one")
    assert (await store.prune()).deleted == ()
    store.unpin(shared, "two")
    assert (await store.prune()).deleted == (shared,)


async def test_the_end_of_one_pull_does_not_expose_the_blobs_of_another(store):
    async with store.holding():
        digest = store.blobs.put(b"not in a manifest yet")
        async with store.holding():
            pass
        await store.sweep()
        assert digest in store.blobs
