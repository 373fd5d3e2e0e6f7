"""The state that ``ctl dev`` shows for each service, and which services the command line selects."""

import json
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.dev_plans import pod

from knarr.ctl.dev.display.summary import error_lines, summary_lines
from knarr.ctl.dev.project.application import Selection, load_application
from knarr.ctl.dev.project.selection import select_services
from knarr.ctl.dev.targets.pods.helm.releases import condense_error
from knarr.ctl.dev.targets.status import ServiceStatus, State, with_builds
from knarr.ctl.lib.console.progress import Steps
from knarr.ctl.lib.console.thread_output import LineWriter
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.convert import Conversion
from knarr.ctl.projects.watch.builder import Build, Builder, _Job
from knarr.ctl.projects.watch.loop import Delay

READY = [ServiceStatus("api", "ready", ["app"]), ServiceStatus("worker", "ready", ["app"])]


@pytest.mark.parametrize(
    ("workloads", "builds", "delays", "text"),
    [
        ([], {"app": Build(is_running=True)}, {}, "1 app building"),
        ([], {"app": Build(finished_at=1)}, {}, "1 app starting"),
        (READY, {"app": Build(), "base": Build()}, {}, "1 api ready 2 base completed 3 worker ready"),
        (READY, {"app": Build(is_running=True)}, {}, "1 api building 2 worker building"),
        (READY[:1], {"app": Build(error="output\nerror: no file")}, {}, "1 api failed error: no file"),
        (READY[:1], {"app": Build(finished_at=1)}, {"app": Delay("waiting")}, "1 api starting waiting"),
        (READY[:1], {"app": Build(finished_at=1)}, {"app": Delay("refused", True)}, "1 api failed refused"),
        ([ServiceStatus("db", "failed", error="it exits\n  - a detail")], {}, {}, "1 db failed it exits"),
        ([ServiceStatus("db", State.FAILED, error="Pod db-1 exits", brief="exits")], {}, {}, "1 db failed exits"),
        ([ServiceStatus("db", "failed", error="not deployed: a cause")], {}, {}, "1 db failed not deployed"),
        ([ServiceStatus("a", "ready", urls=["http://" + "a" * 70, "http://b"])], {}, {}, "1 a ready http://b"),
        ([ServiceStatus("a", "ready", urls=["http://" + "a" * 70])], {}, {}, "1 a ready (s shows its URL)"),
    ],
)
def test_each_service_has_one_line(workloads, builds, delays, text):
    assert " ".join(summary_lines(with_builds(workloads, builds, delays), 80, 10)).split() == text.split()


@pytest.mark.parametrize("prefix", ["", 'service "api": '])
@pytest.mark.parametrize("directory", ["/home/" + "a" * 80, "/home/my projects/shop"])
def test_the_line_of_a_failed_build_starts_with_its_cause(prefix, directory):
    cause = "Dockerfile:3: COPY /src/missing: no such file"
    statuses = with_builds(READY[:1], {"app": Build(error=f"output\nerror: {prefix}{directory}/{cause}")}, {})
    assert summary_lines(statuses, 80, 1) == [f"1 api  failed     error: {cause}"]


def test_the_cause_of_an_error_is_not_cut_off_behind_a_path():
    directory = Path("/home", "a" * 80)
    error = f"error: error validating {directory}/k8s/a.yaml:\n  spec.oops: unknown field"
    assert error_lines(error, directory, 80) == ["error: error validating k8s/a.yaml: spec.oops: unknown field"]
    assert len(error_lines(error * 9, directory, 80)) == 3 and not error_lines("", directory, 80)


@pytest.mark.parametrize(
    ("text", "condensed"),
    [
        ("2 errors occurred:\n\t* a not found\n\t* a not found", "a not found"),
        ("failed to create: a not found\na not found\nb not found", "failed to create: a not found\nb not found"),
        ("a not found && a not found", "a not found"),
        (
            'unable to build kubernetes objects from release manifest: resource mapping not found for name: "a" '
            'namespace: "" from "": no matches for kind "A"\nensure CRDs are installed first',
            'no matches for kind "A"',
        ),
    ],
)
def test_an_error_of_helm_has_each_cause_once(text, condensed):
    assert condense_error(text) == condensed


