"""``ctl doctor`` on this host, and the warnings that ``ctl up`` derives from it."""

import json
import os
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from zipfile import ZipFile

import pytest

from knarr.ctl.admin.doctor import check_host
from knarr.ctl.local.doctor.environment import dependencies
from knarr.ctl.local.doctor.facts import Facts, installation
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import PORTS, Settings
from knarr.ctl.local.state.settings_file import write_settings

CTL = Path(sys.executable).with_name("ctl")


@pytest.mark.slow
@pytest.mark.root
def test_each_taken_port_is_an_error_with_a_command_that_can_be_typed(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, socket.socket() as first:
        port = taken.getsockname()[1]
        settings = Settings("vm", "127.0.0.1", port - PORTS["rest"], rest=True)
        write_settings(Layout(tmp_path), settings)
        # The API server's first port must not hide its second one. Without SO_REUSEADDR, this leaves the port to
        # another test that has reserved it.
        with suppress(OSError):
            first.bind(("127.0.0.1", settings.port("apiserver")))
            first.listen()
        command = [CTL, "--state-dir", tmp_path, "doctor", "-o", "json"]
        result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    document = json.loads(result.stdout)
    assert result.returncode == 1 and result.stderr == "" and document["ready"] is False
    text = f"(pid {os.getpid()}) is using port {port},"  # other processes may be using other ports
    [finding] = [item for item in document["findings"] if item["level"] == "error" and text in item["text"]]
    assert finding["check"] == "network-ports"
    assert finding["remedy"].startswith(f"ctl --state-dir {tmp_path} up --port-offset ")


def test_up_warns_about_a_proxy_that_applies_to_the_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    for name in ("NO_PROXY", "no_proxy", "https_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HTTPS_PROXY", "http://me:secret@proxy.test")
    check_host(LocalCluster(Layout(tmp_path), Settings("vm", "127.0.0.1")), starts_node=False)
    captured = capfd.readouterr()
    assert "warning: https_proxy also applies to the cluster's 10.244.0.0/16" in captured.err and captured.out == ""
    assert "\n  export NO_PROXY=" in captured.err and "secret" not in captured.err


@pytest.mark.slow
def test_the_suggested_command_installs_a_package_without_pip(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "my venv"], check=True)
    with ZipFile(tmp_path / "needed-2-py3-none-any.whl", "w") as wheel:
        wheel.writestr("needed.py", "")
        wheel.writestr("needed-2.dist-info/METADATA", "Metadata-Version: 2.1\nName: needed\nVersion: 2\n")
        wheel.writestr("needed-2.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        wheel.writestr("needed-2.dist-info/RECORD", "")
    monkeypatch.setattr(installation, "find_spec", lambda _: None)
    monkeypatch.setenv("PATH", str(tmp_path))  # without uv
    facts = Facts(Layout(tmp_path))
    facts.interpreter = str(tmp_path / "my venv/bin/python")
    facts.requirements = {"needed>=2": ""}
    [finding] = dependencies(facts)
    offline = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path)}
    subprocess.run(["/bin/sh", "-c", finding.remedy], env=os.environ | offline, check=True)
    subprocess.run([facts.interpreter, "-c", "import needed"], check=True)


BROKEN_DOCTOR = """
import importlib.abc, runpy, sys

class Broken(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path, target=None):
        if name == "knarr.ctl.local.doctor." + broken:
            raise AttributeError("planted")

broken = sys.argv.pop(1)
sys.meta_path.insert(0, Broken())
if broken == "a check":
    from knarr.ctl.local.doctor import clock
    clock.time = lambda facts: {}["planted"]
runpy.run_module("knarr.ctl", run_name="__main__")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "broken, failed, level",
    [
        ("a check", "clock-time", "warning"),
        ("clock", "clock-time", "error"),
        ("facts.network", "network-resolver", "error"),
        ("facts.installation", "python-dependencies", "error"),
    ],
)
def test_a_check_that_fails_is_reported_and_the_others_run(
    tmp_path: Path, broken: str, failed: str, level: str
) -> None:
    command = [sys.executable, "-c", BROKEN_DOCTOR, broken, "--state-dir", str(tmp_path), "doctor", "-o", "json"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert result.stderr == ""
    findings = {finding["check"]: finding for finding in json.loads(result.stdout)["findings"]}
    assert "planted" in findings[failed]["text"] and findings[failed]["level"] == level
    if broken != "facts.installation":  # which every check needs
        assert findings["kernel-version"]["level"] == findings["python-syscalls"]["level"] == "ok"
