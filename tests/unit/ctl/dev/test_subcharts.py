"""That helm renders the current subcharts, and which edits count as a change of a release."""

import json
import shutil
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
from support.dev_plans import deployed, plan_of, write

from knarr.ctl.client.helm.program import run_helm
from knarr.ctl.client.objects.charts import NO_CLUSTER, Release, preview, with_name
from knarr.ctl.dev.project import subcharts
from knarr.ctl.dev.project.charts import sources_of
from knarr.ctl.dev.project.subcharts import refresh_subcharts
from knarr.ctl.dev.targets.pods.helm.changes import hash_sources, renders_the_same
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.progress import warn

pytestmark = pytest.mark.needs("helm")
RELEASE = Release(NO_CLUSTER, "default", "r", chart="top")


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    warn.cache_clear()


def settings(name, **data):
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}


def chart(name, text="one", version="1.0.0", repository="", **needs):
    dependencies = [
        {"name": other, "version": constraint, "repository": repository or f"file://../{other}"}
        for other, constraint in needs.items()
    ]
    metadata = {"apiVersion": "v2", "name": name, "version": version, "dependencies": dependencies}
    write({f"{name}/Chart.yaml": json.dumps(metadata), f"{name}/templates/a.yaml": json.dumps(settings(name, k=text))})


def rendered(may_change=True):
    refresh_subcharts(Path("top"), may_change)
    return {item["metadata"]["name"]: item["data"]["k"] for item in preview(RELEASE).objects}


def archives():
    return sorted(path.name for path in Path("top/charts").iterdir())


def test_an_edit_in_a_nested_local_subchart_is_watched_and_rendered(capsys):
    chart("top", middle="1.0.0")
    chart("middle", leaf="*")
    chart("leaf")
    assert rendered()["leaf"] == "one"
    before = hash_sources(RELEASE)
    capsys.readouterr()
    assert rendered()["leaf"] == "one"
    assert (capsys.readouterr().err, hash_sources(RELEASE)) == ("", before)
    chart("leaf", "two")
    assert Path("leaf").resolve() in {path.parent for path in sources_of(RELEASE)}
    assert hash_sources(RELEASE) != before
    assert rendered(may_change=False)["leaf"] == "one"
    assert "has an older leaf" in capsys.readouterr().err
    assert rendered()["leaf"] == "two"


def test_a_new_version_replaces_only_the_archives_of_that_subchart():
    chart("top", part="*")
    chart("part")
    chart("part-extra")
    run_helm(["package", "part-extra", "--destination=top/charts"], NO_CLUSTER)
    rendered()
    chart("part", "two", "2.0.0")
    assert rendered() == {"top": "one", "part": "two", "part-extra": "one"}
    assert archives() == ["part-2.0.0.tgz", "part-extra-1.0.0.tgz"]


@pytest.fixture
def repository(tmp_path):
    """Has the versions 1.0.0 and 1.1.0 of the chart part."""
    for version in ("1.0.0", "1.1.0"):
        chart("part", version, version)
        run_helm(["package", "part", "--destination=served"], NO_CLUSTER)
    run_helm(["repo", "index", "served"], NO_CLUSTER)
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path / "served")
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        (thread := Thread(target=server.serve_forever, args=(0.01,))).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


def test_a_downloaded_subchart_follows_its_version_or_a_warning_names_it(repository, capsys):
    chart("top", repository=repository, part="1.0.0")
    assert rendered()["part"] == "1.0.0"
    old = Path("top/charts/part-1.0.0.tgz").read_bytes()
    chart("top", repository=repository, part="^1.1.0")
    assert rendered()["part"] == "1.1.0"
    chart("top", repository=repository, part="*")
    run_helm(["dependency", "update", "top"], NO_CLUSTER)
    Path("top/charts/part-1.1.0.tgz").unlink()  # as if another developer had updated the lock file
    Path("top/charts/part-1.0.0.tgz").write_bytes(old)
    assert rendered()["part"] == "1.1.0"
    assert "Warning" not in capsys.readouterr().err
    shutil.rmtree("served")
    chart("top", repository=repository, part="1.0.0")
    assert rendered()["part"] == "1.1.0"
    assert "lacks the requested version of part" in capsys.readouterr().err
    chart("top")
    assert "part" in rendered()
    assert "part-1.1.0.tgz is still deployed" in capsys.readouterr().err


def test_a_dead_repository_is_named_with_its_cause_and_the_file_to_edit(repository):
    chart("top", repository=repository, part="1.0.0")
    rendered()
    shutil.rmtree("top/charts")
    shutil.rmtree("served")
    with pytest.raises(
        CtlError, match=f"{repository} of part cannot be read: .*404.*\n.*VPN.*\n.*\n.*its URL in top/Chart"
    ):
        rendered()


@pytest.mark.parametrize(
    ("files", "step"),
    [
        (
            {"Dockerfile": "FROM a\nEXPOSE 3000"},
            """echo 'services: {app: {build: ., ports: ["3000:3000"]}}' > compose.yaml""",
        ),
        ({"docker/compose.yml": "services: {a: {build: ..}}"}, "ctl dev -f docker/compose.yml"),
    ],
)
def test_a_registry_that_refuses_comes_with_a_step_for_members_and_one_for_strangers(repository, files, step):
    address = repository.removeprefix("http://")
    chart("top", repository=f"oci://{address}/charts", part="1.0.0")
    with pytest.raises(CtlError) as error:
        plan_of(files, files=["top"])
    assert f"helm registry login {address}\n" in str(error.value)
    assert step in str(error.value).splitlines()[2]


