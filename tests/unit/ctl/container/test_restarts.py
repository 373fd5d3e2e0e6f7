"""Restart policies, as docker's daemon follows them: seen there, case by case, over a restart of the daemon too."""

import pytest

from ctl.container.errors import DaemonError
from ctl.container.restarts import NEVER, End, Marks, delay_ms, marks_after, next_start, parse_policy, policy_of
from ctl.errors import CtlError

S = 1_000_000_000
BOOT = 100 * S


@pytest.mark.parametrize(
    ("text", "kept", "policy"),
    [
        ("", "", ("no", 0)),
        ("no", "", ("no", 0)),
        ("always", "always", ("always", 0)),
        ("on-failure", "on-failure", ("on-failure", 0)),
        ("on-failure:3", "on-failure:3", ("on-failure", 3)),
        ("on-failure:0", "on-failure", ("on-failure", 0)),
    ],
)
def test_policies(text: str, kept: str, policy: tuple[str, int]) -> None:
    assert parse_policy(text) == kept and policy_of(kept) == policy


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("foo", "invalid restart policy 'foo'"),
        ("on-failure:x", "maximum retry count must be an integer"),
        ("on-failure:-1", "maximum retry count cannot be negative"),
        ("always:3", "cannot be used with restart policy 'always'"),
    ],
)
def test_an_invalid_policy_is_refused(text: str, says: str) -> None:
    with pytest.raises((DaemonError, CtlError), match=says):
        parse_policy(text)


@pytest.mark.parametrize(
    ("policy", "code", "stopped", "within", "over_a_boot"),
    [
        ("", 1, False, False, False),
        ("always", 0, False, True, True),
        ("always", 137, True, False, True),
        ("unless-stopped", 0, False, True, True),
        ("unless-stopped", 0, True, False, False),
        ("on-failure", 0, False, False, False),
        ("on-failure", 3, False, True, True),
        ("on-failure", 3, True, False, True),
    ],
)
def test_the_policy_decides_which_containers_restart(
    policy: str, code: int, stopped: bool, within: bool, over_a_boot: bool
) -> None:
    marks = Marks(stopped_at=50 * S if stopped else 0)
    end = End(40 * S, 51 * S, code)
    assert (next_start(policy, marks, end) is not None) == within
    assert (next_start(policy, marks, end, BOOT) == 0) == over_a_boot


def test_a_container_whose_first_start_failed_is_not_restarted() -> None:
    assert next_start("always", Marks(stopped_at=NEVER), End(0, 1 * S, 127), BOOT) is None


def test_retries_are_counted_and_wait_twice_as_long_each_time() -> None:
    marks, waited, now = Marks(), [], 200 * S
    while (at := next_start("on-failure:12", marks, end := End(now, now + S, 1), BOOT)) is not None:
        waited.append((at - end.finished_at) // 1_000_000)
        marks, now = marks_after(marks, end, BOOT), at
    assert waited == [100, 200, 400, 800, 1600, 3200, 6400, 12800, 25600, 51200, 60000, 60000]
    assert marks.restarts == 12


def test_a_long_run_resets_the_restart_delay() -> None:
    tired = Marks(restarts=5, delay_ms=3200)
    assert delay_ms(tired, End(200 * S, 209 * S, 1)) == 6400
    assert delay_ms(tired, End(200 * S, 210 * S, 1)) == 100
    assert delay_ms(tired, End(0, 210 * S, 127)) == 6400  # it never ran
    assert marks_after(tired, End(1 * S, 2 * S, 1), BOOT) == Marks()  # a new runtime counts anew
