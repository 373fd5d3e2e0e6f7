"""Docker's API for one test run: its environment, its docker command, and its reports. No engine starts here."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from support.waiting import until

from knarr.containers.exit_records import DIRECTORY, ExitRecord
from knarr.cri_runtime.images.sharing import Sharing
from knarr.ctl.client.images.run_cache import cache_directory, prune_cache
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.testkit.docker_run import DockerRun
from knarr.ctl.testkit.environment import PROPERTIES, client_environment, hide_other_daemon, user_state_dir
from knarr.ctl.testkit.keeper import Keeper


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "user").mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "user"))
    monkeypatch.setenv("KNARR_STATE_DIR", str(tmp_path / "state"))
    return tmp_path / "user"


def test_a_run_that_never_connects_starts_nothing_and_leaves_nothing(home: Path) -> None:
    with closing(DockerRun.start()) as run:
        assert (run.directory / "docker.sock").stat().st_mode & 0o777 == 0o600
        with client_environment(run.env):
            assert user_state_dir() == home.with_name("state")
            assert DockerRun.inherited().directory == run.directory
            os.environ["PYTEST_CURRENT_TEST"] = "a test that runs pytest"
            assert DockerRun.inherited() is None
        assert not (run.directory / "state").exists()
    assert not run.directory.exists()
    assert [*home.iterdir()] == []


def ask(run: DockerRun, request: str) -> tuple[int, dict[str, object]]:
    """Send a request to the run's socket, and return the status and the body of the response."""
    with socket.socket(socket.AF_UNIX) as client, client.makefile("rb") as response:
        client.connect(run.host.removeprefix("unix://"))
        client.sendall(f"{request} HTTP/1.1\r\n\r\n".encode())
        head, body = response.read().split(b"\r\n\r\n")
    return int(head.split()[1]), json.loads(body)


def test_clients_learn_why_the_engine_did_not_start_and_seek_no_other(home: Path) -> None:
    catalog = home.with_name("state") / "cri/images/catalog.json"
    catalog.parent.mkdir(parents=True)
    catalog.write_text("damaged")
    with closing(DockerRun.start()) as run:
        # If its probe fails, Testcontainers goes on to /var/run/docker.sock.
        probes = [ask(run, request) for request in ("GET /info", "GET /v1.44/info", "GET /_ping", "GET /v1.44/_ping")]
        (reason,) = run.warnings()
        assert "is not a valid catalog" in reason
        assert [(status, body["Warnings"]) for status, body in probes] == [(200, [reason])] * 4
        for request in ("GET /version", "GET /images/info/json", "POST /containers/create"):
            assert ask(run, request) == (500, {"message": reason})


def test_an_invalid_limit_is_refused_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KNARR_TEST_IMAGES_MAX_SIZE", "lots")
    with pytest.raises(CtlError, match="KNARR_TEST_IMAGES_MAX_SIZE=lots is invalid: a size such as 512m"):
        DockerRun.start()


@pytest.mark.parametrize(
    ("script", "is_replaced"), [(None, True), ('#!/bin/sh\nexec podman "$@"', True), ("#!/bin/sh\n", False)]
)
def test_only_a_missing_docker_command_is_provided(home, monkeypatch, script, is_replaced) -> None:
    if script:
        (home / "docker").write_text(script)
        (home / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(home))
    with closing(DockerRun.start()) as run:
        assert run.env["PATH"] == f"{run.directory}/bin:{home}"
        assert (run.directory / "bin/docker").exists() == is_replaced


@pytest.mark.parametrize("line", ["tc.host=tcp://127.0.0.1:1", "  tc.host : tcp://127.0.0.1:1", "docker.tls.verify=1"])
def test_testcontainers_gets_a_home_without_the_other_daemon(home: Path, tmp_path: Path, line: str) -> None:
    (home / PROPERTIES).write_text("# tc.host=off\nhub.image.name.prefix=a/\n")
    cleanup = ExitStack()
    assert hide_other_daemon(tmp_path, cleanup) == {}
    (home / PROPERTIES).write_text(f"{line}\nhub.image.name.prefix=a/\n")
    (home / ".docker").mkdir()
    other = Path(hide_other_daemon(tmp_path, cleanup)["HOME"])
    assert (other / PROPERTIES).read_text() == "hub.image.name.prefix=a/\n"
    assert (other / ".docker").samefile(home / ".docker")
    (other / "report").write_text("the run's")
    (other / ".saved").write_text("the run's")
    (home / ".saved").write_text("the user's")
    cleanup.close()
    assert line in (home / PROPERTIES).read_text()
    new = {path.name for path in home.iterdir() if path.is_file() and path.read_text() == "the run's"}
    assert new == {"report", ".saved.new"} and not os.path.lexists(home / ".docker.new")


