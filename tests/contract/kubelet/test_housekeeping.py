"""Weeks of a node's operation compressed into seconds: small logs, a small disk, and thresholds met immediately.

The whole node is on its own small file system. Log rotation is also tested on containerd, the reference runtime of
``test_pods``.
"""

import asyncio
import io
import os
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
from support.abilities import require_root

from knarr.control.api import meta
from knarr.control.kubelet.housekeeping import evictor, image_gc
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import images_pb2, images_pb2_grpc, stream_pb2
from knarr.rpc.serving import open_channel

pytestmark = [pytest.mark.root, pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("kubelet")]

knarr_only = pytest.mark.parametrize("runtime", ["cri_runtime"], indirect=True)
SLEEP = ["sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.1; done"]
TALKER = """
echo line 0; i=1
until [ -e /gates/start ]; do sleep 0.05; done
until [ -e /gates/stop ]; do echo line $i; i=$((i+1)); [ $((i%40)) = 0 ] && sleep 0.05; done
echo end; sleep 1000
"""
MIB = 1 << 20
DISK_MIB = 256
Manifest = Callable[..., core.Pod]


@pytest.fixture(scope="module")
def work() -> Iterator[Path]:
    """A small disk."""
    require_root()
    directory = Path(tempfile.mkdtemp(prefix="kt-", dir="/tmp"))
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m", "tmpfs", directory], check=True)
    yield directory
    subprocess.run(["umount", "--lazy", directory], check=True)
    shutil.rmtree(directory)


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Housekeeping runs several times a second."""
    monkeypatch.setattr(evictor, "INTERVAL_S", 0.2)
    monkeypatch.setattr(image_gc, "INTERVAL_S", 0.2)


async def _chunks(plane: Any, request: stream_pb2.LogRequest) -> AsyncGenerator[bytes]:
    async for chunk in plane.client.log(request):
        yield chunk.data


async def _log(plane: Any, pod: str, **options: Any) -> str:
    request = stream_pb2.LogRequest(target=stream_pb2.ContainerRef(namespace="default", pod=pod), **options)
    return b"".join([data async for data in _chunks(plane, request)]).decode()


async def _node(plane: Any, condition: str, status: str) -> core.Node | None:
    node = await plane.client.get(core.Node, "test-node")
    return node if meta.condition_is(node.status.conditions, condition, status) else None


async def _evicted(plane: Any, name: str) -> core.Pod | None:
    pod = await plane.pod(name)
    return pod if (pod.status.phase, pod.status.reason) == ("Failed", "Evicted") else None


async def _events(plane: Any, reason: str) -> list[str]:
    return [event.message for event in (await plane.client.list(core.Event)).items if event.reason == reason]


async def _has_rotated_logs(folder: Path) -> bool:
    """Whether there are a current log, a compressed older one, and the most recently rotated one."""
    names = sorted(path.name for path in folder.iterdir())
    return names[0] == "0.log" and [name.endswith(".gz") for name in names] == [False, True, False]


async def test_logs_are_rotated_and_read_as_one(plane: Any, manifest: Manifest, tmp_path: Path) -> None:
    """This includes following readers. The files that log collectors expect exist and are removed with the pod."""
    logs = tmp_path / "pods"
    flags = ("--container-log-max-size=8Ki", "--container-log-max-files=3", "--container-log-monitor-interval=300ms")
    await plane.restart_kubelet("--eviction-hard=", f"--pod-logs-dir={logs}", *flags)
    gates = tmp_path / "gates"
    gates.mkdir()
    mounts = [{"name": "gates", "mountPath": "/gates"}]
    volumes = [{"name": "gates", "hostPath": {"path": str(gates)}}]
    await plane.client.create(manifest("talker", ["sh", "-c", TALKER], {"volumeMounts": mounts}, volumes=volumes))
    uid = (await plane.until(lambda: plane.running("talker"))).metadata.uid
    files = logs / f"default_talker_{uid}/main"
    received = ""
    rotations = set()
    request = stream_pb2.LogRequest(target=stream_pb2.ContainerRef(namespace="default", pod="talker"), follow=True)
    async with asyncio.timeout(60), aclosing(_chunks(plane, request)) as chunks:
        async for data in chunks:
            received += data.decode()
            rotations |= {path.name.split(".")[2] for path in files.glob("0.log.*")}
            (gates / ("start" if len(rotations) < 3 else "stop")).touch()  # the third rotation removes the first file
            if received.endswith("end\n"):
                break
    count = received.count("\n")
    expected = [*(f"line {number}" for number in range(count - 1)), "end"]
    assert received.splitlines() == expected
    await plane.until(lambda: _has_rotated_logs(files))  # the kubelet may be rotating still
    retained = (await _log(plane, "talker")).splitlines()
    assert 300 < len(retained) < count
    assert retained == expected[-len(retained) :]
    assert (await _log(plane, "talker", tail_lines=290)).splitlines() == expected[-290:]
    (link,) = (tmp_path / "containers").iterdir()
    container = (await plane.pod("talker")).status.containerStatuses[0].containerID.rpartition("/")[2]
    assert link.name == f"talker_default_main-{container}.log"
    assert link.resolve() == logs / f"default_talker_{uid}/main/0.log"
    await plane.client.delete(core.Pod, "talker", namespace="default", grace_period_seconds=0)
    await plane.until(plane.empty)
    await plane.until(lambda: _is_empty(logs, tmp_path / "containers"))


async def _is_empty(*directories: Path) -> bool:
    return not any([*directory.iterdir()] for directory in directories)


@knarr_only
async def test_images_are_collected_when_their_disk_is_full_except_local_ones(
    plane: Any, manifest: Manifest, image_tar: Path, work: Path
) -> None:
    async with open_channel(plane.runtime.endpoint) as channel:
        images = images_pb2_grpc.ImagesStub(channel)

        async def build(name: str, content: bytes) -> str:
            archive = io.BytesIO()
            with tarfile.open(fileobj=archive, mode="w") as tar:
                for path, data in (("f", content), ("Dockerfile", b"FROM scratch\nCOPY f /f\n")):
                    entry = tarfile.TarInfo(path)
                    entry.size = len(data)
                    tar.addfile(entry, io.BytesIO(data))
            start = images_pb2.BuildRequest(start=images_pb2.BuildStart(tags=[name]))
            parts = [archive.getvalue()[at : at + MIB] for at in range(0, archive.tell(), MIB)]
            context = [images_pb2.BuildRequest(context=part) for part in parts]
            return str([message.result async for message in images.Build(iter([start, *context]))][-1])

        old = await build("mine", os.urandom(10 * MIB))
        new = await build("mine", os.urandom(10 * MIB))  # the old image is now untagged
        filler = work / "filler"
        free = shutil.disk_usage(work).free
        filler.write_bytes(bytes(free - DISK_MIB * MIB // 10))  # 90 % full
        flags = ("--image-gc-high-threshold=85", "--image-gc-low-threshold=10", "--minimum-image-ttl-duration=0s")
        await plane.restart_kubelet("--eviction-hard=", *flags)

        async def ids() -> set[str]:
            return {image.id for image in (await images.List(images_pb2.ListRequest())).images}

        async def gone() -> bool:
            return old not in await ids()

        try:
            await plane.until(gone)
            assert new in await ids()
            events = await plane.until(lambda: _events(plane, "FreeDiskSpaceFailed"))
            assert "Failed to free sufficient space by deleting unused images" in events[0]
        finally:
            filler.unlink()
        await images.Remove(images_pb2.RemoveRequest(image="mine"))


@knarr_only
async def test_a_full_disk_evicts_the_pod_that_fills_it(plane: Any, manifest: Manifest, work: Path) -> None:
    await plane.restart_kubelet(
        "--eviction-hard=nodefs.available<20%", "--eviction-pressure-transition-period=1s",
        "--image-gc-high-threshold=100",
    )  # fmt: skip
    await plane.client.create(manifest("modest", SLEEP))
    done = manifest("done", ["sh", "-c", "echo bye"], restartPolicy="Never")
    await plane.client.create(done)
    await plane.until(lambda: plane.running("modest"))
    await plane.until(lambda: _phase(plane, "done", "Succeeded"))
    grow = "while :; do cat /bin/* >> /scratch/f; sleep 0.05; done"
    mounts = [{"name": "scratch", "mountPath": "/scratch"}]
    volumes = [{"name": "scratch", "emptyDir": {}}]
    greedy = manifest("greedy", ["sh", "-c", grow], container={"volumeMounts": mounts}, volumes=volumes)
    await plane.client.create(greedy)
    pod = await plane.until(lambda: _evicted(plane, "greedy"), 60)
    assert pod.status.message.startswith("The node was low on resource: ephemeral-storage. Threshold quantity: ")
    assert meta.condition_is(pod.status.conditions, "DisruptionTarget", "True")
    assert await plane.running("modest")
    assert "Attempting to reclaim ephemeral-storage" in await plane.until(
        lambda: _events(plane, "EvictionThresholdMet")
    )
    await plane.until(lambda: _node(plane, "DiskPressure", "False"))
    for reason in ("NodeHasDiskPressure", "NodeHasNoDiskPressure"):
        await plane.until(lambda reason=reason: _events(plane, reason))
    assert shutil.disk_usage(work).free > DISK_MIB * MIB // 5
    assert (await plane.pod("done")).status.containerStatuses[0].state.terminated.reason == "Completed"


async def _phase(plane: Any, name: str, phase: str) -> bool:
    return bool((await plane.pod(name)).status.phase == phase)


@knarr_only
async def test_only_the_pod_above_its_own_limit_is_evicted(plane: Any, manifest: Manifest) -> None:
    await plane.restart_kubelet("--eviction-hard=", "--image-gc-high-threshold=100")
    write = ["sh", "-c", "while :; do cat /bin/sh >> /scratch/f; sleep 0.1; done"]
    mounts = [{"name": "scratch", "mountPath": "/scratch"}]
    volumes = [{"name": "scratch", "emptyDir": {"sizeLimit": "1Mi"}}]
    await plane.client.create(manifest("full", write, container={"volumeMounts": mounts}, volumes=volumes))
    limits = {"resources": {"limits": {"ephemeral-storage": "1Mi"}}}
    layer = ["sh", "-c", "while :; do cat /bin/sh >> /f; sleep 0.1; done"]
    await plane.client.create(manifest("layer", layer, container=limits))
    pod = await plane.until(lambda: _evicted(plane, "full"))
    assert pod.status.message == 'Usage of EmptyDir volume "scratch" exceeds the limit "1Mi". '
    pod = await plane.until(lambda: _evicted(plane, "layer"))
    assert pod.status.message == "Pod ephemeral local storage usage exceeds the total limit of containers 1Mi. "
    assert (await _node(plane, "DiskPressure", "False")) is not None


@knarr_only
async def test_under_memory_pressure_the_node_evicts_and_rejects_best_effort_pods(
    plane: Any, manifest: Manifest
) -> None:
    """The threshold requires all memory to be free, so it is met immediately and stays met."""
    request = {"resources": {"requests": {"memory": "1Gi"}}}
    await plane.restart_kubelet("--eviction-hard=", "--image-gc-high-threshold=100")
    await plane.client.create(manifest("asks", SLEEP, container=request))
    await plane.client.create(manifest("vital", SLEEP, priorityClassName="system-node-critical"))
    await plane.client.create(manifest("careless", SLEEP))
    for name in ("asks", "vital", "careless"):
        await plane.until(lambda name=name: plane.running(name))
    await plane.restart_kubelet("--eviction-hard=memory.available<100%", "--eviction-soft=memory.available<99.9%",
                                "--eviction-soft-grace-period=memory.available=0s")  # fmt: skip
    pod = await plane.until(lambda: _evicted(plane, "careless"))
    assert "has larger consumption of memory" in pod.status.message
    assert not await _evicted(plane, "asks") or _ended_s(pod) <= _ended_s(await plane.pod("asks"))
    node = await plane.until(lambda: _node(plane, "MemoryPressure", "True"))
    await plane.until(lambda: _tainted(plane))
    assert meta.find_condition(node.status.conditions, "MemoryPressure").reason == "KubeletHasInsufficientMemory"
    direct = manifest("direct", SLEEP, nodeName="test-node")
    await plane.client.create(direct)
    pod = await plane.until(lambda: _evicted(plane, "direct"))
    assert pod.status.message == "Pod was rejected: The node had condition: [MemoryPressure]. "
    await plane.client.create(manifest("waits", SLEEP))
    await plane.until(lambda: _unschedulable(plane, "waits"))
    assert await plane.running("vital")
    await plane.restart_kubelet("--eviction-hard=", "--image-gc-high-threshold=100")
    await plane.until(lambda: plane.running("waits"))


def _ended_s(pod: core.Pod) -> int:
    return int(pod.status.containerStatuses[0].state.terminated.finishedAt.seconds)


async def _tainted(plane: Any) -> bool:
    node = await plane.client.get(core.Node, "test-node")
    return any(taint.key == "node.kubernetes.io/memory-pressure" for taint in node.spec.taints)


async def _unschedulable(plane: Any, name: str) -> bool:
    condition = meta.find_condition((await plane.pod(name)).status.conditions, "PodScheduled")
    return condition is not None and "node.kubernetes.io/memory-pressure" in condition.message
