"""How Docker's clients find the engine, and what ``ctl`` reports about their settings."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from docker import ContextAPI

from knarr.ctl.lib.defaults import USER_VARIABLE
from knarr.ctl.testkit.environment import docker_variables

pytestmark = pytest.mark.slow

CONFIG = '{"currentContext": "work"}'


@pytest.fixture(autouse=True)
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("KNARR_STATE_DIR", str(tmp_path / "s"))
    (path := tmp_path / "config.json").write_text(CONFIG)
    ContextAPI.create_context("work", host=f"unix://{tmp_path}/work.sock")
    return path


def ctl(command: str, **variables: str) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-m", "knarr.ctl", *command.split()]
    return subprocess.run(argv, env=os.environ | variables, capture_output=True, text=True, check=False)


def test_docker_py_reads_the_context_and_the_current_one_stays(config: Path) -> None:
    assert [ctl("container context").returncode for _ in range(2)] == [0, 0]
    assert f"DOCKER_HOST={ContextAPI.get_context('knarr').Host}\n" in ctl("env --docker").stdout
    assert config.read_text() == CONFIG


@pytest.mark.parametrize(("name", "error"), [("work", "already exists"), ("default", "valid"), ("a/b", "valid")])
def test_other_contexts_are_not_replaced(name: str, error: str) -> None:
    result = ctl(f"container context --name {name}")
    assert result.returncode == 1 and error in result.stderr
    assert ContextAPI.get_context("work").Host.endswith("work.sock")


@pytest.mark.parametrize("command", ["container ps", "image ls"])
def test_only_a_context_of_another_engine_causes_a_warning(command: str) -> None:
    ctl("container context")
    for name, warnings in {"work": 1, "missing": 1, "knarr": 0}.items():
        assert ctl(command, DOCKER_CONTEXT=name).stderr.count("DOCKER_CONTEXT") == warnings


@pytest.mark.parametrize(("header", "warnings"), [("X-Team", 1), ("User-Agent", 0)])
def test_custom_headers_cause_a_warning(config: Path, header: str, warnings: int) -> None:
    config.write_text(json.dumps({"HttpHeaders": {header: "value"}}))
    assert ctl("container ps").stderr.count("HttpHeaders") == warnings


def test_without_root_testcontainers_is_pointed_to_loopback() -> None:
    output = ctl("env --docker", **{USER_VARIABLE: "4321"}).stdout
    assert "TESTCONTAINERS_HOST_OVERRIDE=127.0.0.1" in output and "TESTCONTAINERS_CONNECTION_MODE=docker_host" in output


def test_without_root_tox_docker_is_pointed_to_loopback(tmp_path: Path) -> None:
    assert "export TOX_DOCKER_GATEWAY=127.0.0.1\n" in ctl("env --docker", **{USER_VARIABLE: "4321"}).stdout
    assert docker_variables(tmp_path / "docker.sock", tmp_path)["TOX_DOCKER_GATEWAY"] == "127.0.0.1"
