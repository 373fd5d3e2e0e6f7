"""The pod lifecycle, one rule of the Kubernetes documentation at a time."""

from typing import Any

from knarr.control.kubelet.decisions.actions import (
    FinishPod,
    PullImage,
    RemoveContainer,
    RemoveSandbox,
    RunSandbox,
    StartContainer,
    StopContainer,
    StopSandbox,
)
from knarr.control.kubelet.decisions.plan import Failure, Plan, ProbeState, View, plan_pod
from knarr.control.kubelet.decisions.qos import limits_of
from knarr.control.kubelet.decisions.status_inputs import Observed
from knarr.protos.k8s import core_v1_pb2 as core

EMPTY_VIEW = View()


def starts(plan: Plan) -> list[tuple[str, int]]:
    return [(a.name, a.attempt) for a in plan.actions if isinstance(a, StartContainer)]


def test_new_pod_gets_a_sandbox_while_its_images_are_fetched(pod: Any, state: Any, now: float) -> None:
    plan = plan_pod(pod("a", "b"), state(), EMPTY_VIEW, now)
    assert set(plan.actions) == {RunSandbox(0), PullImage("a"), PullImage("b")}


def test_all_containers_start_at_once_when_the_sandbox_is_ready(pod: Any, state: Any, sandbox: Any, now: float) -> None:
    assert starts(plan_pod(pod("a", "b"), state(sandbox()), EMPTY_VIEW, now)) == [("a", 0), ("b", 0)]


