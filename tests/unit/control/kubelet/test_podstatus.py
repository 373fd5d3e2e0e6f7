"""Pod status, with the reasons and messages of the Kubernetes API."""

from dataclasses import replace
from typing import Any

import pytest

from knarr.control.api.pods.annotations import NETWORK, NO_NETWORK
from knarr.control.api.pods.waiting import start_failure
from knarr.control.kubelet.decisions.plan import Failure, ProbeState, View
from knarr.control.kubelet.decisions.podstatus import pod_status
from knarr.control.kubelet.decisions.state import User
from knarr.protos.k8s import core_v1_pb2 as core

EMPTY_VIEW = View()


def condition(status: core.PodStatus, type_: str) -> core.PodCondition:
    return next(c for c in status.conditions if c.type == type_)


def test_pod_without_anything_is_pending_and_creating(pod: Any, state: Any, now: float) -> None:
    status = pod_status(pod(), state(), EMPTY_VIEW, now, "192.0.2.1")
    assert status.phase == "Pending"
    assert status.containerStatuses[0].state.waiting.reason == "ContainerCreating"
    assert condition(status, "PodReadyToStartContainers").status == "False"
    assert condition(status, "PodScheduled").status == "True"
    assert status.hostIP == "192.0.2.1"


@pytest.mark.parametrize(("annotations", "expected"), [({}, "False"), ({NETWORK: NO_NETWORK}, "True")])
def test_a_sandbox_needs_an_address_only_if_the_pod_has_a_network(
    pod: Any, state: Any, sandbox: Any, now: float, annotations: dict[str, str], expected: str
) -> None:
    web = pod()
    web.metadata.annotations.update(annotations)
    status = pod_status(web, state(replace(sandbox(), ips=())), EMPTY_VIEW, now, "192.0.2.1")
    assert condition(status, "PodReadyToStartContainers").status == expected


def test_a_pod_that_cannot_start_containers_says_what_its_sandbox_lacks(
    pod: Any, state: Any, sandbox: Any, now: float
) -> None:
    def cause(*sandboxes: Any) -> tuple[str, str]:
        found = condition(pod_status(pod(), state(*sandboxes), EMPTY_VIEW, now), "PodReadyToStartContainers")
        return found.reason, found.message

    assert cause() == ("PodSandboxNotReady", "no pod sandbox exists")
    assert cause(replace(sandbox(), ready=False)) == ("PodSandboxNotReady", "pod sandbox is not ready")
    assert cause(replace(sandbox(), ips=())) == ("PodSandboxNotReady", "pod sandbox has no IP address")
    assert cause(sandbox()) == ("", "")


def test_claim_statuses_written_by_a_controller_are_preserved(pod: Any, state: Any, now: float) -> None:
    web = pod()
    web.status.resourceClaimStatuses.add(name="gpu", resourceClaimName="web-gpu-1")
    assert pod_status(web, state(), EMPTY_VIEW, now).resourceClaimStatuses == web.status.resourceClaimStatuses


