"""Where a Compose project runs, which builds a service waits for, and when a container is ready."""

from types import SimpleNamespace

import pytest

from knarr.control.insight.docker_subject import Container
from knarr.ctl.dev.plan.placement import choose_place
from knarr.ctl.dev.targets.engine.report import Reporter, _caveat, state_of
from knarr.ctl.dev.targets.engine.service import EngineService, Phase
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.watch.dependencies import awaited_build


@pytest.fixture
def project_with(tmp_path):
    def read(services):
        (tmp_path / "compose.yaml").write_text(f"services: {{{services}}}")
        return load(Options(), tmp_path, {}, print)

    return read


def test_only_a_compose_project_runs_on_the_engine():
    assert choose_place(True) == choose_place(True, "engine") == "engine"
    assert choose_place(False) == choose_place(False, "pods") == "pods"
    with pytest.raises(CtlError, match="ctl compose convert"):
        choose_place(True, "pods")
    with pytest.raises(CtlError, match="needs a Compose project"):
        choose_place(False, "engine")


@pytest.mark.parametrize(
    ("name", "unbuilt", "building", "failed", "awaited"),
    [
        ("api", "", "web", "worker", ""),
        ("web", "", "migrate", "", "migrate"),
        ("api", "", "", "migrate", "migrate"),
        ("web", "", "", "api", ""),
        ("web", "api", "", "api", "api"),
        ("worker", "api", "api", "", "api"),
        ("worker", "", "api", "", ""),
    ],
)
def test_a_service_waits_only_for_the_builds_that_it_needs(project_with, name, unbuilt, building, failed, awaited):
    project = project_with(
        "migrate: {build: .}, api: {build: ., depends_on: {migrate: {condition: service_completed_successfully}}},"
        "web: {build: ., depends_on: [api]}, worker: {build: ., environment: {URL: 'http://api:80'}}"
    )
    assert awaited_build(project, name, unbuilt.split(), building.split(), failed.split()) == awaited


def container(status="running", code=0, health="", restarts=0, ports=(), sockets=(), uptime_s=2):
    state = {"Status": status, "ExitCode": code, "Health": health and {"Status": health}}
    host = {"PortBindings": {f"{port}/tcp": [{"HostPort": ""}] for port in ports}}
    return Container({"State": state, "RestartCount": restarts, "HostConfig": host}, sockets=sockets, uptime_s=uptime_s)


@pytest.mark.parametrize(
    ("settings", "state"),
    [
        ({}, "ready"),
        ({"uptime_s": 0.1}, "starting"),
        ({"restarts": 1}, "starting"),
        ({"restarts": 3}, "failed"),
        ({"health": "starting"}, "starting"),
        ({"health": "unhealthy"}, "failed"),
        ({"ports": [80]}, "starting"),
        ({"ports": [80, 9229], "sockets": [("::", 80)]}, "ready"),
        ({"ports": [80], "sockets": [("127.0.0.1", 80)], "uptime_s": 60}, "failed"),
        ({"status": "exited"}, "completed"),
        ({"status": "exited", "ports": [80]}, "failed"),
        ({"status": "exited", "code": 137}, "failed"),
        ({"status": "restarting"}, "failed"),
    ],
)
def test_a_container_is_ready_only_with_evidence(settings, state):
    assert state_of(container(**settings)) == state


@pytest.mark.parametrize("settings", [{}, {"ports": [80]}, {"code": 1}, {"code": 137}])
def test_a_container_that_was_told_to_stop_has_neither_completed_nor_failed(settings):
    stopped = container("exited", **settings)
    stopped.details["Knarr"] = {"WasStopped": True}
    assert state_of(stopped) == state_of(stopped, is_task=True) == "stopped"
    service = EngineService("db")
    assert service.stop() and not service.stop() and not service.is_settled
    service.unsettle()
    assert service.state == "starting"


@pytest.mark.parametrize("condition", ["service_healthy", "service_completed_successfully"])
@pytest.mark.parametrize(("replicas", "is_met"), [(0, True), (1, False)])
def test_a_removed_container_meets_no_condition(tmp_path, condition, replicas, is_met):
    reporter = Reporter(SimpleNamespace(layout=SimpleNamespace(state_dir=tmp_path)), None, None)
    reporter.check(service := EngineService("db"), [], replicas, is_outdated=False)
    assert service.meets(condition, {}) is is_met


def test_a_container_waits_briefly_for_an_exposed_port():
    assert state_of(container(), exposed={5432}) == "starting"
    assert state_of(container(sockets=[("0.0.0.0", 5432)], uptime_s=0), exposed={5432}) == "ready"
    assert state_of(container(uptime_s=20), exposed={5432}) == "ready"


def test_an_exposed_port_counts_as_checked_only_if_the_sockets_are_visible():
    assert _caveat([container(sockets=[("0.0.0.0", 5432)])], {5432}) == ""
    assert "does not listen on port 5432" in _caveat([container()], {5432})
    assert "nothing was checked" in _caveat([container(sockets=None)], {5432})


def test_a_task_on_the_engine_is_never_ready():
    assert state_of(container(health="healthy"), is_task=True) == "starting"
    assert state_of(container("exited", ports=[80]), is_task=True) == "completed"


def test_a_container_that_crashes_late_is_not_ready_between_its_crashes():
    service = EngineService("web")
    for restarts, uptime_s, expected in (0, 12, "ready"), (1, 12, "starting"), (1, 30, "ready"):
        inspected = container(restarts=restarts, uptime_s=uptime_s)
        inspected.details["Id"] = "1"
        assert service.observe([inspected]) == (expected == "starting")
        assert state_of(inspected, last_run_s=service.last_run_s) == expected


def test_a_wait_for_a_dependency_is_new_once_for_each_start():
    service = EngineService("web")
    service.schedule()
    assert service.wait_for_dependency("db is not up")
    service.schedule()
    assert not service.wait_for_dependency("cache is not up")
    for interrupt in (lambda: service.wait_for_pull("web"), lambda: service.begin_start({}, ()), service.abort):
        interrupt()
        service.schedule()
        assert service.wait_for_dependency("db is not up")


def test_a_change_during_a_start_keeps_its_restart_for_the_next_one():
    service = EngineService("web", is_late=True)
    service.schedule()
    service.begin_start({}, late={"web", "api"})
    service.schedule(restarts=True)
    service.wait("waiting for db to start")
    service.schedule()
    assert (service.phase, service.needs_restart, service.error) == (Phase.PENDING, True, "waiting for db to start")
    service.begin_start({}, late={"web", "api"})
    service.finish_start()
    assert (service.phase, service.needs_restart, service.is_late) == (Phase.STARTED, False, False)
    assert service.started_without == {"api"}
