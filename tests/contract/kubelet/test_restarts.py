"""The effects of restarts on each other: containers, pods, the kubelet and the runtime."""

from typing import Any

import pytest
from support.kubelet_pods import FOREVER, Manifest, is_alone, log_is, log_of

from knarr.protos.k8s import core_v1_pb2 as core

# One worker runs all these tests: they share a control plane per runtime, and need exclusive use of the pod CIDRs.
pytestmark = [pytest.mark.root, pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("kubelet")]


async def test_a_replication_controller_replaces_dead_and_deleted_pods(plane: Any, manifest: Manifest) -> None:
    template = manifest("x", FOREVER)
    rc = core.ReplicationController()
    rc.metadata.name, rc.metadata.namespace = "rc", "default"
    rc.spec.replicas = 3
    rc.spec.selector["app"] = "x"
    rc.spec.template.metadata.labels["app"] = "x"
    rc.spec.template.spec.CopyFrom(template.spec)
    await plane.client.create(rc)
    first = await plane.until(lambda: ready_pods(plane, 3))
    victim = first[0].metadata.name
    await plane.client.delete(core.Pod, victim, namespace="default")
    second = await plane.until(lambda: ready_pods(plane, 3, without=victim))
    assert {pod.metadata.name for pod in second} > {pod.metadata.name for pod in first[1:]}
    await plane.client.delete(core.ReplicationController, "rc", namespace="default")
    await plane.until(plane.empty)


async def test_container_that_exits_is_restarted_and_its_previous_log_kept(plane: Any, manifest: Manifest) -> None:
    script = "if [ -e /data/again ]; then echo second; sleep 60; else echo first; touch /data/again; exit 7; fi"
    mounts = {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    await plane.client.create(
        manifest("crash", ["sh", "-c", script], mounts, volumes=[{"name": "data", "emptyDir": {}}])
    )
    pod = await plane.until(lambda: restarted_pod(plane, "crash", 1))
    last = pod.status.containerStatuses[0].lastState.terminated
    assert (last.exitCode, last.reason) == (7, "Error")
    assert await log_of(plane, "crash", previous=True) == "first\n"
    await plane.until(lambda: log_is(plane, "crash", "second\n"))


async def test_kubelet_restart_leaves_the_pod_alone_and_finds_the_orphan(plane: Any, manifest: Manifest) -> None:
    await plane.client.create(manifest("stays", FOREVER))
    await plane.client.create(manifest("goes", FOREVER))
    before = await plane.until(lambda: plane.running("stays"))
    await plane.until(lambda: plane.running("goes"))
    await plane.services["kubelet"].stop()
    await plane.client.delete(core.Pod, "goes", namespace="default", grace_period_seconds=0)
    plane.services["kubelet"].start()
    await plane.until(lambda: is_alone(plane, "stays"))
    after = await plane.running("stays")
    assert after.status.containerStatuses[0].containerID == before.status.containerStatuses[0].containerID


async def test_only_a_post_start_hook_that_a_kubelet_restart_interrupts_runs_again(
    plane: Any, manifest: Manifest, tmp_path: Any
) -> None:
    async def start(name: str, script: str) -> None:
        hook = {"exec": {"command": ["sh", "-c", f"echo run >>/data/{name}; {script}"]}}
        container = {"volumeMounts": [{"name": "data", "mountPath": "/data"}], "lifecycle": {"postStart": hook}}
        volumes = [{"name": "data", "hostPath": {"path": str(tmp_path)}}]
        (tmp_path / name).touch()
        await plane.client.create(manifest(name, FOREVER, container, volumes=volumes))

    async def runs(name: str) -> int:
        return (tmp_path / name).read_text().count("run")

    await start("finished", "true")
    await start("interrupted", "until [ -e /data/go ]; do sleep 0.1; done")
    await plane.until(lambda: plane.running("finished"))
    await plane.until(lambda: runs("interrupted"))
    await plane.services["kubelet"].stop()
    (tmp_path / "go").touch()
    plane.services["kubelet"].start()
    pod = await plane.until(lambda: plane.running("interrupted"))
    assert (await runs("finished"), await runs("interrupted")) == (1, 2)
    assert pod.status.containerStatuses[0].restartCount == 0


async def test_kubelet_cleans_up_a_pod_that_terminated_under_the_previous_kubelet(
    plane: Any, manifest: Manifest
) -> None:
    await plane.services["kubelet"].stop()
    kubelet_dir = plane.runtime.socket.parent / "kubelet"
    places = kubelet_dir / "pods/u-old/volumes/scratch", kubelet_dir / "logs/default_old_u-old"
    for place in places:
        place.mkdir(parents=True)
    plane.services["kubelet"].start()

    async def gone() -> bool:
        return not (kubelet_dir / "pods/u-old").exists() and not places[1].exists()

    await plane.until(gone)


async def test_recovery_after_the_runtime_is_killed(plane: Any, manifest: Manifest) -> None:
    await plane.client.create(manifest("web", FOREVER))
    before = await plane.until(lambda: plane.running("web"))
    plane.runtime.kill()
    await plane.runtime.start()
    after = await plane.until(lambda: plane.running("web"))
    assert after.status.containerStatuses[0].containerID == before.status.containerStatuses[0].containerID
    await plane.client.create(manifest("next", FOREVER))
    await plane.until(lambda: plane.running("next"))


async def ready_pods(plane: Any, number: int, without: str = "") -> list[core.Pod] | None:
    pods = (await plane.client.list(core.Pod, "default", label_selector="app=x")).items
    ready = [p for p in pods if any(c.type == "Ready" and c.status == "True" for c in p.status.conditions)]
    live = [p for p in ready if not p.metadata.HasField("deletionTimestamp")]
    return live if len(live) == number and without not in {p.metadata.name for p in pods} else None


async def restarted_pod(plane: Any, name: str, times: int) -> core.Pod | None:
    pod = await plane.running(name)
    return pod if pod is not None and pod.status.containerStatuses[0].restartCount >= times else None
