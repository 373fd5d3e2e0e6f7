"""Pod-level resources on the node: cgroup limits, the downward API, admission, and resizing."""

from dataclasses import replace
from typing import Any

from knarr.control.api import meta
from knarr.control.kubelet.decisions import qos
from knarr.control.kubelet.decisions.actions import ResizeContainer, ResizePod, StopContainer
from knarr.control.kubelet.decisions.admission import rejection
from knarr.control.kubelet.decisions.env import resource_value
from knarr.control.kubelet.decisions.plan import View, plan_pod
from knarr.control.kubelet.decisions.podstatus import pod_status
from knarr.control.kubelet.decisions.resize import PendingResize, requests_more, with_actual_pod_resources
from knarr.control.kubelet.decisions.state import Limits
from knarr.protos.k8s import core_v1_pb2 as core

SHARED = {"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": {"cpu": "1", "memory": "2Gi"}}
GI = 1 << 30


def limited(name: str, **limits: str) -> dict[str, Any]:
    return {"name": name, "image": f"{name}:1", "resources": {"requests": limits, "limits": limits}}


def test_containers_inherit_the_limits_that_they_do_not_set(pod: Any) -> None:
    web = pod("plain", limited("small", cpu="250m", memory="512Mi"), resources=SHARED, overhead={"memory": "1Gi"})
    plain, small = (qos.container_resources(web, spec, 4 * GI) for spec in web.spec.containers)
    assert (plain.cpu_quota, plain.memory_limit_in_bytes, plain.oom_score_adj) == (100_000, 2 * GI, 938)
    assert (small.cpu_quota, small.memory_limit_in_bytes, small.oom_score_adj) == (25_000, GI // 2, 813)
    assert qos.pod_limits_of(web) == Limits(512, 100_000, 3 * GI)
    greedy = pod(init=(limited("init", cpu="4"),)).spec.initContainers[0]
    assert qos.limits_of(greedy, web.spec.resources.limits).cpu_quota == 100_000


def test_without_its_own_limit_a_pod_has_one_only_if_every_container_does(pod: Any) -> None:
    containers = (limited("a", memory="1Gi"), limited("b", memory="1Gi"))
    requests = {"requests": {"cpu": "1"}}
    assert qos.pod_limits_of(pod(*containers, resources=requests)) == Limits(1024, 0, 2 * GI)
    assert qos.pod_limits_of(pod(*containers, init=("init",), resources=requests)) == Limits(1024, 0, 0)


def test_the_downward_api_falls_back_to_the_pod_and_then_to_the_node(pod: Any) -> None:
    web = pod("plain", limited("small", cpu="1"), resources={"limits": {"cpu": "2"}, "requests": {"cpu": "2"}})

    def values(name: str) -> list[str]:
        ref = core.ResourceFieldSelector(resource=name)
        return [resource_value(web, spec, ref, {"cpu": "8", "memory": "9"}) for spec in web.spec.containers]

    assert [values(name) for name in ("limits.cpu", "limits.memory", "requests.cpu")] == [
        ["2", "1"],
        ["9", "9"],
        ["0", "1"],
    ]


def test_the_node_rejects_a_pod_whose_own_request_does_not_fit(pod: Any) -> None:
    refusal = rejection(pod(resources=SHARED), [pod(resources=SHARED)], {"memory": "1500Mi"})
    assert refusal is not None and refusal.reason == "OutOfmemory"


def test_a_resize_changes_the_pod_first_and_then_its_containers(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod(resources=SHARED)
    runtime = state(sandbox(), container("main", "running", limits=Limits(1024, 100_000, 2 * GI)))
    view = View(pod_limits=qos.pod_limits_of(web))

    def step(view: View) -> tuple[Any, str, bool]:
        actions = plan_pod(web, runtime, view, now).actions
        web.status.CopyFrom(pod_status(web, runtime, view, now))
        return (
            actions,
            web.status.resources.limits["cpu"].string,
            meta.condition_is(web.status.conditions, "PodResizeInProgress"),
        )

    assert step(view) == step(View()) == ((), "1", False)
    web.spec.resources.limits["cpu"].string = "2"
    pod_limits = Limits(512, 200_000, 2 * GI)
    container_limits = Limits(2048, 200_000, 2 * GI)
    assert step(view) == step(View()) == ((ResizePod("s0", pod_limits),), "1", True)
    view = View(pod_limits=pod_limits)
    assert step(view) == ((ResizeContainer("main-0", "main", container_limits),), "1", True)
    assert step(replace(view, resized={"main-0": container_limits})) == ((), "2", False)
    assert step(View()) == ((), "2", False), "after a restart of the kubelet"


def test_an_inherited_limit_restarts_a_container_once_if_its_policy_requires_it(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    policy = [{"resourceName": "memory", "restartPolicy": "RestartContainer"}]
    web = pod({"name": "main", "image": "main:1", "resizePolicy": policy}, resources=SHARED)
    before = state(sandbox(), container("main", "running", limits=Limits(1024, 100_000, 2 * GI)))
    web.status.CopyFrom(pod_status(web, before, View(pod_limits=qos.pod_limits_of(web)), now))
    web.spec.resources.limits["memory"].string = "3Gi"
    assert [type(action) for action in plan_pod(web, before, View(), now).actions] == [ResizePod, StopContainer]
    after = state(sandbox(), container("main", "running", 1, limits=Limits(1024, 100_000, 3 * GI)))
    web.status.CopyFrom(pod_status(web, after, View(), now))
    assert [type(action) for action in plan_pod(web, after, View(), now).actions] == [ResizePod]


def test_a_rejected_resize_keeps_the_current_resources(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod(resources=SHARED)
    runtime = state(sandbox(), container("main", "running", limits=Limits(1024, 100_000, 2 * GI)))
    web.status.CopyFrom(pod_status(web, runtime, View(pod_limits=qos.pod_limits_of(web)), now))
    assert not requests_more(web)
    web.spec.resources.requests["cpu"].string = web.spec.resources.limits["cpu"].string = "64"
    view = View(refusal=PendingResize("Infeasible", "too large"))
    web.status.CopyFrom(pod_status(web, runtime, view, now))
    assert requests_more(web) and not plan_pod(web, runtime, view, now).actions
    assert web.status.allocatedResources["cpu"].string == "500m"
    assert qos.pod_limits_of(with_actual_pod_resources(web)) == Limits(512, 100_000, 2 * GI)
