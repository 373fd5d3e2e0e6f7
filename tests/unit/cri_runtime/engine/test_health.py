"""When a health check runs, and what its results mean."""

from typing import Any

import pytest

from knarr.cri_runtime.engine.streams.health import SECOND, HealthCheck


def check_of(shell: list[str] | None = None, **fields: Any) -> HealthCheck | None:
    zero = dict.fromkeys(("Interval", "Timeout", "StartPeriod", "StartInterval", "Retries"), 0)
    return HealthCheck.of({"Shell": shell, "Healthcheck": {"Test": ["CMD-SHELL", "a b"], **zero, **fields}})


def test_a_check_has_dockers_defaults_and_the_images_shell() -> None:
    assert check_of() == HealthCheck(["/bin/sh", "-c", "a b"], 30 * SECOND, 30 * SECOND, 0, 5 * SECOND, 3)
    assert check_of(["bash", "-ec"]).command == ["bash", "-ec", "a b"]
    assert check_of(Test=["CMD", "a", "b"]).command == ["a", "b"]
    assert check_of(Test=["NONE"]) is check_of(Test=None) is HealthCheck.of({"Healthcheck": None}) is None


def test_the_start_interval_applies_until_the_first_success_or_the_periods_end() -> None:
    check = check_of(Interval=9, StartInterval=1, StartPeriod=10)
    assert [check.pause("starting", 9), check.pause("starting", 10), check.pause("healthy", 9)] == [1, 9, 9]


@pytest.mark.parametrize(
    ("codes", "period", "status", "streak"),
    [
        ([1], 0, "starting", 1),
        ([1, -1], 0, "unhealthy", 2),
        ([1, 0, 1], 0, "healthy", 1),
        ([1, 1, 0], 0, "healthy", 0),
        ([1] * 7, 6, "starting", 1),
        ([0, 1, 1], 9, "unhealthy", 2),
    ],
)
def test_failures_in_a_row_make_a_container_unhealthy(codes: list[int], period: int, status: str, streak: int) -> None:
    check = check_of(Retries=2, StartPeriod=period)
    health = {"Status": "starting", "FailingStreak": 0, "Log": []}
    for age, code in enumerate(codes):
        health = check.apply_result(health, {"ExitCode": code}, age)
    assert health == {"Status": status, "FailingStreak": streak, "Log": [{"ExitCode": code} for code in codes[-5:]]}
