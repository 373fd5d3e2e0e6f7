"""Pods and images that change while the kubelet relieves node pressure."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from knarr.control.kubelet.config.settings import EvictionPolicy, ImagePolicy
from knarr.control.kubelet.config.thresholds import parse_thresholds
from knarr.control.kubelet.cri.runtime import RuntimeCallError
from knarr.control.kubelet.decisions.eviction.pressure import Level
from knarr.control.kubelet.decisions.eviction.usage import ContainerUsage, PodUsage, Space
from knarr.control.kubelet.housekeeping.evictor import Evictor
from knarr.control.kubelet.housekeeping.image_gc import ImageCollector
from knarr.control.kubelet.worker import PodWorker
from knarr.protos.cri import runtime_pb2 as cri

Make = Callable[..., Any]
FULL = PodUsage({"main": ContainerUsage(memory_bytes=1 << 30, layer=Space(1 << 30))})


@pytest.fixture
def workers(pod: Make) -> dict[str, PodWorker]:
    """Workers of two pods with a limit of local storage, ``ends`` and ``stays``."""
    recorder = SimpleNamespace(event=lambda *_, **__: None)
    services: Any = SimpleNamespace(runtime=None, http=None, recorder=recorder)
    by_uid = {}
    for uid in ("ends", "stays"):
        worker = by_uid[uid] = PodWorker(services, uid)
        limited = pod({"name": "main", "image": "i", "resources": {"limits": {"ephemeral-storage": "1Mi"}}})
        limited.metadata.uid = uid
        worker.subject.pod = limited
    return by_uid


def evictor(workers: dict[str, PodWorker], while_measuring: Callable[[], None]) -> Evictor:
    async def nothing() -> None:
        pass

    async def measure(subjects: Any, per_pod: bool = False) -> dict[str, PodUsage]:
        usage = {subject.uid: FULL for subject in subjects}
        while_measuring()
        return usage

    levels = {"memory.available": Level(1, 1 << 30)}
    gauge: Any = SimpleNamespace(find_images=nothing, measure_pods=nothing, read=lambda: levels, has_image_disk=False)
    policy = EvictionPolicy(parse_thresholds({"memory.available": "100Mi"}, {}, {}, {}))
    meter: Any = SimpleNamespace(measure=measure)
    none: Any = None
    return Evictor(workers, gauge, meter, none, policy, lambda *_: None, lambda _: None)


async def test_a_pod_that_finishes_while_it_is_measured_is_not_evicted(workers: dict[str, PodWorker]) -> None:
    """It would lose its logs without relieving the pressure."""

    def succeed() -> None:
        workers["ends"].subject.pod.status.phase = "Succeeded"  # type: ignore[union-attr]

    assert await evictor(workers, succeed).check_once() is workers["stays"]


async def test_a_pod_above_its_limit_that_finishes_while_it_is_measured_is_not_evicted(
    workers: dict[str, PodWorker],
) -> None:
    def succeed() -> None:
        workers["ends"].subject.pod.status.phase = "Succeeded"  # type: ignore[union-attr]

    await evictor(workers, succeed).check_limits()
    assert [uid for uid, worker in workers.items() if worker._eviction is not None] == ["stays"]


async def test_an_image_that_cannot_be_removed_does_not_block_the_others() -> None:
    removed = []

    async def call(name: str, request: Any) -> Any:
        if name == "ListImages":
            return cri.ListImagesResponse(images=[cri.Image(id="broken"), cri.Image(id="good")])
        if name == "ListContainers":
            return cri.ListContainersResponse()
        if request.image.image == "broken":
            raise RuntimeCallError(name, grpc.StatusCode.UNKNOWN, "input/output error")
        removed.append(request.image.image)
        return cri.RemoveImageResponse()

    runtime: Any = SimpleNamespace(call=call)
    none: Any = None
    await ImageCollector(runtime, none, ImagePolicy(age_min_s=0), lambda *_: None).remove_unused()
    assert removed == ["good"]
