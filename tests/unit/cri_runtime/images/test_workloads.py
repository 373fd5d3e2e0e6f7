"""The images that workloads reference. Needs root."""

import asyncio
from contextlib import aclosing
from typing import Any

from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.storage.workloads import WorkloadImages
from knarr.cri_runtime.service.images_cri import ImageService
from knarr.protos.cri import runtime_pb2 as cri


async def test_a_prune_gets_the_current_names_from_the_kubelet(store: ImageStore, add: Any) -> None:
    image = await add("docker.io/library/app:latest")
    workloads = WorkloadImages(store)

    async def kubelet() -> None:
        async with aclosing(workloads.prunes()) as prunes:
            async for number in prunes:
                await workloads.report(["app", "not a name", "absent:1"], number)

    connected = asyncio.create_task(kubelet())
    await asyncio.sleep(0)
    await workloads.refresh()
    assert workloads.ids() == {image.id}
    connected.cancel()
    await asyncio.wait([connected])
    restarted = WorkloadImages(store)
    await restarted.refresh()
    assert restarted.ids() == {image.id}


async def test_the_kubelet_may_collect_only_images_that_a_registry_has_or_nothing_needs(
    store: ImageStore, add: Any, tar: Any, e: Any
) -> None:
    by_id, dangling, built = [await add("docker.io/library/app:1", layers=[tar(e(name, b""))]) for name in "abc"]
    pulled = await add("docker.io/library/base:1", f"docker.io/library/base@{built.manifest.digest}")
    workloads = WorkloadImages(store)
    await workloads.report([by_id.id, "base:1"])
    unused: Any = None
    listed = await ImageService(store, unused, None, workloads).ListImages(cri.ListImagesRequest(), unused)
    pinned = {image.id: image.pinned for image in listed.images}
    assert pinned == {by_id.id: True, built.id: True, dangling.id: False, pulled.id: False}


async def test_a_damaged_list_protects_every_image_until_the_next_report(store: ImageStore, add: Any) -> None:
    image = await add("docker.io/library/app:latest")
    (store.root / "workload-images.json").write_text('{"version": 1, "na')
    workloads = WorkloadImages(store)
    assert workloads.ids() == {image.id}
    await workloads.report([])
    assert workloads.ids() == WorkloadImages(store).ids() == set()
