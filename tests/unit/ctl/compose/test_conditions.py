"""When ``up --wait`` accepts a container."""

import pytest

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.engine.conditions import COMPLETED, RUNNING_OR_HEALTHY, Wait

RUNNING = {"Status": "running", "StartedAt": "first", "ExitCode": 0}


@pytest.mark.parametrize("health", [None, {"Status": "healthy"}])
@pytest.mark.parametrize("code", [0, 3])
def test_an_exit_just_after_the_start_is_a_failure(code, health):
    wait = Wait("api", RUNNING_OR_HEALTHY)
    assert not any(wait.is_over(RUNNING | {"Health": health}, now) for now in (0, 0.4))
    with pytest.raises(CtlError, match=rf"api exited \({code}\)"):
        wait.is_over({"Status": "exited", "ExitCode": code}, 0.5)


def test_a_later_exit_is_a_failure_only_with_an_error():
    wait = Wait("api", RUNNING_OR_HEALTHY)
    assert [wait.is_over(RUNNING, now) for now in (0, 0.5)] == [False, True]
    assert wait.is_over({"Status": "exited", "ExitCode": 0}, 5)
    with pytest.raises(CtlError, match="exited"):
        wait.is_over({"Status": "exited", "ExitCode": 1}, 5)


def test_short_runs_of_a_crash_loop_do_not_add_up():
    wait = Wait("api", RUNNING_OR_HEALTHY)
    assert not any(wait.is_over(RUNNING | {"StartedAt": str(now)}, now) for now in range(5))
    assert not wait.is_over(RUNNING | {"Status": "restarting", "StartedAt": "4"}, 9)


@pytest.mark.parametrize("condition", [RUNNING_OR_HEALTHY, "service_healthy"])
def test_a_container_with_a_health_check_must_pass_it(condition):
    wait = Wait("db", condition)
    assert not any(wait.is_over(RUNNING | {"Health": {"Status": "starting"}}, now) for now in (0, 9))
    assert wait.is_over(RUNNING | {"Health": {"Status": "healthy"}}, 10)
    with pytest.raises(CtlError, match=r"db is unhealthy$"):
        wait.is_over(RUNNING | {"Health": {"Status": "unhealthy"}}, 11)


def test_a_container_without_a_health_check_cannot_become_healthy():
    with pytest.raises(CtlError, match="no healthcheck"):
        Wait("db", "service_healthy").is_over(RUNNING, 0)


def test_a_container_has_completed_only_when_it_exits():
    wait = Wait("migrate", COMPLETED)
    assert not wait.is_over(RUNNING | {"Health": {"Status": "healthy"}}, 0)
    assert wait.is_over({"Status": "exited", "ExitCode": 0}, 1)