def test_a_report_omits_the_removed_containers_of_earlier_tests(tmp_path: Path) -> None:
    state = tmp_path / "state"
    (state / DIRECTORY).mkdir(parents=True)
    (state / "containers/shared").mkdir(parents=True)
    for name, code, finished_ns in (("earlier", 1, 1), ("shared", 2, 2), ("stopped", 137, 3)):
        (state / DIRECTORY / f"{name}.json").write_text(
            ExitRecord(name, name, "a:1", code, finished_ns, "x\n").encode()
        )
    assert DockerRun(Keeper(tmp_path, 0)).exited_containers(since_ns=3) == (
        "Container shared (a:1) exited with code 2:\nx\n\nContainer stopped (a:1) exited with code 137:\nx"
    )


def test_pruning_empties_the_cache_unless_a_test_prunes_its_own_runtime(home: Path, monkeypatch) -> None:
    blob = cache_directory() / "blobs/sha256-0"
    blob.parent.mkdir(parents=True)
    blob.write_text("data")
    Sharing().write(home / "run/cri/images")
    with monkeypatch.context() as patch:
        patch.setenv("KNARR_STATE_DIR", str(home / "run"))
        assert prune_cache() == 0
    assert blob.exists()
    assert prune_cache() == 4
    assert not blob.exists()
    blob.write_text("other")
    monkeypatch.delenv("KNARR_STATE_DIR")
    assert prune_cache() == 5


def test_pruning_warns_if_it_cannot_empty_the_cache(home: Path, capsys) -> None:
    (cache_directory() / "blobs").mkdir(parents=True)
    (cache_directory() / "lock").mkdir()
    assert prune_cache() == 0
    assert "cannot empty the image cache" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "expected"),
    [(["-m", "pytest"], "True"), (["-c", "import pytest, sys; pytest.main(sys.argv[1:])"], "False")],
)
def test_the_socket_outlasts_exit_handlers_only_in_the_pytest_command(tmp_path: Path, start, expected) -> None:
    handler = "atexit.register(lambda: print(path, os.path.exists(path)))"
    (tmp_path / "conftest.py").write_text(f"import atexit, os\npath = os.environ['DOCKER_HOST'][7:]\n{handler}")
    argv = [sys.executable, *start, "-p", "knarr.pytest_plugin", "--knarr-docker"]
    env = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    del env["PYTEST_CURRENT_TEST"]
    output = subprocess.run(argv, cwd=tmp_path, env=env, capture_output=True, text=True, check=False).stdout
    path, existed = output.split()[-2:]
    assert existed == expected
    until(lambda: not Path(path).parent.exists(), "the run's removal")


@pytest.mark.slow
def test_importing_a_client_starts_the_engine(home: Path) -> None:
    catalog = home.with_name("state") / "cri/images/catalog.json"
    catalog.parent.mkdir(parents=True)
    catalog.write_text("damaged")  # the start then ends early, with a warning
    test = """
import docker, os, time
def test_a():
    while not os.path.exists(os.path.dirname(os.environ["KNARR_STATE_DIR"]) + "/warnings"):
        time.sleep(0.05)
"""
    (home / "test_a.py").write_text(test)
    argv = [sys.executable, "-m", "pytest", "-p", "knarr.pytest_plugin", "--knarr-docker"]
    env = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run(argv, cwd=home, env=env, capture_output=True, check=True, timeout=100)


def test_a_release_reports_a_keeper_that_was_killed(home: Path) -> None:
    run = DockerRun.start()
    os.kill(run._keeper._pid, signal.SIGKILL)
    os.waitid(os.P_PID, run._keeper._pid, os.WEXITED | os.WNOWAIT)
    with pytest.raises(CtlError, match="was not removed completely"):
        run.release()
    shutil.rmtree(run.directory)


CONNECT = "import docker; docker.DockerClient('unix://' + __file__ + '.sock')"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "code", "hints"),
    [
        ("test_a.py", f"def test_a(): {CONNECT}\ndef test_b(): {CONNECT}", 1),
        ("test_a.py", CONNECT, 1),
        ("conftest.py", CONNECT, 1),
        ("test_a.py", "def test_a():\n    'Cannot connect to the Docker daemon'\n    assert False", 0),
    ],
)
def test_the_option_is_suggested_once_if_no_daemon_answers(tmp_path: Path, file: str, code: str, hints: int) -> None:
    (tmp_path / file).write_text(code)
    argv = [sys.executable, "-m", "pytest", "-p", "knarr.pytest_plugin"]
    env = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    result = subprocess.run(argv, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert result.returncode != 0
    assert (result.stdout + result.stderr).count("--knarr-docker") == hints


def test_a_conftest_can_add_the_options_with_only_a_parser():
    from knarr.pytest_plugin import pytest_addoption

    parser = pytest.Parser(_ispytest=True)
    pytest_addoption(parser)
    assert parser.parse(["--knarr-docker"]).knarr_docker is True
