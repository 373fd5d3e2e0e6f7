"""The systemd units, scripts and records of earlier releases run the installed version after an upgrade."""

import json
import os
import shlex
import sys
from importlib.util import find_spec

import pytest

from knarr.cri_runtime.engine import arguments
from knarr.ctl.admin.up import configure_boot
from knarr.ctl.envtest.assets import FAR_FUTURE_S, SETUP, default_directory, write_assets
from knarr.ctl.kind.scripts import write_scripts
from knarr.ctl.local.host import docker_socket, systemd
from knarr.ctl.local.host.stored_commands import update_stored_commands
from knarr.ctl.local.host.supervisor_client import supervisor
from knarr.ctl.local.state.layout import Layout

FORMER = ["knarr.ctl.local.service", "ctl.local.service", "ctl.lab.service"]


@pytest.fixture(autouse=True)
def calls(tmp_path, monkeypatch):
    """The arguments of each systemctl command. None of them is run."""
    calls = []
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(systemd, "UNITS", tmp_path)
    monkeypatch.setattr(systemd, "RUNNING", tmp_path)
    monkeypatch.setattr(systemd, "systemctl", lambda *words: calls.append(words))
    return calls


@pytest.mark.parametrize("is_user_unit", [False, True])
@pytest.mark.parametrize("module", FORMER)
def test_up_rewrites_the_module_in_both_units(tmp_path, monkeypatch, calls, module, is_user_unit):
    monkeypatch.setattr(systemd, "IS_USER_UNIT", is_user_unit)
    layout = Layout(tmp_path / "a state")
    expected = {
        tmp_path / systemd.unit_name(layout): systemd.unit_text(layout, supervisor(layout).argv, {"PYTHONPATH": "/a"}),
        tmp_path / "knarr-docker.service": docker_socket.units(layout)["service"],
    }
    for file, text in expected.items():
        file.write_text(text.replace("knarr.ctl.admin.service", module))
    for _ in range(2):
        with configure_boot(layout, None):
            assert {file: file.read_text() for file in expected} == expected
    assert calls == [("daemon-reload",)] * 2


def test_the_docker_unit_of_another_cluster_is_left_alone(tmp_path):
    text = docker_socket.units(Layout(tmp_path / "other"))["service"].replace("ctl.admin", "ctl.local")
    (tmp_path / "knarr-docker.service").write_text(text)
    update_stored_commands(Layout(tmp_path / "state"))
    assert (tmp_path / "knarr-docker.service").read_text() == text


def test_envtest_scripts_get_the_prefix_if_they_run_this_python(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", "")  # without kubectl, its script runs ctl
    expected = {path: path.read_text() for path in write_assets(default_directory()).iterdir()}
    for path, text in expected.items():
        path.write_text(text.replace(" -P -m knarr.", " -P -m "))
        os.utime(path, (FAR_FUTURE_S, FAR_FUTURE_S))
    other = default_directory().with_name("other") / "etcd"
    other.parent.mkdir()
    foreign = (default_directory() / "etcd").read_text().replace(shlex.quote(sys.executable), "/other/python")
    other.write_text(foreign)
    update_stored_commands(Layout(tmp_path / "state"))
    assert {path: path.read_text() for path in expected} == expected
    assert all(os.access(path, os.X_OK) for path in expected)
    assert (default_directory() / SETUP).stat().st_mtime == FAR_FUTURE_S
    assert other.read_text() == foreign


def test_the_docker_scripts_of_ctl_env_kind_get_the_new_module(tmp_path, monkeypatch):
    (tmp_path / "docker").write_text("#!/bin/sh\n")
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    expected = {path: path.read_text() for path in write_scripts().glob("**/docker")}
    for path, text in expected.items():
        path.write_text(text.replace("ctl.kind.docker_wrapper", "ctl.admin.kind.docker_wrapper"))
        assert path.read_text() != text
    update_stored_commands(Layout(tmp_path / "state"))
    assert {path: path.read_text() for path in expected} == expected
    assert [os.access(path, os.X_OK) for path in expected] == [True, True]


@pytest.mark.parametrize("former", ["ctl.container.aftercare", "knarr.ctl.container.aftercare"])
def test_the_record_of_a_pod_that_is_older_than_the_engine_gets_the_engine(tmp_path, former):
    layout = Layout(tmp_path / "state")
    record = layout.runtime_root / "records/sandboxes/a.json"
    record.parent.mkdir(parents=True)
    record.write_text(json.dumps({"id": former, "aftercare": ["-m", former, "unix:///a", str(tmp_path)]}))
    update_stored_commands(layout)
    assert json.loads(record.read_text()) == {"id": former, "aftercare": [*arguments("unix:///a", tmp_path)]}


@pytest.mark.parametrize(
    "module",
    [
        "knarr.ctl.admin.service",
        "knarr.ctl.local.host.restart_events",
        "knarr.ctl.outside",
        "knarr.cri_runtime.images.worker",
        "knarr.processes.forks",
        "knarr.proxy.worker",
        "knarr.proxy.ingress.server",
    ],
)
def test_a_running_cluster_of_the_previous_release_finds_the_modules_that_it_starts(module):
    assert find_spec(module)
