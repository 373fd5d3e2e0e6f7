"""The image garbage collector removes only unused images, and no more of them than the disk needs."""

from contextlib import suppress

import grpc
import pytest

from knarr.control.kubelet.config.settings import ImagePolicy
from knarr.control.kubelet.decisions.eviction.pressure import Level
from knarr.control.kubelet.housekeeping.image_gc import ImageCollector, RuntimeCallError
from knarr.protos.cri import runtime_pb2 as cri


class Node:
    """A runtime with the images a, b and c of 5 bytes each, and the signals of its disk of 100 bytes."""

    def __init__(self, available, containers=()):
        self.available = available
        self.containers = containers
        self.stored = ["a", "b", "c"]
        self.warnings = []

    @property
    def images(self):
        return None if self.available is None else Level(self.available, 100)

    async def find_images(self):
        pass

    async def call(self, name, request):
        if name == "ListImages":
            return cri.ListImagesResponse(images=[{"id": key, "repo_tags": [f"{key}:1"]} for key in self.stored])
        if name == "ListContainers":
            return cri.ListContainersResponse(containers=self.containers)
        self.stored.remove(request.image.image)
        self.available += 5
        return cri.RemoveImageResponse()

    async def collect(self):
        policy = ImagePolicy(high_percent=85, low_percent=80, age_min_s=0)
        await ImageCollector(self, self, policy, lambda *warning: self.warnings.append(warning)).collect()


@pytest.mark.parametrize(("available", "kept"), [(None, "abc"), (16, "abc"), (15, "bc"), (14, "c")])
async def test_images_are_removed_from_the_high_threshold_down_to_the_low_one(available, kept):
    node = Node(available)
    await node.collect()
    assert (node.stored, node.warnings) == ([*kept], [])


@pytest.mark.parametrize("container", [{"image_id": "a"}, {"image_ref": "a"}, {"image": {"image": "a:1"}}])
async def test_an_image_in_use_is_kept_although_the_disk_stays_full(container):
    node = Node(1, [container])
    await node.collect()
    assert node.stored == ["a"]
    [(reason, message)] = node.warnings
    assert reason == "FreeDiskSpaceFailed" and "freed 10 bytes" in message


async def test_an_image_that_comes_into_use_during_the_collection_is_kept():
    class Busy(Node):
        async def call(self, name, request):
            if name == "RemoveImage":
                self.containers = [{"image_id": "c"}]
            return await super().call(name, request)

    node = Busy(1)
    await node.collect()
    assert node.stored == ["c"]


async def test_no_more_images_are_removed_once_the_disk_cannot_be_measured(caplog):
    class Unmeasurable(Node):
        @property
        def images(self):
            return super().images if "a" in self.stored else None

    caplog.set_level("INFO")
    await (node := Unmeasurable(0)).collect()
    assert (node.stored, node.warnings) == (["b", "c"], [])
    assert [(record.image, record.reason) for record in caplog.records] == [("a:1", "the disk is too full")]


@pytest.mark.parametrize(("code", "kept"), [("UNAVAILABLE", "abc"), ("UNKNOWN", "ac")])
async def test_an_image_that_cannot_be_removed_is_skipped_unless_the_runtime_is_down(code, kept):
    class Failing(Node):
        async def call(self, name, request):
            if name == "RemoveImage" and request.image.image == "a":
                raise RuntimeCallError(name, grpc.StatusCode[code], "failed")
            return await super().call(name, request)

    node = Failing(15)
    with suppress(RuntimeCallError):
        await node.collect()
    assert node.stored == [*kept]
