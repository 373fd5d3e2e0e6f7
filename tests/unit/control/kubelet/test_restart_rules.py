"""A container's own restart policy and its restart rules: the actions, and the status that the API must accept."""

from typing import Any

import pytest

from knarr.control.api import meta
from knarr.control.api.kinds import by_name
from knarr.control.api.pods.annotations import KEEP_COMPLETED
from knarr.control.api.validation import validate_part
from knarr.control.kubelet.decisions.actions import StartContainer, StopContainer, StopSandbox
from knarr.control.kubelet.decisions.plan import Plan, View, plan_pod
from knarr.control.kubelet.decisions.podstatus import pod_status
from knarr.protos.k8s import core_v1_pb2 as core


def spec(name: str, policy: str, *rules: tuple[str, str, int]) -> dict[str, Any]:
    entries = [{"action": action, "exitCodes": {"operator": op, "values": [code]}} for action, op, code in rules]
    return {"name": name, "image": f"{name}:1", "restartPolicy": policy, "restartPolicyRules": entries}


ON_42 = ("Restart", "In", 42)
UNLESS_0 = ("Restart", "NotIn", 0)
ALL_UNLESS_0 = ("RestartAllContainers", "NotIn", 0)
EMPTY_VIEW = View()


def step(web: core.Pod, runtime: Any, now: float, view: View = EMPTY_VIEW) -> list[str]:
    """Report the status, and return the planned starts and stops."""
    old = meta.copy_of(web)
    web.status.CopyFrom(pod_status(web, runtime, view, now))
    old.status.qosClass = web.status.qosClass
    assert not validate_part(web, old, by_name("pods"), "status")
    actions = plan_pod(web, runtime, view, now).actions
    starts = [f"start {a.name}#{a.attempt} cycle {a.cycle}" for a in actions if isinstance(a, StartContainer)]
    return starts + sorted(f"stop {a.name} in {a.grace_s}" for a in actions if isinstance(a, StopContainer))


@pytest.mark.parametrize(
    ("pod_policy", "own", "code", "phase"),
    [
        ("Never", ("Never", ON_42), 42, "Running"),
        ("Never", ("Never", ON_42), 1, "Failed"),
        ("Never", ("Never", UNLESS_0), 1, "Running"),
        ("Never", ("Never", UNLESS_0), 0, "Succeeded"),
        ("Never", ("OnFailure", ON_42), 1, "Running"),
        ("Never", ("Always",), 0, "Running"),
        ("Never", ("Never", ("Restart", "In", 0)), 0, "Running"),
        ("Always", ("Never",), 1, "Failed"),
        ("Always", ("OnFailure",), 0, "Succeeded"),
        ("OnFailure", ("Never",), 1, "Failed"),
    ],
)
def test_rules_override_the_container_policy_which_overrides_the_pod_policy(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float, pod_policy: str, own: Any, code: int, phase: str
) -> None:
    web = pod(spec("main", *own), restartPolicy=pod_policy)
    actions = step(web, state(sandbox(), container("main", "exited", code=code)), now)
    assert (web.status.phase, actions) == (phase, ["start main#1 cycle 0"] if phase == "Running" else [])


@pytest.mark.parametrize(("code", "expected"), [(0, []), (1, ["start main#1 cycle 0"])])
def test_a_pod_may_keep_its_completed_container(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float, code: int, expected: list[str]
) -> None:
    web = pod({"name": "main", "image": "main:1"}, restartPolicy="Always")
    web.metadata.annotations[KEEP_COMPLETED] = "true"
    assert step(web, state(sandbox(), container("main", "exited", code=code)), now) == expected
    assert web.status.phase == "Running"


@pytest.mark.parametrize(
    ("pod_policy", "own", "code", "phase", "expected"),
    [
        ("Always", ("Never",), 1, "Failed", []),
        ("Never", ("OnFailure",), 1, "Pending", ["start init#1 cycle 0"]),
        ("Never", ("Never", ON_42), 42, "Pending", ["start init#1 cycle 0"]),
        ("Always", ("Never", ("Restart", "In", 0)), 0, "Pending", ["start main#0 cycle 0"]),
    ],
)
def test_init_containers_follow_their_own_policy(
    pod: Any,
    state: Any,
    sandbox: Any,
    container: Any,
    now: float,
    pod_policy: str,
    own: Any,
    code: int,
    phase: str,
    expected: list[str],
) -> None:
    web = pod(init=(spec("init", *own),), restartPolicy=pod_policy)
    assert step(web, state(sandbox(), container("init", "exited", code=code)), now) == expected
    assert web.status.phase == phase


