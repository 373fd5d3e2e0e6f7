"""Explanations of Docker containers. ``tests/e2e/cluster/test_why_containers.py`` uses real ones."""

from typing import Any

import pytest

from knarr.control.insight.docker import why
from knarr.control.insight.docker_subject import Container
from knarr.protos.knarr.node_pb2 import InspectResponse

FAILED = {"Status": "exited", "ExitCode": 1}


def container(name: str, state: Any = None, host: Any = None, network: str = "shop", **facts: Any) -> Container:
    labels = {"com.docker.compose.depends_on": "migrate:service_completed_successfully:false"}
    details = {
        "Name": f"/{name}",
        "Path": "serve",
        "RestartCount": 0,
        "State": {"Status": "running", "ExitCode": 0, "Error": "", "OOMKilled": False} | (state or {}),
        "Config": {"Image": "app", "Labels": labels | {"com.docker.compose.service": name}},
        "HostConfig": host or {},
        "NetworkSettings": {"Networks": {network: {}}},
    }
    return Container(details, **facts)


@pytest.mark.parametrize(
    ("subject", "is_problem", "words"),
    [
        (container("web"), False, "Container web is running."),
        (container("web", {"Status": "exited", "ExitCode": 143}), False, "was stopped"),
        (container("web", FAILED | {"OOMKilled": True}, {"Memory": 1 << 26}), True, "memory limit of 64Mi"),
        (container("web", {"Status": "restarting", "ExitCode": 127}), True, "a command that was not found"),
        (container("web", {"Status": "created", "Error": "port is already allocated"}), True, "cannot start: port"),
        (container("web", is_image_replaced=True), True, "runs an older build of app"),
        (container("web", FAILED, log=["connect ECONNREFUSED 127.0.0.1:5432"]), True, "it is db that has port 5432"),
        (container("web", FAILED, log=["db:5433: connection refused"]), True, "other containers must use 5432"),
        (container("web", FAILED, log=["db:5432: connection refused"]), True, "probably still starting"),
        (container("web", FAILED, log=["ENOTFOUND db"], network="other"), True, "db is in network shop"),
        (container("web", FAILED, log=["ENOTFOUND db"]), True, "Last log line: ENOTFOUND db"),
        (container("web", FAILED, {"ReadonlyRootfs": True}, log=["Read-only file system"]), True, "root filesystem"),
    ],
)
def test_the_first_line_has_the_cause(subject: Container, is_problem: bool, words: str) -> None:
    ports = {"PortBindings": {"5432/tcp": [{"HostPort": "5433"}]}}
    response = why(subject, [container("db", host=ports, sockets=[("0.0.0.0", 5432)])])
    assert response.is_problem == is_problem and words in response.summary


def test_a_service_that_has_not_started_names_its_failed_dependency() -> None:
    response = why(container("web", {"Status": "created"}), [container("migrate", FAILED)])
    assert "it depends on migrate, which exited with code 1" in response.summary


@pytest.mark.parametrize(("uptime_s", "is_problem"), [(1, False), (30, True)])
def test_a_program_has_time_to_open_its_port(uptime_s: float, is_problem: bool) -> None:
    ports = {"PortBindings": {"80/tcp": [{"HostPort": "8080"}]}}
    response = why(container("web", host=ports, sockets=[], uptime_s=uptime_s), [])
    assert (response.is_problem, response.is_progressing) == (is_problem, not is_problem)


@pytest.mark.parametrize("log", [[], ["/etc/mysql/conf.d/: Permission denied"]])
def test_a_profile_of_the_host_is_named_with_the_command_that_unloads_it(log: list[str]) -> None:
    program = {"path": "/usr/sbin/mysqld", "profile": "mysql", "file": "/etc/apparmor.d/my sql", "is_certain": True}
    response = why(container("db", FAILED, log=log, facts=InspectResponse(confined_programs=[program])), [])
    assert "AppArmor profile mysql confines" in str(response)
    assert ("AppArmor" in response.summary) == bool(log)
    assert "sudo apparmor_parser -R '/etc/apparmor.d/my sql'" in [step.command for step in response.next]
