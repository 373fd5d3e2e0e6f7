"""The state that ``ctl dev`` shows for each service, and which services the command line selects."""

import json

import pytest

from ctl.dev.application import Selection, load_application
from ctl.dev.selection import select_services
from ctl.dev.status import ServiceStatus, progress_lines, with_builds
from ctl.lib.errors import CtlError
from ctl.projects.watch.builder import Build

READY = [ServiceStatus("api", "ready", ["app"]), ServiceStatus("worker", "ready", ["app"])]


@pytest.mark.parametrize(
    ("workloads", "builds", "lines"),
    [
        ([], {"app": Build(is_running=True)}, ["app  building"]),
        ([], {"app": Build(finished_at=1)}, ["app  starting"]),
        (READY, {"app": Build(finished_at=1), "base": Build(finished_at=1)}, []),
        (READY, {"app": Build(is_running=True)}, ["api     building", "worker  building"]),
        (READY, {"base": Build(error="output\nerror: no such file")}, ["base  failed  error: no such file"]),
        ([ServiceStatus("db", "failed", error="it exits\n  - a detail")], {}, ["db  failed  it exits"]),
    ],
)
def test_each_service_that_is_not_settled_has_one_line(workloads, builds, lines):
    assert progress_lines(with_builds(workloads, builds)) == lines


@pytest.fixture
def application(tmp_path, monkeypatch):
    services = {
        "my_api": {"build": ".", "ports": ["80:80"], "depends_on": ["db"]},
        "db": {"image": "db", "expose": [5432]},
        "web": {"build": ".", "image": "web", "ports": ["81:80"], "depends_on": ["my_api"]},
    }
    (tmp_path / "Dockerfile").write_text("FROM scratch\n")
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": services}))
    monkeypatch.chdir(tmp_path)
    return load_application(Selection(), tmp_path, set())


def test_a_service_is_selected_with_its_dependencies_and_nothing_else_is_built(application):
    selected = select_services(application, ["my_api"])
    names = {item["metadata"]["name"] for item in selected.documents}
    assert {"my-api", "db"} <= names and not any(name.startswith("web") for name in names)
    assert {*selected.project.services} == {"my_api", "db"}


def test_an_unknown_service_is_an_error_that_lists_the_others(application):
    with pytest.raises(CtlError, match="no service wbe: the application has db, my-api, web"):
        select_services(application, ["wbe"])