def test_a_dry_run_fetches_missing_dependencies_into_a_copy(repository):
    chart("top", middle="1.0.0")
    chart("middle", repository=repository, part="1.0.0")
    before = {*Path().rglob("*")}
    assert sorted(deployed(plan_of({}, files=["top"]))) == ["middle", "part", "top"]
    assert {*Path().rglob("*")} == before
    shutil.rmtree("served")
    with pytest.raises(CtlError, match="the dependencies of middle are missing"):
        plan_of({}, files=["top"])


def test_a_dry_run_does_not_change_a_dependency_with_an_absolute_path(repository):
    chart("top", repository=f"file://{Path('middle').absolute()}", middle="1.0.0")
    chart("middle", repository=repository, part="1.0.0")
    with pytest.raises(CtlError, match="helm dependency build"):
        plan_of({}, files=["top"])
    assert not Path("middle/charts").exists()


def test_a_lock_file_is_rewritten_only_after_a_dependency_changes(repository, capsys):
    def is_rewritten(*dependencies):
        metadata = {"apiVersion": "v2", "name": "top", "version": "1.0.0", "dependencies": dependencies}
        write({"top/Chart.yaml": json.dumps(metadata)})
        shutil.rmtree("top/charts", ignore_errors=True)
        refresh_subcharts(Path("top"), may_change=True)
        return "helm dependency update" in capsys.readouterr().err

    chart("leaf")
    part = {"alias": "other", "name": "part", "version": ">=1.0.0 <2", "repository": repository}
    leaf = {"name": "leaf", "version": "*", "repository": "file://../leaf"}
    assert not is_rewritten(part, leaf)
    assert not is_rewritten(part, leaf)
    chart("leaf", version="2.0.0")
    assert is_rewritten(part, leaf)
    assert is_rewritten(part | {"condition": "other.on"}, leaf)


def test_a_locked_version_that_cannot_be_downloaded_is_not_replaced_by_another(repository):
    chart("top", repository=repository, part="*")
    rendered()
    lock = Path("top/Chart.lock").read_text("utf-8")
    shutil.rmtree("top/charts")
    Path("served/part-1.1.0.tgz").unlink()
    run_helm(["repo", "index", "served"], NO_CLUSTER)
    with pytest.raises(CtlError, match="the dependencies of top are missing"):
        rendered()
    assert Path("top/Chart.lock").read_text("utf-8") == lock


@pytest.mark.parametrize(
    ("new", "again", "is_same"),
    [
        ({"a": "1", "random": "x"}, None, True),
        ({"a": "1", "random": "y"}, {"a": "1", "random": "z"}, True),
        ({"a": "1", "random": "deployed"}, None, True),
        ({"a": "2", "random": "y"}, {"a": "2", "random": "z"}, False),
        ({"random": "x"}, None, False),
    ],
)
def test_only_generated_values_may_differ_in_an_unchanged_release(new, again, is_same):
    old = [settings("a", a="1", random="x")]
    deployed = [settings("a", a="1", random="deployed")]
    assert renders_the_same(old, [settings("a", **new)], deployed, lambda: [settings("a", **again)]) is is_same


@pytest.mark.parametrize(
    ("existing", "repository_url", "may_change", "has_one_source", "expected"),
    [
        ("part-1.0.0.tgz part-2.0.0.tgz", "file://../part", True, True, "part-2.0.0.tgz"),
        ("part-1.0.0.tgz", "file://../part", True, False, "part-1.0.0.tgz part-2.0.0.tgz"),
        ("part-1.0.0.tgz", "file://../part", False, True, "part-1.0.0.tgz"),
        ("part-1.0.0.tgz", "https://charts.test", True, True, "part-1.0.0.tgz"),
        ("part-db-1.0.0.tgz", "file://../part", True, True, "part-2.0.0.tgz part-db-1.0.0.tgz"),
        ("part/Chart.yaml", "file://../part", True, True, "part"),
    ],
)
def test_only_older_archives_of_the_same_local_chart_are_replaced(
    monkeypatch, capsys, existing, repository_url, may_change, has_one_source, expected
):
    def package(words, _cluster):
        Path(words[1].removeprefix("--destination="), "part-2.0.0.tgz").touch()

    monkeypatch.setattr(subcharts, "run_helm", package)
    monkeypatch.setattr(subcharts, "read_archive", Path.exists)
    chart("part", version="2.0.0")
    write({f"top/charts/{name}": "" for name in existing.split()})
    subcharts._package(Path("top"), subcharts.Dependency("part", "*", repository_url, ""), may_change, has_one_source)
    assert archives() == expected.split()
    assert ("run helm dependency update top" in capsys.readouterr().err) is not may_change


@pytest.mark.parametrize("progress", ["Pulled: a.test/top:1\nDigest: sha256:0\n", "Saving 1 charts\nNote: a: b\n"])
def test_progress_before_the_output_of_helm_is_skipped(monkeypatch, progress):
    chart("top")
    expected = rendered()
    run_helm(["package", "top"], NO_CLUSTER)
    monkeypatch.setattr("knarr.ctl.client.objects.charts.run_helm", lambda *args: progress + run_helm(*args))
    assert rendered() == expected
    assert with_name(Release(NO_CLUSTER, "default", chart="top-1.0.0.tgz")).name == "top"
