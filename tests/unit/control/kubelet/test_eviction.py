"""The eviction of a pod, step by step: plan and status."""

from collections.abc import Callable
from typing import Any

from control.api import meta
from control.kubelet.decisions.actions import RemoveContainer, RemoveSandbox, StopContainer, StopSandbox
from control.kubelet.decisions.plan import Eviction, View, plan_pod
from control.kubelet.decisions.podstatus import pod_status

Make = Callable[..., Any]
OUT = View(eviction=Eviction("too little memory", 3, is_disruption=True))


def test_it_stops_then_fails_then_leaves_nothing(
    pod: Make, container: Make, sandbox: Make, state: Make, now: float
) -> None:
    one = pod()
    one.status.phase = "Running"
    running = state(sandbox(), container("main", "running"))
    (stop,) = plan_pod(one, running, OUT, now).actions
    assert isinstance(stop, StopContainer)
    assert stop.grace_s == 3
    status = pod_status(one, running, OUT, now)
    assert (status.phase, status.reason) == ("Running", "")
    assert meta.find_condition(status.conditions, "DisruptionTarget").reason == "TerminationByKubelet"
    ended = state(sandbox(), container("main", "exited", code=137))
    status = pod_status(one, ended, OUT, now)
    assert (status.phase, status.reason, status.message) == ("Failed", "Evicted", "too little memory")
    assert status.containerStatuses[0].state.terminated.exitCode == 137
    assert plan_pod(one, ended, OUT, now).actions == (RemoveSandbox("s0"),)
    one.status.CopyFrom(status)
    assert plan_pod(one, ended, View(), now).actions == (RemoveSandbox("s0"),)  # also by the next kubelet
    left = pod_status(one, state(), View(), now)
    assert (left.phase, left.reason, left.containerStatuses) == ("Failed", "Evicted", status.containerStatuses)


def test_a_pod_that_never_ran_waits_for_nothing(pod: Make, state: Make, now: float) -> None:
    one = pod()
    status = pod_status(one, state(), OUT, now)
    assert (status.phase, len(status.containerStatuses)) == ("Failed", 0)
    one.status.CopyFrom(status)
    assert not pod_status(one, state(), View(), now).containerStatuses
    assert not plan_pod(one, state(), OUT, now).actions


def test_a_pod_that_is_over_keeps_its_logs_until_the_disk_is_short(
    pod: Make, container: Make, sandbox: Make, state: Make, now: float
) -> None:
    done = pod(restartPolicy="Never")
    done.status.phase = "Succeeded"
    runtime = state(sandbox(), container("main", "exited"))
    assert plan_pod(done, runtime, View(), now).actions == (StopSandbox("s0"),)
    assert plan_pod(done, runtime, View(discard=True), now).actions == (RemoveSandbox("s0"),)


def test_ended_instances_are_kept_in_number_and_for_a_time(
    pod: Make, container: Make, sandbox: Make, state: Make, now: float
) -> None:
    dead = [container("main", "exited", attempt=number, ago=100 - number) for number in range(3)]
    runtime = state(sandbox(), container("main", "running", attempt=3), *dead)

    def removed(view: View) -> list[str]:
        return [
            action.id for action in plan_pod(pod(), runtime, view, now).actions if isinstance(action, RemoveContainer)
        ]

    assert removed(View()) == ["main-1", "main-0"]
    assert removed(View(kept=2)) == ["main-0"]
    assert removed(View(kept_s=99.5)) == ["main-0"]
    assert removed(View(kept=-1)) == []
