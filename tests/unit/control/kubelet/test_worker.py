"""Cleanup and retries in the pod worker."""

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock

from knarr.control.kubelet.config.settings import ContainerGCPolicy
from knarr.control.kubelet.decisions.actions import RemoveContainer, RunSandbox, StartContainer
from knarr.control.kubelet.decisions.cri_inputs import Node
from knarr.control.kubelet.decisions.podstatus import pod_status
from knarr.control.kubelet.execute import Executor
from knarr.control.kubelet.shared_state import PodState
from knarr.control.kubelet.storage.volumes import Volumes
from knarr.control.kubelet.worker import PodWorker
from knarr.protos.k8s import core_v1_pb2 as core


def test_the_pod_directory_is_removed_last_so_that_a_restarted_kubelet_can_resume_cleanup(tmp_path: Path) -> None:
    class Watched(Volumes):
        def remove(self, uid: str) -> None:
            assert not log.exists()
            super().remove(uid)

    log = tmp_path / "logs/default_web_uid-1"
    volumes = Watched(tmp_path / "pods")
    for directory in (log, volumes.pod_dir("uid-1")):
        directory.mkdir(parents=True)
    node = Node("node", log_root=str(log.parent), cgroup_root="/knarr_test_none")
    services = SimpleNamespace(volumes=volumes, node=node, runtime=None, http=None)
    PodWorker(services, "uid-1")._clean()  # type: ignore[arg-type]
    assert volumes.uids() == set()


async def test_the_log_of_a_removed_container_is_deleted_despite_a_concurrent_sync(
    tmp_path: Path, container: Callable[..., Any], state: Callable[..., Any]
) -> None:
    log = tmp_path / "pods/default_web_u1/main/0.log"
    log.parent.mkdir(parents=True)
    log.touch()

    async def call(name: str, request: Any) -> None:
        assert (name, request.container_id) == ("RemoveContainer", "main-0")
        subject.runtime = state()  # the worker has already observed the removal

    runtime = SimpleNamespace(call=call, forget=lambda ids: None)
    services: Any = SimpleNamespace(runtime=runtime, node=Node("node", log_root=str(tmp_path / "pods")))
    subject = PodState(services, "u1")
    subject.runtime = state(container("main", "exited", log_path=str(log)))
    await Executor(subject).execute(RemoveContainer("main-0"))
    assert not log.exists()


def test_a_start_that_keeps_failing_is_retried_within_15_seconds(pod: Any) -> None:
    worker = PodWorker(SimpleNamespace(runtime=None, http=None, now=lambda: 0.0), "u1")  # type: ignore[arg-type]
    start = StartContainer("main", 0, "s0")
    now = 0.0
    for _ in range(20):
        assert worker._may_try(start, now)
        worker._fail("main", "CreateContainerConfigError", 'configmap "late" not found')
        assert worker._failures["main"].retry_at <= 14
        now += 14


def test_changing_the_image_resets_the_pull_backoff(pod: Any) -> None:
    worker = PodWorker(SimpleNamespace(runtime=None, http=None, now=lambda: 0.0), "u1")  # type: ignore[arg-type]
    worker.update(pod("a", "b"))
    for name in "ab":
        worker._fail(name, "ErrImagePull", "not found", 300.0)
    worker.update(pod({"name": "a", "image": "right:1"}, "b"))
    assert [*worker._failures] == ["b"]


def test_each_stage_of_a_resize_is_recorded_once(pod: Any, monkeypatch: Any) -> None:
    worker = PodWorker(SimpleNamespace(runtime=None, http=None, now=lambda: 0.0), "u1")  # type: ignore[arg-type]
    events = []
    monkeypatch.setattr(worker.subject, "event", lambda kind, reason, message: events.append(f"{kind} {reason}"))

    def report(*conditions: dict[str, str]) -> list[str]:
        events.clear()
        worker._record_resize(worker.subject.pod, core.PodStatus(conditions=conditions))
        return events

    def request(cpu: str) -> None:
        worker.update(pod({"name": "main", "resources": {"requests": {"cpu": cpu}}}))

    deferred = {"type": "PodResizePending", "reason": "Deferred"}
    request("1")
    assert report() == []
    request("2")
    assert report(deferred) == ["Warning ResizeDeferred"]
    assert report(deferred) == []
    assert report({"type": "PodResizeInProgress"}) == ["Normal ResizeStarted"]
    assert report() == ["Normal ResizeCompleted"]
    assert report() == []
    request("3")
    assert report() == ["Normal ResizeStarted", "Normal ResizeCompleted"]
    request("4")
    worker.subject.pod.status.phase = "Succeeded"
    assert report() == ["Normal ResizeStarted"]


async def test_a_container_that_exits_during_the_observation_is_not_in_backoff(
    pod: Any, state: Any, sandbox: Any, container: Any
) -> None:
    exited = container("main", "exited", code=1)
    clock = [exited.finished_s - 1]
    reported = []

    async def observe(uid: str) -> Any:
        clock.append(exited.finished_s + 1)
        return state(sandbox(), exited)

    async def update_status(changed: Any) -> Any:
        reported.append(changed.status.containerStatuses[0].state.waiting.reason)
        return changed

    services = MagicMock(now=lambda: clock[-1], node=Node("node"), runtime_name="knarr", dead=ContainerGCPolicy())
    services.runtime.observe = observe
    services.client.update_status = update_status
    worker = PodWorker(services, "u1")
    worker.update(pod())
    await worker._round(SimpleNamespace(create_task=lambda work, name: work.close()))
    assert (reported, worker._busy) == ([""], {("start", "main")})


def test_a_replaced_container_whose_successor_cannot_start_falls_back_to_its_restart_policy(
    pod: Any, state: Any, sandbox: Any, container: Any
) -> None:
    services = SimpleNamespace(runtime=None, http=None, now=lambda: 0.0, dead=ContainerGCPolicy())
    worker = PodWorker(services, "u1")
    web = pod({"name": "main", "image": "absent:1"}, restartPolicy="Never")
    runtime = worker.subject.runtime = state(sandbox(), container("main", "exited", code=143))
    worker._replaced.add("main-0")
    assert pod_status(web, runtime, worker._view(), 0.0).phase == "Running"
    worker._fail("main", "ErrImagePull", "not found")
    assert pod_status(web, runtime, worker._view(), 0.0).phase == "Failed"


async def test_a_restarted_kubelet_can_find_every_pod_that_has_a_log_directory(pod: Any, tmp_path: Path) -> None:
    services = MagicMock(volumes=Volumes(tmp_path / "pods"), runtime=AsyncMock())
    services.volumes.root.mkdir()
    services.node_now.return_value = Node("node", log_root=str(tmp_path / "logs"))
    subject = PodState(services, "u1")
    subject.accept(pod())
    await Executor(subject).execute(RunSandbox(0))
    assert (tmp_path / "logs/default_web_u1").exists()
    assert services.volumes.uids() == {"u1"}
