"""The restart backoff, and when an unresponsive component is considered hung."""

import signal
from pathlib import Path

import pytest

from knarr.ctl.local.host.supervisor_client import part_of
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.supervisor.policy import backoff_s, failures_after, slowness
from knarr.ctl.supervisor.spec import ComponentSpec, describe_exit, exit_reason
from knarr.processes.liveness import effective_wait_s, is_hung


def test_the_backoff_doubles_up_to_five_minutes() -> None:
    """As the kubelet does with containers: at once, 10 s, 20 s, ..., 300 s."""
    assert [backoff_s(failures) for failures in range(1, 9)] == [0, 10, 20, 40, 80, 160, 300, 300]
    assert backoff_s(10_000) == 300


def test_proxy_and_runtime_are_restarted_within_seconds() -> None:
    layout = Layout(Path("/x"))
    parts = [
        ComponentSpec(part_of(component, layout, {}))
        for component in components(LocalCluster(layout, Settings("a", "::1", nodes=2)))
    ]
    quick = {part.name for part in parts if backoff_s(99, part.backoff_max_s) <= 3}
    assert quick == {"proxy", "cri_runtime", "cri_runtime-2"}


def test_ten_minutes_of_running_reset_the_failure_count() -> None:
    assert failures_after(5, ran_s=599) == 6
    assert failures_after(5, ran_s=600) == 1


@pytest.mark.parametrize(
    ("elapsed_s", "cpu_s", "is_waiting", "slowness", "chance"),
    [
        (5, 0, False, 1, 5),  # sleeping although a probe is pending
        (5, 0.1, False, 20, 5),
        (5, 0.1, True, 1, 0.1),  # starved of CPU
        (5, 0, True, 1, 0),  # waiting for the disk
        (5, 5, True, 1, 5),  # running the whole time
        (5, 5, True, 20, 0.25),  # running the whole time, on an emulated CPU
        (5, 9, True, 1, 5),  # with several threads
    ],
)
def test_only_time_in_which_a_component_could_have_responded_counts(
    elapsed_s: float, cpu_s: float, is_waiting: bool, slowness: float, chance: float
) -> None:
    assert effective_wait_s(elapsed_s, cpu_s, is_waiting, slowness) == chance


@pytest.mark.parametrize(
    ("chance", "has_responded", "hangs", "hung"),
    [
        (89, True, 0, False),
        (90, True, 0, True),
        (90, False, 0, False),  # it is still starting
        (300, False, 0, True),
        (179, True, 1, False),  # a restart did not help, so the timeout is longer
        (180, True, 1, True),
        (90 * 32, True, 99, True),
    ],
)
def test_a_component_is_hung_after_its_timeout(chance: float, has_responded: bool, hangs: int, hung: bool) -> None:
    assert is_hung(chance, has_responded, hangs) is hung


def test_an_hour_with_five_percent_of_a_cpu_is_not_a_hang() -> None:
    """Eight components share the CPU, and all of them are always runnable."""
    waited_s = sum(effective_wait_s(5, 5 * 0.05 / 8, True, 1) for _ in range(3600 // 5))
    assert not is_hung(waited_s, has_responded=True, hangs=0)


def test_cpu_slowness_is_estimated_from_the_supervisors_startup() -> None:
    assert [slowness(cpu_s) for cpu_s in (0.02, 0.05, 1.0, 99.0)] == [1, 1, 20, 100]


def test_the_exit_reason_includes_the_last_line_unless_the_component_was_killed() -> None:
    assert describe_exit(3) == "exited with code 3"
    assert describe_exit(-signal.SIGSEGV) == "was killed by signal 11 (SIGSEGV)"
    assert describe_exit(-40) == "was killed by signal 40"
    assert exit_reason("exited with code 3", 3, "no disk") == "exited with code 3; its last line: no disk"
    assert exit_reason("was killed", -signal.SIGKILL, "all is well") == "was killed"
    assert exit_reason("ended", None, "no disk") == "ended; its last line: no disk"
