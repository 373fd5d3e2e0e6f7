"""The demo tests the main workflow: ten steps with their own checks, and a final check for leaks."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

pytestmark = [pytest.mark.root, pytest.mark.serial, pytest.mark.timeout(400)]
USER_ENVIRONMENT = {
    "CONTAINER_RUNTIME_ENDPOINT": "unix:///nonexistent",
    **dict.fromkeys(("http_proxy", "https_proxy"), "127.0.0.1:1"),
}
"""Settings of a user that must not reach the demo's cluster."""


@pytest.fixture
def state_dir() -> Iterator[Path]:
    """A short path, because it contains Unix sockets."""
    directory = Path(tempfile.mkdtemp(prefix="knarr-demo-", dir="/tmp"))
    yield directory
    shutil.rmtree(directory, ignore_errors=True)


@pytest.mark.root
def test_the_demo_succeeds_and_leaves_nothing(state_dir: Path) -> None:
    result = subprocess.run(
        [sys.executable, "-m", "knarr.ctl", "--state-dir", str(state_dir), "demo"],
        env={**os.environ, **USER_ENVIRONMENT},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=380,
    )
    assert result.returncode == 0, result.stdout
    assert "All 10 steps passed" in result.stdout
    assert f"nothing is left outside {state_dir}" in result.stdout
    assert "http_proxy_mapper" not in result.stdout  # gRPC's complaint about the user's proxy
    assert not state_dir.exists()
