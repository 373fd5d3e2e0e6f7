"""The output of ``ctl status`` for a component that has exited."""

import pytest

from knarr.ctl.admin.status import restart_cells, stopped_status


@pytest.mark.parametrize(
    ("past", "status", "expected"),
    [
        ({}, "Stopped", ("0", "")),
        (
            {"restarts": 2, "reason": "exited with code 1", "ended_at": 940.0, "starts_in_s": 15.5},
            "BackOff (15s)",
            ("2", "60s ago: exited with code 1"),
        ),
        (
            {"restarts": 0, "reason": "was killed by signal 9 (SIGKILL)", "ended_at": 1_001.0, "starts_in_s": None},
            "Stopped",
            ("0", "0s ago: was killed by signal 9 (SIGKILL)"),  # the clock was set back
        ),
    ],
)
def test_an_exited_component_shows_its_exit_reason_and_backoff(
    past: dict[str, object], status: str, expected: tuple[str, str]
) -> None:
    assert stopped_status(past) == status
    assert restart_cells(past, now=1_000.0) == expected