def test_running_pod_needs_nothing(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    assert plan_pod(pod(), state(sandbox(), container("main", "running")), EMPTY_VIEW, now) == Plan()


def test_init_containers_run_one_after_the_other(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod("main", init=("one", "two"))
    assert starts(plan_pod(web, state(sandbox()), EMPTY_VIEW, now)) == [("one", 0)]
    running = state(sandbox(), container("one", "running"))
    assert starts(plan_pod(web, running, EMPTY_VIEW, now)) == []
    done = [container("one", "exited")]
    assert starts(plan_pod(web, state(sandbox(), *done), EMPTY_VIEW, now)) == [("two", 0)]
    done.append(container("two", "exited"))
    assert starts(plan_pod(web, state(sandbox(), *done), EMPTY_VIEW, now)) == [("main", 0)]


def test_failed_init_container_is_retried_but_not_with_restart_policy_never(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    failed = state(sandbox(), container("one", "exited", code=1))
    assert starts(plan_pod(pod("main", init=("one",)), failed, EMPTY_VIEW, now)) == [("one", 1)]
    never = plan_pod(pod("main", init=("one",), restartPolicy="Never"), failed, EMPTY_VIEW, now)
    assert never.actions == (StopSandbox("s0"),)


def test_sidecar_starts_first_keeps_running_and_does_not_block(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod("main", init=({"name": "side", "image": "side:1", "restartPolicy": "Always"},))
    assert starts(plan_pod(web, state(sandbox()), EMPTY_VIEW, now)) == [("side", 0)]
    up = state(sandbox(), container("side", "running"))
    assert starts(plan_pod(web, up, EMPTY_VIEW, now)) == [("main", 0)]
    not_started = View(probes={"side-0": ProbeState(started=False)})
    assert starts(plan_pod(web, up, not_started, now)) == []
    crashed = state(sandbox(), container("side", "exited", code=1), container("main", "running"))
    assert starts(plan_pod(web, crashed, EMPTY_VIEW, now)) == [("side", 1)]


def test_ephemeral_container_starts_once_even_while_others_cannot(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    added = [{"name": "debugger", "image": "busybox"}]
    web = pod("main", init=("one",), ephemeralContainers=added)
    assert starts(plan_pod(web, state(sandbox()), EMPTY_VIEW, now)) == [("debugger", 0), ("one", 0)]
    crashing = container("one", "exited", code=1, backoff_s=10.0)
    exited = state(sandbox(), crashing, container("debugger", "exited", code=1))
    assert starts(plan_pod(web, exited, EMPTY_VIEW, now)) == []


def test_first_restart_is_immediate_and_sets_a_ten_second_backoff(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    plan = plan_pod(pod(), state(sandbox(), container("main", "exited", code=1)), EMPTY_VIEW, now)
    assert plan.actions == (StartContainer("main", 1, "s0", 10.0),)


def test_later_restarts_wait_out_their_back_off(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    crashed = container("main", "exited", attempt=3, code=1, ago=15, backoff_s=20.0)
    plan = plan_pod(pod(), state(sandbox(), crashed), EMPTY_VIEW, now)
    assert plan == Plan(wake_at=now + 5)
    later = plan_pod(pod(), state(sandbox(), crashed), EMPTY_VIEW, now + 5)
    assert later.actions == (StartContainer("main", 4, "s0", 40.0),)


def test_back_off_is_reset_after_ten_minutes_of_running(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    steady = container("main", "exited", attempt=9, code=1, backoff_s=300.0, started_s=now - 601)
    plan = plan_pod(pod(), state(sandbox(), steady), EMPTY_VIEW, now)
    assert plan.actions == (StartContainer("main", 10, "s0", 10.0),)


def test_restart_policies(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    for policy, code, restarts in (
        ("Always", 0, True),
        ("OnFailure", 0, False),
        ("OnFailure", 1, True),
        ("Never", 1, False),
    ):
        exited = state(sandbox(), container("main", "exited", code=code), container("other", "running"))
        plan = plan_pod(pod("main", "other", restartPolicy=policy), exited, EMPTY_VIEW, now)
        assert bool(starts(plan)) is restarts, policy


def test_finished_pod_releases_its_network_but_keeps_its_containers(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    exited = state(sandbox(), container("main", "exited"))
    assert plan_pod(pod(restartPolicy="Never"), exited, EMPTY_VIEW, now).actions == (StopSandbox("s0"),)
    rest = state(sandbox(ready=False), container("main", "exited"))
    assert plan_pod(pod(restartPolicy="Never"), rest, EMPTY_VIEW, now) == Plan()


def test_dead_sandbox_is_replaced_and_its_containers_start_in_the_new_one(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    dead = state(sandbox(ready=False), container("main", "exited", code=137))
    plan = plan_pod(pod(), dead, EMPTY_VIEW, now)
    assert RunSandbox(1, ("s0",)) in plan.actions
    fresh = state(sandbox(ready=False), sandbox(1), container("main", "exited", code=137))
    assert plan_pod(pod(), fresh, EMPTY_VIEW, now).actions == (StartContainer("main", 1, "s1", 10.0),)


def test_init_containers_run_again_in_a_new_sandbox(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    old = (sandbox(ready=False), container("one", "exited"), container("main", "exited", code=137))
    plan = plan_pod(pod("main", init=("one",)), state(*old, sandbox(1)), EMPTY_VIEW, now)
    assert starts(plan) == [("one", 1)]


def test_created_but_not_started_container_is_started_not_recreated(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    """A kubelet killed between CreateContainer and StartContainer."""
    plan = plan_pod(pod(), state(sandbox(), container("main", "created")), EMPTY_VIEW, now)
    assert plan.actions == (StartContainer("main", 0, "s0", 0.0, created="main-0"),)


def test_failed_probe_stops_the_container(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    view = View(probes={"main-0": ProbeState(failed="liveness", grace_s=3)})
    plan = plan_pod(pod(), state(sandbox(), container("main", "running")), view, now)
    reason = "Container main failed liveness probe, will be restarted"
    assert plan.actions == (StopContainer("main-0", "main", 3, reason, is_replaced=True),)


def test_the_restart_policy_alone_decides_whether_a_failed_probe_restarts_the_container(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    view = View(probes={"main-0": ProbeState(failed="startup")})
    running = state(sandbox(), container("main", "running"))
    never = {"name": "main", "image": "main:1", "restartPolicy": "Never"}
    for web, restarts in (
        (pod(restartPolicy="OnFailure"), True),
        (pod(restartPolicy="Never"), False),
        (pod(never), False),
    ):
        [stop] = plan_pod(web, running, view, now).actions
        assert stop.is_replaced == stop.reason.endswith("will be restarted") == restarts


def test_the_back_off_of_a_container_that_a_probe_has_killed_counts_from_the_previous_exit(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    """Kubernetes restarts a container that is killed every 26 seconds four times before it backs off."""
    view = View(replaced=[f"main-{attempt}" for attempt in range(5)])
    instances = []
    for attempt, (backoff_s, next_s) in enumerate([(0, 0), (0, 10), (10, 20), (20, 40)]):
        killed = container("main", "exited", attempt, code=137, backoff_s=backoff_s)
        plan = plan_pod(pod(), state(sandbox(), killed, *instances), view, now)
        assert plan.actions == (StartContainer("main", attempt + 1, "s0", next_s),)
        instances = [container("main", "exited", attempt, code=137, ago=26)]
    killed = container("main", "exited", 4, code=137, backoff_s=40)
    assert plan_pod(pod(), state(sandbox(), killed, *instances), view, now) == Plan(wake_at=now + 40)


def test_a_container_that_a_probe_kills_during_its_back_off_stays_stopped_if_it_succeeds_under_on_failure(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    job = pod(restartPolicy="OnFailure")
    view = View(replaced=["main-3"])
    earlier = container("main", "exited", 2, code=137, ago=26)

    def after_kill(**fields: Any) -> Any:
        return state(sandbox(), container("main", "exited", 3, **fields), earlier)

    succeeded = after_kill(code=0, backoff_s=40)
    assert plan_pod(job, succeeded, view, now).actions == (StopSandbox("s0"),)
    assert Observed(job, succeeded, view, now, "knarr").is_ending
    assert plan_pod(job, after_kill(code=1, backoff_s=40), view, now) == Plan(wake_at=now + 40)
    assert starts(plan_pod(job, after_kill(code=0, backoff_s=20), view, now)) == [("main", 4)]
    assert starts(plan_pod(job, after_kill(code=0, backoff_s=40, spec_hash="old"), view, now)) == [("main", 4)]


def test_a_forced_deletion_does_not_wait_for_the_stop_of_a_failed_probe(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    running = state(sandbox(), container("main", "running"))
    view = View(probes={"main-0": ProbeState(failed="liveness")})
    (slow,), (forced,) = (plan_pod(web, running, view, now).actions for web in (pod(), None))
    assert slow.key != forced.key


def test_changed_image_stops_the_container(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    plan = plan_pod(pod(), state(sandbox(), container("main", "running", spec_hash="old")), EMPTY_VIEW, now)
    assert [type(action) for action in plan.actions] == [StopContainer]


def test_failed_start_is_not_retried_during_its_backoff(pod: Any, state: Any, sandbox: Any, now: float) -> None:
    view = View(failures={"main": Failure("ErrImagePull", "no", now - 1, now + 9)})
    assert plan_pod(pod(), state(sandbox()), view, now) == Plan(wake_at=now + 9)
    assert starts(plan_pod(pod(), state(sandbox()), view, now + 9)) == [("main", 0)]


def test_deleted_pod_is_stopped_then_removed_then_finished(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod("a", "b", deleting=30)
    running = state(sandbox(), container("a", "running"), container("b", "exited"))
    plan = plan_pod(web, running, EMPTY_VIEW, now)
    assert plan.actions == (StopContainer("a-0", "a", 30, "Stopping container a", order=30),)
    stopped = state(sandbox(), container("a", "exited"), container("b", "exited"))
    assert plan_pod(web, stopped, EMPTY_VIEW, now).actions == (RemoveSandbox("s0"),)
    assert plan_pod(web, state(), EMPTY_VIEW, now).actions == (FinishPod(),)


def test_grace_period_is_not_restarted_and_a_shorter_one_is_a_new_action(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    running = state(sandbox(), container("main", "running"))
    web = pod(deleting=30)
    first, later = (plan_pod(web, running, EMPTY_VIEW, at).actions[0] for at in (now, now + 20))
    assert isinstance(later, StopContainer) and later.grace_s == 11
    assert later.key == first.key
    assert plan_pod(pod(deleting=5), running, EMPTY_VIEW, now).actions[0].key != first.key


def test_pod_that_the_api_does_not_know_is_removed(state: Any, sandbox: Any, container: Any, now: float) -> None:
    running = state(sandbox(), container("main", "running"))
    assert [type(a) for a in plan_pod(None, running, EMPTY_VIEW, now).actions] == [StopContainer]
    stopped = state(sandbox(), container("main", "exited"))
    assert plan_pod(None, stopped, EMPTY_VIEW, now).actions == (RemoveSandbox("s0"),)
    assert plan_pod(None, state(), EMPTY_VIEW, now) == Plan()


def test_only_the_newest_two_instances_are_kept(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    old = [container("main", "exited", attempt=n, code=1) for n in range(3)]
    plan = plan_pod(pod(), state(sandbox(), *old, container("main", "running", attempt=3)), EMPTY_VIEW, now)
    assert set(plan.actions) == {RemoveContainer("main-0"), RemoveContainer("main-1")}


def test_old_sandbox_is_removed_once_none_of_its_containers_is_kept(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    newer = [container("main", "running", attempt=1, sandbox_id="s1")]
    retained = state(sandbox(ready=False), sandbox(1), container("main", "exited"), *newer)
    assert plan_pod(pod(), retained, EMPTY_VIEW, now) == Plan()
    gone = state(sandbox(ready=False), sandbox(1), *newer)
    assert plan_pod(pod(), gone, EMPTY_VIEW, now).actions == (RemoveSandbox("s0"),)


def test_active_deadline_stops_the_pod(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    web = pod(activeDeadlineSeconds=60)
    web.status.startTime.seconds = int(now) - 50
    running = state(sandbox(), container("main", "running"))
    assert plan_pod(web, running, EMPTY_VIEW, now) == Plan(wake_at=now + 10)
    assert [type(a) for a in plan_pod(web, running, EMPTY_VIEW, now + 10).actions] == [StopContainer]


def test_the_restart_count_continues_after_the_runtime_has_lost_the_containers(
    pod: Any, state: Any, sandbox: Any, container: Any, now: float
) -> None:
    web = pod("old", "new", init=("one",))
    web.status.initContainerStatuses.add(name="one", containerID="knarr://a")
    web.status.containerStatuses.add(name="old", containerID="knarr://b", restartCount=3)
    web.status.containerStatuses.add(name="new")
    assert starts(plan_pod(web, state(sandbox()), EMPTY_VIEW, now)) == [("one", 1)]
    initialized = state(sandbox(), container("one", "exited", attempt=1))
    assert starts(plan_pod(web, initialized, EMPTY_VIEW, now)) == [("old", 4), ("new", 0)]


def test_a_lost_container_runs_again_only_if_its_policy_allows_it(
    pod: Any, state: Any, sandbox: Any, now: float
) -> None:
    def started(policy: str) -> list[str]:
        job = pod("running", "succeeded", "failed", "new", restartPolicy=policy)
        job.status.containerStatuses.add(name="running", containerID="knarr://a", state={"running": {}})
        for name, code in (("succeeded", 0), ("failed", 1)):
            job.status.containerStatuses.add(
                name=name, containerID="knarr://b", state={"terminated": {"exitCode": code}}
            )
        return [name for name, _ in starts(plan_pod(job, state(sandbox()), EMPTY_VIEW, now))]

    assert started("Never") == ["new"]
    assert started("OnFailure") == ["running", "failed", "new"]
    assert started("Always") == ["running", "succeeded", "failed", "new"]


def test_a_pod_whose_lost_containers_may_not_run_again_gets_no_sandbox(pod: Any, state: Any, now: float) -> None:
    job = pod("main", init=("one",), restartPolicy="Never")
    job.status.containerStatuses.add(name="main", containerID="knarr://a", state={"running": {}})
    assert plan_pod(job, state(), EMPTY_VIEW, now).actions == ()


def test_a_new_image_or_size_ends_the_backoff(pod: Any, state: Any, sandbox: Any, container: Any, now: float) -> None:
    crashed = container("main", "exited", code=1, backoff_s=300.0, limits=limits_of(core.Container(), {}))
    runtime = state(sandbox(), crashed)
    assert starts(plan_pod(pod(), runtime, EMPTY_VIEW, now)) == []
    larger = {"name": "main", "image": "main:1", "resources": {"limits": {"memory": "1Gi"}}}
    for changed in ({"name": "main", "image": "fixed:1"}, larger):
        assert plan_pod(pod(changed), runtime, EMPTY_VIEW, now).actions == (StartContainer("main", 1, "s0", 10.0),)