def test_a_warning_that_all_builds_have_is_printed_once(capsys):
    builder = Builder(None, None, "", True, lambda: None)
    for name in ("api", "web"):
        builder._log(SimpleNamespace(name=name, lines=[]), "warning: no server for all builds")
    assert capsys.readouterr().err == "Warning: api: no server for all builds\n"


def test_each_change_of_state_is_reported_once():
    status = ServiceStatus("web")
    assert [status.fail(f"It has crashed ({count} restarts).") for count in (2, 3)] == [True, False]
    status.unsettle()
    assert (status.state, status.announce()) == (State.FAILED, "")
    for _ in range(2):
        status.settle(State.READY, " (unchecked)")
        assert [status.announce(), status.announce()] == ["is ready (unchecked)", ""]
        status.unsettle()
    assert status.fail("It has crashed (4 restarts).")


def test_many_services_keep_their_numbers_and_urls_in_a_small_terminal():
    urls = ["redis://127.0.0.1:6379", "http://10.0.0.1:80", "http://a.localhost"]
    statuses = [ServiceStatus(f"service-{n}", "ready", urls=urls if n % 5 == 0 else ()) for n in range(1, 26)]
    lines = summary_lines(statuses, 80, 10)
    assert len(lines) <= 10 and max(map(len, lines)) <= 80
    assert all(f"{n} service-{n}" in "".join(lines) for n in range(1, 26))
    assert "".join(lines).count("http://a.localhost") == 5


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
    project = load_application(Selection(), tmp_path, set()).project
    (tmp_path / "app.yaml").write_text(Conversion(project).text())
    return load_application(Selection(files=["app.yaml"]), tmp_path, set())


def test_a_workload_is_selected_with_its_services_and_nothing_else_is_built(application):
    selected = select_services(application, ["my_api"])
    names = {item["metadata"]["name"] for item in selected.documents}
    assert names == {"my-api", "my-api-published"}
    assert {*selected.project.services} == {"my_api"}


def test_an_unknown_service_is_an_error_that_lists_the_others(application):
    with pytest.raises(CtlError, match="no service wbe: the application has db, my-api, web"):
        select_services(application, ["wbe"])


@pytest.mark.parametrize("name", ["2048", "api.v2"])
def test_a_workload_can_be_selected_by_any_valid_name(name, tmp_path, monkeypatch):
    (tmp_path / "app.yaml").write_text(f"{pod(name, 'redis')}\n---\n{pod('db', 'redis')}")
    monkeypatch.chdir(tmp_path)
    selected = select_services(load_application(Selection(), tmp_path, set()), [name])
    assert [item["metadata"]["name"] for item in selected.documents] == [name]


def test_a_long_build_shows_its_time_and_step():
    build = Build(is_running=True, elapsed_s=65, step="step 2/3: RUN make     all")
    statuses = with_builds([], {"web": build, "worker": Build(is_running=True, elapsed_s=1, step="a")}, {})
    assert summary_lines(statuses, 80, 5) == ["1 web     building   1m5s step 2/3: RUN make all", "2 worker  building"]
    assert summary_lines(statuses, 80, 1) == ["1 web (building 1m5s) | 2 worker (building)"]


def test_the_step_of_a_build_outlasts_its_output():
    builder = Builder(None, None, "", True, lambda: None)
    job = _Job(None, "web", ["web"], started_at=time.monotonic() - 5)
    builder._jobs.append(job)
    output = LineWriter(lambda text: builder._log(job, text))
    Steps(output).show(SimpleNamespace(status="running", id="2/3", text="RUN make"))
    output.write("compiling\n" * 1000)
    build = builder.builds()["web"]
    assert build.step == "step 2/3: RUN make" and build.elapsed_s >= 5
