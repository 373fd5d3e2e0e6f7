"""Whether a container is crash-looping."""

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.pods.crash_loops import has_crashed, is_crash_looping
from knarr.control.insight.health.pods import judge_pod
from tests.support import crash_loops
from tests.support.crash_loops import CASES, COMPLETED, NOW, restarted


@pytest.mark.parametrize("name", CASES)
def test_a_container_is_crash_looping_until_it_outlives_its_last_run(name: str) -> None:
    case = CASES[name]
    pod = from_json(case.pod)
    [status] = pod.status.containerStatuses
    assert is_crash_looping(pod, status, NOW) == case.is_crash_looping
    pod.status.conditions.add(type="Ready", status=str(status.ready))
    assert (judge_pod(pod, NOW).state == "failing") == case.is_failing


@pytest.mark.parametrize(
    ("last_run_s", "has_backed_off", "expected"), [(30, True, True), (30, False, False), (5, False, True)]
)
def test_a_shutdown_is_a_crash_only_after_a_back_off_or_a_very_short_run(
    last_run_s: int, has_backed_off: bool, expected: bool
) -> None:
    pod = from_json(restarted(3, last_run_s, uptime_s=1, exitCode=143))
    assert is_crash_looping(pod, pod.status.containerStatuses[0], NOW, has_backed_off) == expected


def test_an_init_container_that_has_completed_has_not_crashed() -> None:
    pod = from_json(crash_loops.pod({"running": {}}))
    pod.spec.initContainers.add(name="setup")
    assert not has_crashed(pod, pod.status.initContainerStatuses.add(name="setup", state=COMPLETED))
