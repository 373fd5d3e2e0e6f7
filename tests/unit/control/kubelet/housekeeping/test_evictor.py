"""Which pods and images the kubelet gives up to relieve node pressure, also if they change meanwhile."""

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import grpc
import pytest

from knarr.control.kubelet.config.settings import EvictionPolicy, ImagePolicy
from knarr.control.kubelet.config.thresholds import parse_thresholds
from knarr.control.kubelet.cri.runtime import RuntimeCallError
from knarr.control.kubelet.decisions.eviction.pressure import Level
from knarr.control.kubelet.decisions.eviction.ranking import exceeded_limit
from knarr.control.kubelet.decisions.eviction.usage import ContainerUsage, PodUsage, Space
from knarr.control.kubelet.housekeeping.evictor import Evictor
from knarr.control.kubelet.housekeeping.image_gc import ImageCollector
from knarr.control.kubelet.housekeeping.usage_meter import UsageMeter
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


async def test_a_critical_pod_is_not_evicted_for_its_storage(workers: dict[str, PodWorker]) -> None:
    workers["stays"].subject.pod.spec.priority = 2_000_000_000  # type: ignore[union-attr]
    await evictor(workers, lambda: None).check_limits()
    assert [uid for uid, worker in workers.items() if worker._eviction is not None] == ["ends"]


@pytest.mark.parametrize(("used_bytes", "is_evicted"), [(1024, False), (1025, True)])
def test_a_pod_is_evicted_only_above_a_limit(pod: Make, used_bytes: int, is_evicted: bool) -> None:
    def container(name: str) -> dict[str, Any]:
        return {"name": name, "image": "i", "resources": {"limits": {"ephemeral-storage": "1Ki"}}}

    usage = PodUsage({"main": ContainerUsage(layer=Space(used_bytes))})
    assert bool(exceeded_limit(pod(container("main")), usage)) is is_evicted
    assert bool(exceeded_limit(pod(container("main"), container("idle")), usage)) is is_evicted
    with_sidecar = pod(container("idle"), initContainers=[container("main") | {"restartPolicy": "Always"}])
    assert bool(exceeded_limit(with_sidecar, usage)) is is_evicted
    with_volume = pod(volumes=[{"name": "v", "emptyDir": {"sizeLimit": "1Ki"}}])
    assert bool(exceeded_limit(with_volume, PodUsage(volumes={"v": Space(used_bytes)}))) is is_evicted


async def test_a_full_disk_discards_only_the_files_of_finished_pods(workers: dict[str, PodWorker]) -> None:
    workers["ends"].subject.pod.status.phase = "Succeeded"  # type: ignore[union-attr]
    for worker in workers.values():
        worker.discard = worker.disk_released.set  # type: ignore[method-assign]
    instance = evictor(workers, lambda: None)
    instance._collector = AsyncMock()
    await instance._reclaim(*parse_thresholds({"nodefs.available": "1Gi"}, {}, {}, {}))
    assert [uid for uid, worker in workers.items() if worker.disk_released.is_set()] == ["ends"]


async def test_a_pod_may_be_deleted_while_it_is_measured(workers: dict[str, PodWorker], tmp_path: Path) -> None:
    async def call(name: str, request: Any) -> Any:
        workers["ends"].on_deleted()
        return cri.ListContainerStatsResponse()

    instance = evictor(workers, lambda: None)
    instance._meter = UsageMeter(SimpleNamespace(call=call), tmp_path, "/knarr_test_none")
    assert await instance.check_once() is workers["stays"]
