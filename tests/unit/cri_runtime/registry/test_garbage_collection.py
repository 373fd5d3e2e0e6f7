"""Garbage collection during pushes: referenced content is kept, and the rest is deleted."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.registry.garbage_collection import Collector, Policy
from knarr.cri_runtime.registry.repositories import Repositories
from knarr.cri_runtime.registry.serve import Options, open_registry


class RunningRegistry:
    """A registry with its collector."""

    def __init__(self, base: str, root: Path, collector: Collector) -> None:
        self.base = base
        self.root = root
        self.collector = collector

    @property
    def blobs(self) -> set[Digest]:
        """The blobs in the store."""
        return {Digest(f"sha256:{path.name}") for path in (self.root / "blobs/sha256").iterdir()}


def policy(**fields: Any) -> Policy:
    """A policy with manual collection and no grace period."""
    return Policy(**{"interval_s": 0, "grace_s": -1, **fields})


@pytest.fixture
async def served(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[RunningRegistry]:
    """A running registry without a grace period, or with the parameter's policy."""
    options = Options(collect=getattr(request, "param", policy()))
    async with open_registry(tmp_path, "127.0.0.1:0", options) as (address, collector):
        yield RunningRegistry(f"http://{address}", tmp_path, collector)


async def test_blobs_that_only_a_deleted_image_used_are_collected(served: RunningRegistry, pushes: Any) -> None:
    retained = await pushes.image(served.base, "kept", b"shared", b"mine")
    gone = await pushes.image(served.base, "gone", b"shared", b"lonely")
    assert await pushes.status("DELETE", f"{served.base}/v2/r/manifests/{gone}") == 202
    collected = await served.collector.collect()
    assert served.blobs == {retained, *map(Digest.of, (b"{}", b"shared", b"mine"))}
    assert (collected.links, collected.freed_bytes > len(b"lonely")) == (1, True)
    assert await pushes.status("GET", f"{served.base}/v2/r/manifests/kept") == 200
    assert (await served.collector.collect()).freed_bytes == 0


@pytest.mark.parametrize("damage", [b"", None])
async def test_a_repository_with_a_damaged_manifest_is_left_as_it_is(
    served: RunningRegistry, pushes: Any, damage: bytes | None
) -> None:
    damaged = await pushes.image(served.base, "t", b"layer", repository="damaged")
    path = served.root / "blobs/sha256" / damaged.hex
    path.unlink() if damage is None else path.write_bytes(damage)
    loose = await pushes.blob(served.base, b"loose", repository="sound")
    assert (await served.collector.collect()).links == 1
    assert Digest.of(b"layer") in served.blobs
    assert loose not in served.blobs


@pytest.mark.parametrize("served", [policy(grace_s=3600)], indirect=True)
async def test_blobs_of_a_push_in_progress_get_a_grace_period(served: RunningRegistry, pushes: Any) -> None:
    digest = await pushes.blob(served.base, b"layer")
    await served.collector.collect()
    assert digest in served.blobs


async def test_a_manifest_whose_blobs_were_collected_is_refused(served: RunningRegistry, pushes: Any) -> None:
    digest = await pushes.blob(served.base, b"{}")
    await served.collector.collect()
    assert digest not in served.blobs
    body = {"schemaVersion": 2, "config": {"mediaType": "x", "digest": digest, "size": 2}, "layers": []}
    headers = {"Content-Type": "application/vnd.oci.image.manifest.v1+json"}
    url = f"{served.base}/v2/r/manifests/t"
    assert await pushes.status("PUT", url, data=json.dumps(body).encode(), headers=headers) == 404