def test_a_rule_restarts_all_containers_once_and_in_order(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    mains = spec("a", "Never", ALL_UNLESS_0, ON_42), spec("b", "Never", ALL_UNLESS_0)
    debugger = [{"name": "debugger", "image": "debugger:1"}]
    web = pod(*mains, init=("init", spec("side", "Always")), restartPolicy="Never", ephemeralContainers=debugger)
    objects = [
        sandbox(),
        container("debugger", "running"),
        container("init", "exited"),
        container("a", "exited", code=42),
    ]
    running = state(*objects, container("side", "running"), container("b", "running"))
    assert step(web, running, now) == ["stop b in 0", "stop side in 0"]
    assert meta.condition_is(web.status.conditions, "AllContainersRestarting")

    objects += [container("side", "exited", code=137), container("b", "exited", code=137)]
    assert step(web, state(*objects), now) == ["start init#1 cycle 1"]
    assert web.status.phase == "Running" and meta.condition_is(web.status.conditions, "Initialized")
    reported = (*web.status.initContainerStatuses, *web.status.containerStatuses)
    assert {status.state.waiting.reason for status in reported} == {"RestartingAllContainers"}

    assert step(web, state(*objects, container("init", "running", 1, cycle=1)), now) == []
    assert not meta.condition_is(web.status.conditions, "AllContainersRestarting")
    objects.append(container("init", "exited", 1, cycle=1))
    assert step(web, state(*objects), now) == ["start side#1 cycle 1"]
    objects.append(container("side", "running", 1, cycle=1))
    assert step(web, state(*objects), now) == ["start a#1 cycle 1", "start b#1 cycle 1"]
    objects += [container(name, "running", 1, cycle=1) for name in "ab"]
    assert step(web, state(*objects), now) == []
    assert [(c.restartCount, c.lastState.terminated.exitCode) for c in web.status.containerStatuses] == [
        (1, 42),
        (1, 137),
    ]


def test_a_start_that_was_in_progress_during_the_restart_is_repeated(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod(spec("a", "Never", ALL_UNLESS_0), "late", restartPolicy="Never")
    objects = sandbox(), container("a", "running", 1, cycle=1)
    assert step(web, state(*objects, container("late", "running")), now) == ["stop late in 0"]
    assert step(web, state(*objects, container("late", "exited", code=137)), now) == ["start late#1 cycle 1"]


def test_restarts_of_all_containers_do_not_spin(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    runtime = state(sandbox(), container("main", "exited", code=1, started_s=now))
    assert plan_pod(pod(spec("main", "Never", ALL_UNLESS_0)), runtime, View(), now) == Plan(wake_at=now + 1)


def test_stopping_a_pod_triggers_no_rule(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    deleted = pod(spec("main", "Never", ALL_UNLESS_0), restartPolicy="Never", deleting=30)
    step(deleted, state(sandbox(), container("main", "exited", code=143)), now)
    assert (deleted.status.phase, deleted.status.containerStatuses[0].state.terminated.exitCode) == ("Failed", 143)

    job = pod(init=(spec("side", "Always", ALL_UNLESS_0),), restartPolicy="Never")
    completed = state(sandbox(), container("main", "exited", ago=2), container("side", "exited", code=143))
    assert plan_pod(job, completed, View(), now).actions == (StopSandbox("s0"),)
    killed = state(sandbox(), container("main", "exited", code=137), container("side", "exited", code=1, ago=2))
    assert step(job, killed, now) == ["start side#1 cycle 1"]


def test_a_container_that_is_stopped_for_a_new_image_restarts_under_any_policy(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod(spec("main", "Never"))
    (stop,) = plan_pod(web, state(sandbox(), container("main", "running", spec_hash="old")), View(), now).actions
    assert isinstance(stop, StopContainer) and stop.is_replaced
    view = View(replaced={stop.id})
    stopped = container("main", "exited", code=143)
    assert step(web, state(sandbox(), stopped), now, view) == ["start main#1 cycle 0"]
    assert step(web, state(sandbox(), stopped, container("main", "running", 1)), now, view) == []
