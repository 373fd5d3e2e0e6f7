"""The eviction of a pod, step by step: plan and status."""

from collections.abc import Callable
from typing import Any

from knarr.control.api import meta
from knarr.control.kubelet.decisions.actions import RemoveContainer, RemoveSandbox, StopContainer, StopSandbox
from knarr.control.kubelet.decisions.plan import Eviction, View, plan_pod
from knarr.control.kubelet.decisions.podstatus import pod_status

Make = Callable[..., Any]
EVICTING = View(eviction=Eviction("too little memory", 3, is_disruption=True))


def test_an_evicted_pod_is_stopped_then_failed_then_cleaned_up(
    pod: Make, container: Make, sandbox: Make, state: Make, now: float
) -> None:
    web = pod()
    web.status.phase = "Running"
    running = state(sandbox(), container("main", "running"))
    (stop,) = plan_pod(web, running, EVICTING, now).actions
    assert isinstance(stop, StopContainer)
    assert stop.grace_s == 3
    status = pod_status(web, running, EVICTING, now)
    assert (status.phase, status.reason) == ("Running", "")
    assert meta.find_condition(status.conditions, "DisruptionTarget").reason == "TerminationByKubelet"
    exited = state(sandbox(), container("main", "exited", code=137))
    status = pod_status(web, exited, EVICTING, now)
    assert (status.phase, status.reason, status.message) == ("Failed", "Evicted", "too little memory")
    assert status.containerStatuses[0].state.terminated.exitCode == 137
    assert plan_pod(web, exited, EVICTING, now).actions == (RemoveSandbox("s0"),)
    web.status.CopyFrom(status)
    assert plan_pod(web, exited, View(), now).actions == (RemoveSandbox("s0"),)  # also after a kubelet restart
    final = pod_status(web, state(), View(), now)
    assert (final.phase, final.reason, final.containerStatuses) == ("Failed", "Evicted", status.containerStatuses)


def test_a_pod_that_never_ran_fails_immediately(pod: Make, state: Make, now: float) -> None:
    web = pod()
    status = pod_status(web, state(), EVICTING, now)
    assert (status.phase, len(status.containerStatuses)) == ("Failed", 0)
    web.status.CopyFrom(status)
    assert not pod_status(web, state(), View(), now).containerStatuses
    assert not plan_pod(web, state(), EVICTING, now).actions


def test_a_finished_pod_keeps_its_logs_until_disk_pressure(
    pod: Make, container: Make, sandbox: Make, state: Make, now: float
) -> None:
    done = pod(restartPolicy="Never")
    done.status.phase = "Succeeded"
    runtime = state(sandbox(), container("main", "exited"))
    assert plan_pod(done, runtime, View(), now).actions == (StopSandbox("s0"),)
    assert plan_pod(done, runtime, View(discard=True), now).actions == (RemoveSandbox("s0"),)


def test_exited_containers_are_retained_by_count_and_age(
    pod: Make, container: Make, sandbox: Make, state: Make, now: float
) -> None:
    dead = [container("main", "exited", attempt=number, ago=100 - number) for number in range(3)]
    runtime = state(sandbox(), container("main", "running", attempt=3), *dead)

    def removed(view: View) -> list[str]:
        return [
            action.id for action in plan_pod(pod(), runtime, view, now).actions if isinstance(action, RemoveContainer)
        ]

    assert removed(View()) == ["main-1", "main-0"]
    assert removed(View(dead_containers_max=2)) == ["main-0"]
    assert removed(View(retention_s=99.5)) == ["main-0"]
    assert removed(View(dead_containers_max=-1)) == []
