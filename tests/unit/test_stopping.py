"""An interrupted test run tears down its fixtures."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support.waiting import until

TESTS = Path(__file__).parents[1]
SUITE = """
import os, subprocess, pytest

def step(name):
    wait = "touch waiting; until [ -e proceed ]; do sleep 0.05; done;" * (name == os.environ["KNARR_TEST_STEP"])
    subprocess.run(f"{wait} echo {name} >>steps", shell=True, check=True)

@pytest.fixture
def cluster():
    step("setup")
    yield
    step("teardown")

def test_first(cluster): step("test")
def test_second(): step("second")
"""
WORKER = ["-p", "xdist.plugin", "-n1"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "send", "number", "step", "completed"),
    [
        ([], os.killpg, signal.SIGTERM, "test", "setup teardown"),
        ([], os.kill, signal.SIGINT, "setup", "setup teardown"),
        (WORKER, os.kill, signal.SIGTERM, "test", "setup teardown"),
        (WORKER, os.killpg, signal.SIGINT, "teardown", "setup test teardown"),
    ],
)
def test_a_signal_interrupts_the_test_but_no_fixture(tmp_path, flags, send, number, step, completed):
    shutil.copy(TESTS / "conftest.py", tmp_path)
    (tmp_path / "support").symlink_to(TESTS / "support")
    (tmp_path / "test_a.py").write_text(SUITE)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", *flags, "test_a.py"]
    environment = os.environ | {"PYTEST_ADDOPTS": "", "KNARR_TEST_STEP": step}
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stderr=subprocess.PIPE, process_group=0) as run:
        try:
            until((tmp_path / "waiting").exists, timeout_s=100)
            send(run.pid, number)
            if flags:
                assert any(line.startswith(b"Waiting") for line in run.stderr)
            if step == "test":
                run.wait()
        finally:
            (tmp_path / "proceed").touch()
        assert run.wait() == pytest.ExitCode.INTERRUPTED
    assert (tmp_path / "steps").read_text().split() == completed.split()