def test_running_pod_is_ready(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    status = pod_status(pod(), state(sandbox(), container("main", "running")), EMPTY_VIEW, now, runtime_name="knarr")
    assert (status.phase, status.podIP, status.qosClass) == ("Running", "10.0.0.5", "BestEffort")
    main = status.containerStatuses[0]
    assert main.ready and main.started and main.containerID == "knarr://main-0"
    assert [c.status for c in status.conditions] == ["True"] * 5


def test_unready_container_makes_the_pod_unready(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    view = View(probes={"main-0": ProbeState(ready=False)})
    status = pod_status(pod(), state(sandbox(), container("main", "running")), view, now)
    ready = condition(status, "Ready")
    assert (ready.status, ready.reason) == ("False", "ContainersNotReady")
    assert ready.message == "containers with unready status: [main]"


def test_crash_loop_shows_back_off_last_state_and_restart_count(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    crashed = container("main", "exited", attempt=2, code=3, ago=1, backoff_s=20.0)
    main = pod_status(pod(), state(sandbox(), crashed), EMPTY_VIEW, now).containerStatuses[0]
    assert main.state.waiting.reason == "CrashLoopBackOff"
    assert main.state.waiting.message == ("back-off 20s restarting failed container=main pod=web_default(u1)")
    assert (main.lastState.terminated.exitCode, main.lastState.terminated.reason) == (3, "Error")
    assert main.restartCount == 2


def test_ephemeral_container_has_a_status_and_changes_nothing_else(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod(ephemeralContainers=[{"name": "debugger", "image": "busybox"}])
    exited = container("debugger", "exited", code=1)
    status = pod_status(web, state(sandbox(), container("main", "running"), exited), EMPTY_VIEW, now)
    assert status.ephemeralContainerStatuses[0].state.terminated.exitCode == 1
    assert (status.phase, condition(status, "Ready").status) == ("Running", "True")


def test_pod_in_crash_loop_is_running(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    crashed = container("main", "exited", attempt=2, code=3, backoff_s=20.0)
    assert pod_status(pod(), state(sandbox(), crashed), EMPTY_VIEW, now).phase == "Running"


def test_final_phases(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    for policy, code, phase in (
        ("Never", 0, "Succeeded"),
        ("Never", 1, "Failed"),
        ("OnFailure", 0, "Succeeded"),
        ("OnFailure", 1, "Running"),
        ("Always", 0, "Running"),
    ):
        exited = state(sandbox(), container("main", "exited", code=code, backoff_s=10.0))
        assert pod_status(pod(restartPolicy=policy), exited, EMPTY_VIEW, now).phase == phase, (policy, code)


def test_final_phase_stays_when_the_runtime_forgets(pod: Any, state: Any, now: float) -> None:
    web = pod(restartPolicy="Never")
    web.status.phase = "Succeeded"
    main = web.status.containerStatuses.add(name="main", containerID="knarr://gone")
    main.state.terminated.reason = "Completed"
    status = pod_status(web, state(), EMPTY_VIEW, now)
    assert status.phase == "Succeeded"
    assert status.containerStatuses[0].state.terminated.reason == "Completed"
    assert condition(status, "Ready").reason == "PodCompleted"


def test_container_that_vanished_while_reported_running_is_unknown(pod: Any, state: Any, now: float) -> None:
    web = pod(deleting=30)
    main = web.status.containerStatuses.add(name="main", containerID="knarr://gone", ready=True)
    main.state.running.startedAt.seconds = 5
    status = pod_status(web, state(), EMPTY_VIEW, now)
    terminated = status.containerStatuses[0].state.terminated
    assert (terminated.reason, terminated.exitCode, terminated.startedAt.seconds) == ("ContainerStatusUnknown", 137, 5)


def test_container_that_vanished_and_cannot_restart_reports_the_reason(pod: Any, state: Any, now: float) -> None:
    web = pod()
    web.status.containerStatuses.add(name="main", containerID="knarr://gone").state.running.startedAt.seconds = 5
    view = View(failures={"main": Failure("ErrImageNeverPull", "not present", now, now + 10)})
    for _ in range(2):
        web.status.CopyFrom(pod_status(web, state(), view, now))
        main = web.status.containerStatuses[0]
        assert (main.state.waiting.reason, main.lastState.terminated.exitCode) == ("ErrImageNeverPull", 137)
    web.metadata.deletionTimestamp.seconds = int(now)
    assert pod_status(web, state(), view, now).containerStatuses[0].state.terminated.exitCode == 137


def test_failed_pull_shows_as_itself_then_as_back_off(pod: Any, state: Any, sandbox: Any, now: float) -> None:
    view = View(failures={"main": Failure("ErrImagePull", "not found", now, now + 10)})
    states = [pod_status(pod(), state(sandbox()), view, at).containerStatuses[0].state.waiting for at in (now, now + 2)]
    assert [waiting.reason for waiting in states] == ["ErrImagePull", "ImagePullBackOff"]
    assert states[1].message == 'Back-off pulling image "main:1": ErrImagePull: not found'


def test_init_progress(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    web = pod("main", init=("one", "two"))
    status = pod_status(web, state(sandbox(), container("one", "exited")), EMPTY_VIEW, now)
    initialized = condition(status, "Initialized")
    assert (initialized.status, initialized.message) == ("False", "containers with incomplete status: [two]")
    assert status.phase == "Pending"
    assert status.containerStatuses[0].state.waiting.reason == "PodInitializing"
    failed = pod_status(
        pod("main", init=("one",), restartPolicy="Never"),
        state(sandbox(), container("one", "exited", code=2)),
        EMPTY_VIEW,
        now,
    )
    assert failed.phase == "Failed"


def test_transition_times_move_only_when_the_status_does(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod()
    web.status.CopyFrom(pod_status(web, state(sandbox(), container("main", "running")), EMPTY_VIEW, now))
    later = pod_status(web, state(sandbox(), container("main", "running")), EMPTY_VIEW, now + 50)
    assert later == web.status
    down = pod_status(web, state(sandbox(), container("main", "exited")), EMPTY_VIEW, now + 50)
    assert condition(down, "Ready").lastTransitionTime.seconds == int(now + 50)
    assert condition(down, "Initialized").lastTransitionTime.seconds == int(now)


def test_conditions_of_others_and_readiness_gates(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod(readinessGates=[{"conditionType": "example.com/ready"}])
    running = state(sandbox(), container("main", "running"))
    assert condition(pod_status(web, running, EMPTY_VIEW, now), "Ready").reason == "ReadinessGatesNotReady"
    web.status.conditions.add(type="example.com/ready", status="True")
    status = pod_status(web, running, EMPTY_VIEW, now)
    assert condition(status, "Ready").status == "True"
    assert condition(status, "example.com/ready").status == "True"


def test_deadline(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    web = pod(activeDeadlineSeconds=1)
    web.status.startTime.seconds = int(now) - 5
    web.status.phase = "Running"
    assert pod_status(web, state(sandbox(), container("main", "running")), EMPTY_VIEW, now).phase == "Running"
    status = pod_status(web, state(sandbox(), container("main", "exited")), EMPTY_VIEW, now)
    assert (status.phase, status.reason) == ("Failed", "DeadlineExceeded")


def test_host_network_pod_has_the_node_address(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    status = pod_status(pod(hostNetwork=True), state(sandbox()), EMPTY_VIEW, now, "192.0.2.1")
    assert status.podIP == "192.0.2.1"


def test_a_run_that_the_runtime_has_lost_becomes_the_last_state(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod()
    before = state(sandbox(), container("main", "exited", code=1), container("main", "running", attempt=1))
    after = state(sandbox(), container("main", "running", attempt=2))
    for runtime in (before, after, after):
        web.status.CopyFrom(pod_status(web, runtime, EMPTY_VIEW, now))
    (main,) = web.status.containerStatuses
    last = main.lastState.terminated
    assert (main.restartCount, last.reason, last.containerID) == (2, "ContainerStatusUnknown", "knarr://main-1")


def test_a_pod_fails_if_the_runtime_has_lost_a_container_that_may_not_restart(pod: Any, state: Any, now: float) -> None:
    for policy, expected in (("Never", "Failed"), ("OnFailure", "Running"), ("Always", "Running")):
        job = pod(restartPolicy=policy)
        job.status.phase = "Running"
        job.status.containerStatuses.add(name="main", containerID="knarr://a", state={"running": {}})
        status = pod_status(job, state(), EMPTY_VIEW, now, "192.0.2.1")
        assert (status.phase, status.containerStatuses[0].state.terminated.exitCode) == (expected, 137)


def test_user_and_volume_mounts(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    mounts = [
        {"name": "a", "mountPath": "/a"},
        {"name": "b", "mountPath": "/b", "readOnly": True},
        {"name": "c", "mountPath": "/c", "readOnly": True, "recursiveReadOnly": "IfPossible"},
    ]
    web = pod({"name": "main", "image": "main:1", "volumeMounts": mounts})
    (waiting,) = pod_status(web, state(), EMPTY_VIEW, now).containerStatuses
    assert len(waiting.volumeMounts) == 3 and not waiting.HasField("user")
    running = container("main", "running", user=User(0, 5, (5, 7)), recursive_mounts=("/c",))
    (main,) = pod_status(web, state(sandbox(), running), EMPTY_VIEW, now).containerStatuses
    assert main.user.linux == core.LinuxContainerUser(uid=0, gid=5, supplementalGroups=[5, 7])
    assert [(mount.mountPath, mount.readOnly, mount.recursiveReadOnly) for mount in main.volumeMounts] == [
        ("/a", False, ""),
        ("/b", True, "Disabled"),
        ("/c", True, "Enabled"),
    ]


@pytest.mark.parametrize(("code", "phase"), [(0, "Succeeded"), (143, "Failed")])
def test_a_deleted_pod_gets_a_final_phase_when_its_sandbox_is_gone(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float, code: int, phase: str
) -> None:
    web = pod(deleting=30, restartPolicy="Always")
    web.status.CopyFrom(pod_status(web, state(sandbox(), container("main", "exited", code=code)), EMPTY_VIEW, now))
    assert web.status.phase == "Running"
    assert pod_status(web, state(), EMPTY_VIEW, now).phase == phase


def test_a_pod_runs_until_its_sidecars_have_stopped(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    job = pod(init=({"name": "logs", "image": "logs:1", "restartPolicy": "Always"},), restartPolicy="Never")
    done = (sandbox(), container("main", "exited"))
    assert pod_status(job, state(*done, container("logs", "running")), EMPTY_VIEW, now).phase == "Running"
    status = pod_status(job, state(*done, container("logs", "exited", code=143, backoff_s=10)), EMPTY_VIEW, now)
    assert (status.phase, status.initContainerStatuses[0].state.terminated.exitCode) == ("Succeeded", 143)


def test_a_missing_volume_keeps_the_containers_creating(pod: Any, state: Any, now: float) -> None:
    failures = {"": Failure("FailedMount", "no volume", now, now + 1), "a": Failure("ErrImagePull", "", now, now + 1)}
    status = pod_status(pod("b", "a"), state(), View(failures=failures), now)
    waiting = [(entry.name, entry.state.waiting.reason) for entry in status.containerStatuses]
    assert waiting == [("a", "ContainerCreating"), ("b", "ContainerCreating")]
    assert start_failure(status.containerStatuses[0].state.waiting) == "FailedMount"
    assert not start_failure(pod_status(pod(), state(), EMPTY_VIEW, now).containerStatuses[0].state.waiting)


def test_deletion_terminates_only_the_containers_that_were_due_to_start(pod: Any, state: Any, now: float) -> None:
    status = pod_status(pod("main", init=("one", "two"), deleting=30), state(), EMPTY_VIEW, now)
    states = [entry.state for entry in (*status.initContainerStatuses, *status.containerStatuses)]
    reasons = [state.terminated.reason or state.waiting.reason for state in states]
    assert (status.phase, reasons) == ("Failed", ["ContainerStatusUnknown", "PodInitializing", "PodInitializing"])


def test_a_program_that_cannot_start_is_a_crash_loop(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    failed = container("main", "exited", code=128, reason="StartError", backoff_s=10.0)
    view = View(failures={"main": Failure("RunContainerError", "no such program", now, now + 1)})
    (entry,) = pod_status(pod(), state(sandbox(), failed), view, now).containerStatuses
    assert (entry.state.waiting.reason, entry.lastState.terminated.reason) == ("CrashLoopBackOff", "StartError")


@pytest.mark.parametrize(("elapsed_s", "reason"), [(0, "PostStartHookError"), (1, "CrashLoopBackOff")])
def test_a_failed_post_start_hook_is_shown_before_the_back_off(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float, elapsed_s: int, reason: str
) -> None:
    killed = container("main", "exited", code=137, backoff_s=20.0)
    view = View(failures={"main": Failure("PostStartHookError", "exited with 1", now, now + 1)})
    (entry,) = pod_status(pod(), state(sandbox(), killed), view, now + elapsed_s).containerStatuses
    assert (entry.state.waiting.reason, entry.lastState.terminated.exitCode) == (reason, 137)
