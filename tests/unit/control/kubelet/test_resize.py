"""In-place resize of running containers: the actions, and the status while it is in progress."""

from types import SimpleNamespace
from typing import Any

import pytest

from knarr.control.api import meta
from knarr.control.kubelet.decisions import qos
from knarr.control.kubelet.decisions.actions import ResizeContainer, StartContainer, StopContainer
from knarr.control.kubelet.decisions.admission import resize_refusal
from knarr.control.kubelet.decisions.plan import View, plan_pod
from knarr.control.kubelet.decisions.podstatus import pod_status
from knarr.control.kubelet.decisions.resize import requests_more, with_actual_resources
from knarr.control.kubelet.decisions.state import Limits
from knarr.control.kubelet.execute import Executor
from knarr.control.kubelet.shared_state import PodState
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core


def sized(cpu: str, memory: str, **more: Any) -> dict[str, Any]:
    amounts = {"cpu": cpu, "memory": memory}
    return {"name": "main", "image": "main:1", "resources": {"requests": amounts, "limits": amounts}, **more}


@pytest.fixture
def runs(pod: Any, container: Any, sandbox: Any, state: Any) -> Any:
    """The runtime's state with one container of these resources."""

    def make(cpu: str, memory: str) -> Any:
        limits = qos.limits_of(pod(sized(cpu, memory)).spec.containers[0])
        return state(sandbox(), container("main", "running", limits=limits))

    return make


def resize(web: core.Pod, **amounts: str) -> None:
    """Change the spec, as ``pods/resize`` does."""
    for part in ("requests", "limits"):
        for name, text in amounts.items():
            getattr(web.spec.containers[0].resources, part)[name].string = text


def test_a_running_container_is_resized_to_match_its_spec(pod: Any, runs: Any, now: float) -> None:
    web = pod(sized("1", "1Gi"))
    before = runs("1", "1Gi")
    assert not plan_pod(web, before, View(), now).actions
    web.status.CopyFrom(pod_status(web, before, View(), now))
    (reported,) = web.status.containerStatuses
    assert reported.resources == web.spec.containers[0].resources
    assert reported.allocatedResources["cpu"].string == "1"
    assert not meta.find_condition(web.status.conditions, "PodResizeInProgress")

    resize(web, cpu="2")
    (action,) = plan_pod(web, before, View(), now).actions
    assert action == ResizeContainer("main-0", "main", qos.limits_of(web.spec.containers[0]))
    web.status.CopyFrom(pod_status(web, before, View(resize_error="no"), now))
    (reported,) = web.status.containerStatuses
    assert (reported.resources.limits["cpu"].string, reported.allocatedResources["cpu"].string) == ("1", "2")
    condition = meta.find_condition(web.status.conditions, "PodResizeInProgress")
    assert condition is not None and (condition.reason, condition.message) == ("Error", "no")

    after = View(resized={"main-0": action.limits})
    assert not plan_pod(web, before, after, now).actions
    web.status.CopyFrom(pod_status(web, before, after, now))
    assert not plan_pod(web, before, View(), now).actions, "with the next kubelet"
    assert web.status.containerStatuses[0].resources.limits["cpu"].string == "2"
    assert not meta.find_condition(web.status.conditions, "PodResizeInProgress")


def test_a_resize_policy_can_require_a_restart(pod: Any, runs: Any, now: float) -> None:
    policy = [{"resourceName": "memory", "restartPolicy": "RestartContainer"}]
    web = pod(sized("1", "1Gi", resizePolicy=policy))
    resize(web, cpu="2")
    assert isinstance(plan_pod(web, runs("1", "1Gi"), View(), now).actions[0], ResizeContainer)
    resize(web, memory="2Gi")
    assert isinstance(plan_pod(web, runs("1", "1Gi"), View(), now).actions[0], StopContainer)


def test_a_resize_beyond_the_nodes_free_resources_waits(
    pod: Any, runs: Any, state: Any, sandbox: Any, now: float
) -> None:
    web = pod(sized("1", "1Gi"))
    before = runs("1", "1Gi")
    web.status.CopyFrom(pod_status(web, before, View(), now))
    assert not requests_more(web)
    resize(web, cpu="3")
    assert requests_more(web)
    allocatable = {"cpu": "4", "memory": "8Gi"}
    other = pod(sized("2", "1Gi"))
    assert resize_refusal(web, [], allocatable) is None
    deferred = resize_refusal(web, [other], allocatable)
    assert deferred is not None and deferred.reason == "Deferred"
    infeasible = resize_refusal(web, [], {"cpu": "2"})
    assert infeasible is not None and infeasible.reason == "Infeasible"

    view = View(refusal=deferred)
    assert not plan_pod(web, before, view, now).actions
    status = pod_status(web, before, view, now)
    (reported,) = status.containerStatuses
    assert (reported.resources.limits["cpu"].string, reported.allocatedResources["cpu"].string) == ("1", "1")
    condition = meta.find_condition(status.conditions, "PodResizePending")
    assert condition is not None and condition.reason == "Deferred" and "cpu" in condition.message
    assert with_actual_resources(web, web.spec.containers[0]).resources.limits["cpu"].string == "1", (
        "if it restarts meanwhile"
    )
    assert any(isinstance(action, StartContainer) for action in plan_pod(web, state(sandbox()), view, now).actions)


async def test_the_runtime_gets_the_new_limits_unless_the_memory_is_in_use() -> None:
    calls: list[Any] = []

    async def call(name: str, request: Any) -> Any:
        if name == "ContainerStatus":  # for the runtime's warnings
            return cri.ContainerStatusResponse()
        calls.append(request)
        response = cri.ContainerStatsResponse()
        response.stats.memory.working_set_bytes.value = 100 << 20
        return response

    services: Any = SimpleNamespace(runtime=SimpleNamespace(call=call))
    executor = Executor(PodState(services, "u1"))
    await executor.execute(ResizeContainer("main-0", "main", Limits(512, 50_000, 200 << 20)))
    change = calls[-1].linux
    assert (change.cpu_shares, change.cpu_quota, change.memory_limit_in_bytes) == (512, 50_000, 200 << 20)
    with pytest.raises(OSError, match=r"memory limit \(\d+\) below current usage"):
        await executor.execute(ResizeContainer("main-0", "main", Limits(512, 50_000, 50 << 20)))
    assert not isinstance(calls[-1], cri.UpdateContainerResourcesRequest)


@pytest.mark.parametrize("policy", ["RestartContainer", "NotRequired"])
def test_the_resize_policy_also_applies_to_a_memory_request(
    pod: Any, container: Any, sandbox: Any, state: Any, now: float, policy: str
) -> None:
    web = pod(sized("1", "1Gi", resizePolicy=[{"resourceName": "memory", "restartPolicy": policy}]))
    limits = qos.limits_of(web.spec.containers[0])
    runtime = state(sandbox(), container("main", "running", limits=limits, memory_request=1 << 30))
    assert not plan_pod(web, runtime, View(), now).actions
    web.spec.containers[0].resources.requests["memory"].string = "512Mi"
    restarts = policy == "RestartContainer"
    assert [type(action) for action in plan_pod(web, runtime, View(), now).actions] == [StopContainer] * restarts
    assert meta.condition_is(pod_status(web, runtime, View(), now).conditions, "PodResizeInProgress") == restarts
