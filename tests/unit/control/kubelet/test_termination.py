"""The order in which the containers of a pod stop."""

import asyncio
import time
from types import SimpleNamespace
from typing import Any

import pytest
from support.waiting import run_ready_tasks

from knarr.control.kubelet.decisions.actions import RemoveSandbox, StopContainer
from knarr.control.kubelet.decisions.plan import Eviction, View, before_hooks, plan_pod
from knarr.control.kubelet.execute import Executor
from knarr.control.kubelet.shared_state import PodState
from knarr.protos.cri import runtime_pb2 as cri


def sidecar(name: str) -> dict[str, Any]:
    hook = {"preStop": {"exec": {"command": ["true"]}}}
    return {"name": name, "image": f"{name}:1", "restartPolicy": "Always", "lifecycle": hook}


@pytest.mark.parametrize("cause", ["deleted", "evicted", "completed"])
async def test_hooks_run_first_and_sidecars_stop_last_in_reverse_order(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float, cause: str
) -> None:
    calls: list[str] = []

    async def call(name: str, request: Any, timeout_s: float | None = None) -> Any:
        calls.append(f"{name} {request.container_id}")
        await run_ready_tasks()
        calls.append(f"{name} done")
        return cri.ExecSyncResponse()

    recorder = SimpleNamespace(normal=lambda *args: None)
    services: Any = SimpleNamespace(runtime=SimpleNamespace(call=call), recorder=recorder, now=time.time, http=None)
    sidecars = sidecar("first"), sidecar("second")
    web = pod(init=sidecars, restartPolicy="Never", deleting=30 if cause == "deleted" else None)
    subject = PodState(services, "u1")
    subject.accept(web)
    main = container("main", "exited" if cause == "completed" else "running")
    runtime = state(sandbox(), container("first", "running"), container("second", "running"), main)
    view = View(eviction=Eviction("low on memory", grace_s=30) if cause == "evicted" else None)
    await asyncio.gather(*map(Executor(subject).execute, plan_pod(web, runtime, view, now).actions))
    names = ["main", "second", "first"] if main.running else ["second", "first"]
    stops = [entry for name in names for entry in (f"StopContainer {name}-0", "StopContainer done")]
    assert [entry for entry in calls if entry.startswith("StopContainer")] == stops
    assert {"ExecSync first-0", "ExecSync second-0"} <= set(calls[: calls.index("StopContainer done")])


@pytest.mark.parametrize("is_evicted", [False, True])
def test_the_sandbox_with_the_latest_exit_codes_is_removed_last(pod, state, sandbox, now, is_evicted):
    web = pod(deleting=None if is_evicted else 30)
    view = View(eviction=Eviction("low on memory") if is_evicted else None)
    assert plan_pod(web, state(sandbox(0, False), sandbox(1)), view, now).actions == (RemoveSandbox("s0"),)
    assert plan_pod(web, state(sandbox(1)), view, now).actions == (RemoveSandbox("s1"),)


def test_a_sidecar_in_its_post_start_hook_gets_its_grace_period(pod, state, sandbox, container, now):
    proxy = sidecar("proxy") | {"lifecycle": {"postStart": {"sleep": {"seconds": 5}}}}
    web = pod(init=[proxy], restartPolicy="Never")
    runtime = before_hooks(web, state(sandbox(), container("proxy", "running"), container("main", "exited")), {"proxy"})
    assert plan_pod(web, runtime, View(), now).actions == (
        StopContainer("proxy-0", "proxy", 30, "Stopping container proxy"),
    )