@pytest.mark.parametrize("served", [policy(untagged=True)], indirect=True)
async def test_untagged_manifests_are_collected_on_request(served: RunningRegistry, pushes: Any) -> None:
    tagged = await pushes.image(served.base, "t", b"a")
    referrer = await pushes.image(served.base, "", b"b", subject={"mediaType": "x", "digest": tagged, "size": 1})
    old = await pushes.image(served.base, "moving", b"old")
    new = await pushes.image(served.base, "moving", b"new")
    assert (await served.collector.collect()).manifests == 1
    assert served.blobs >= {tagged, referrer, new}
    assert old not in served.blobs


async def test_a_blob_that_is_being_linked_when_a_sweep_begins_is_spared(tmp_path: Path) -> None:
    repositories = Repositories(tmp_path)
    with repositories.linking(Digest.of(b"data")):  # an upload is about to be committed
        async with repositories.sweeping() as sweep:
            digest = repositories.blobs.put(b"data")
            assert sweep() == 0
        repositories.get("r").link_blob(digest)
    async with repositories.sweeping() as sweep:
        assert sweep() == 0
    repositories.get("r").unlink_blob(digest)
    async with repositories.sweeping() as sweep:
        with repositories.linking(digest):  # and unlinked again before the sweep checks it
            pass
        assert sweep() == 0
    async with repositories.sweeping() as sweep:
        assert sweep() == 4


@pytest.mark.slow
async def test_pushes_during_collection_all_complete(served: RunningRegistry, pushes: Any) -> None:
    """Pushes are retried as a client would retry them; in the end every image has all its blobs."""

    async def push(number: int) -> None:
        for _ in range(100):
            try:
                await pushes.image(served.base, f"t{number}", b"shared", b"%d" % number)
            except AssertionError:
                continue
            return
        raise AssertionError("never whole")

    async def collect() -> None:
        for _ in range(20):
            await served.collector.collect()

    await asyncio.gather(collect(), *map(push, range(8)))
    for number in range(8):
        assert await pushes.status("GET", f"{served.base}/v2/r/manifests/t{number}") == 200
        for data in (b"shared", b"%d" % number):
            assert await pushes.status("GET", f"{served.base}/v2/r/blobs/{Digest.of(data)}") == 200


@pytest.mark.parametrize("served", [policy(untagged=True, grace_s=3600)], indirect=True)
async def test_a_manifest_that_awaits_its_index_gets_a_grace_period(served: RunningRegistry, pushes: Any) -> None:
    digest = await pushes.image(served.base, "", b"layer")
    await served.collector.collect()
    assert await pushes.status("GET", f"{served.base}/v2/r/manifests/{digest}") == 200


async def test_an_image_that_is_pushed_by_digest_is_kept_by_default(served: RunningRegistry, pushes: Any) -> None:
    manifest = await pushes.image(served.base, "", b"layer")
    await served.collector.collect()
    assert served.blobs >= {manifest, Digest.of(b"layer")}


@pytest.mark.parametrize("served", [policy(untagged=True)], indirect=True)
async def test_the_images_of_a_tagged_index_are_not_untagged(served: RunningRegistry, pushes: Any) -> None:
    child = await pushes.image(served.base, "", b"amd64")
    size = (served.root / "blobs/sha256" / child.hex).stat().st_size
    index_type, image_type = (f"application/vnd.oci.image.{kind}.v1+json" for kind in ("index", "manifest"))
    index = {"schemaVersion": 2, "mediaType": index_type}
    index["manifests"] = [{"mediaType": image_type, "digest": child, "size": size}]
    url = f"{served.base}/v2/r/manifests/multi"
    assert await pushes.status("PUT", url, data=json.dumps(index), headers={"Content-Type": index_type}) == 201
    assert (await served.collector.collect()).manifests == 0
    assert served.blobs >= {child, Digest.of(b"amd64")}


async def test_a_repository_that_contains_another_keeps_its_blobs(served: RunningRegistry, pushes: Any) -> None:
    await pushes.image(served.base, "kept", b"layer")
    before = served.blobs
    [directory] = served.root.glob("*/r")
    (directory / "nested").mkdir()
    await served.collector.collect()
    assert served.blobs == before
