"""On an imitation of macOS, the client, envtest and the fixture without containers work, and all else says why not."""

import json
import subprocess
import sys
from base64 import b64encode
from pathlib import Path

import pytest
from support.envtest import ControlPlane
from support.waiting import until

from knarr.ctl.envtest.assets import write_assets

SUITE = """
def test_app(knarr, knarr_session):
    knarr.ctl("create", "deployment", "web", "--image=web:1")
    knarr.ctl("rollout", "status", "deployment/web")
    assert "process_cpu_seconds_total" in knarr.ctl("get", "--raw", "/metrics")
    knarr_session.save("saved")
"""


@pytest.fixture(autouse=True)
def macos(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).with_name("macos")), prepend=":")
    monkeypatch.chdir(tmp_path)


def python(*words: str, code: int = 0) -> str:
    result = subprocess.run([sys.executable, *words], capture_output=True, text=True, check=False)
    assert result.returncode == code, result.stdout + result.stderr
    return result.stderr if code else result.stdout


@pytest.mark.slow
def test_the_fixture_runs_a_deployment_and_its_snapshot_starts() -> None:
    Path("test_app.py").write_text(SUITE)
    python("-m", "pytest", "--disable-plugin-autoload", "-p", "knarr.pytest_plugin", "--knarr-no-containers")
    command = [sys.executable, "-m", "knarr.ctl", "get", "deployments", "-A"]
    assert "1/1" in python("-m", "knarr.ctl", "test-cluster", "--snapshot=saved", "--", *command)


@pytest.mark.slow
def test_envtest_serves_a_client_whose_embedded_key_does_not_stay_on_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ControlPlane(write_assets(tmp_path / "assets"), KNARR_ENVTEST_CONTROLLERS="*") as api:
        monkeypatch.setenv("TMPDIR", str(tmp_path))
        ca, cert, key = (b64encode(path.read_bytes()).decode() for path in (api.ca, *api.admin))
        config = {
            "clusters": [{"name": "a", "cluster": {"server": api.url, "certificate-authority-data": ca}}],
            "users": [{"name": "a", "user": {"client-certificate-data": cert, "client-key-data": key}}],
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        }
        Path("config").write_text(json.dumps({**config, "current-context": "a"}))
        assert (
            python("-m", "knarr.ctl", "--kubeconfig=config", "get", "services", "-o", "name") == "service/kubernetes\n"
        )
    until(lambda: not [*tmp_path.glob("knarr-credentials-*")])


def test_every_other_command_than_those_for_linux_loads() -> None:
    python("-c", "from knarr.ctl.main import *; [help_of([name]) for name in ROOT.commands.keys() - LINUX_COMMANDS]")


@pytest.mark.parametrize(
    "command",
    [
        *("ctl doctor", "ctl up", "ctl container run a", "ctl test-cluster -- true", "control kubelet", "proxy"),
        *("ctl test-cluster --no-containers --kubernetes=./bin -- true", "cri_runtime"),
    ],
)
def test_the_rest_reports_that_it_needs_linux(command: str) -> None:
    message = python("-m", *command.split(), code=1)
    assert "Traceback" not in message and "needs Linux, and this is macOS" in message
    assert "docs/start/macos.md" in message
