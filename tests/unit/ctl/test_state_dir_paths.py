"""Which paths a state directory may have, how it is created, and what ``ctl env`` says about unusable endpoints."""

import os
import re
import shlex
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from knarr.ctl.client.config import target_of
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host.converge import check_paths
from knarr.ctl.local.host.runtime import ensure_runtime
from knarr.ctl.local.state import owned_files
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.location import read_location
from knarr.ctl.local.state.lock import locked_directory
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.ctl.main import run
from knarr.ctl.testkit.keeper import Keeper

SETTINGS = Settings("node", "127.0.0.1", rest=True)
UNUSABLE = {
    "a:b": "':' separates",
    "a#b": "misread '#'",
    "a?b": r"misread '\?'",
    "5%": "misread '%'",
    "a\nb": "misread",
}


@pytest.fixture
def short():
    with tempfile.TemporaryDirectory(dir="/tmp") as name:  # tmp_path may be too long for a socket
        yield Path(name)


def used(state_dir):
    """Create the files that show that a cluster has run in this directory."""
    layout = Layout(state_dir)
    layout.run.mkdir(parents=True)
    write_settings(layout, SETTINGS)
    layout.config.touch()
    read_location(layout).write()
    return layout


def check(state_dir):
    check_paths(LocalCluster(Layout(state_dir), SETTINGS), needs_kubectl=True)


@pytest.mark.parametrize(("name", "reason"), UNUSABLE.items())
def test_a_path_that_clients_misread_is_refused_unless_a_cluster_has_run_there(short, name, reason):
    with pytest.raises(CtlError, match=f"{reason}.*choose another directory"):
        check(short / name)
    used(short / "old").state_dir.rename(short / name)
    with pytest.raises(CtlError, match=reason):
        check(short / name)
    check(used(short / "kept" / name).state_dir)


def test_the_limit_of_a_new_path_is_that_of_dockers_socket_in_bytes(short):
    def of_length(length):
        return short / ("é" + "x" * (length - len(str(short)) - 3))

    check(of_length(91))
    with pytest.raises(CtlError, match=r"docker.sock is too long for a socket \(108 bytes"):
        check(of_length(92))
    check(used(of_length(94)).state_dir)
    with pytest.raises(CtlError, match=r"cri\.sock is too long"):
        check(used(of_length(95)).state_dir)


def test_the_runtime_refuses_a_path_before_it_creates_anything(short):
    with pytest.raises(CtlError, match="misread '#'"):
        ensure_runtime(Layout(short / "a#b" / "state"))
    assert not any(short.iterdir())


def test_a_relative_path_is_made_absolute(short, monkeypatch):
    monkeypatch.chdir(short)
    assert Context(state_dir="./state").layout.runtime_endpoint == f"unix://{short.resolve()}/state/run/cri.sock"


@pytest.mark.parametrize("name", [*UNUSABLE, "é" * 6, "a,b"])
def test_a_test_cluster_avoids_a_temporary_directory_that_clients_misread(monkeypatch, name):
    parent = f"/tmp/tmp-dir/{name}"
    monkeypatch.setattr(tempfile, "tempdir", parent)
    assert Keeper.temporary().directory.parent == Path(parent if name == "a,b" else "/tmp")


def test_a_suggested_command_quotes_the_path(short):
    state_dir = short / "it's $new"
    with pytest.raises(CtlError) as raised:
        target_of(Context(state_dir=state_dir))
    command = re.search("start one with '(.*)', or", str(raised.value))[1]
    assert shlex.split(command) == ["ctl", "--state-dir", str(state_dir), "up"]


@pytest.mark.parametrize(("user", "mode"), [(0, 0o755), (1000, 0o700)])
def test_only_roots_state_directory_is_open_to_others(tmp_path, monkeypatch, user, mode):
    monkeypatch.setattr("knarr.ctl.lib.directories.rootless_user", lambda: user)
    with locked_directory(tmp_path / "state"):
        assert (tmp_path / "state").stat().st_mode & 0o777 == mode


@pytest.mark.parametrize("is_cache_usable", [True, False])
def test_another_cluster_does_not_create_the_default_state_directory(tmp_path, is_cache_usable):
    script = """
import os, pathlib
os.geteuid = lambda: 54321  # a user without a runtime directory
from knarr.ctl.local.state import reservations
reservations.reserve("knarr3", pathlib.Path.home())
print(reservations.is_reserved("knarr3"))
"""
    if not is_cache_usable:
        (tmp_path / ".cache").touch()
    environment = {name: value for name, value in os.environ.items() if not name.startswith("XDG_")}
    output = subprocess.check_output([sys.executable, "-c", script], env=environment | {"HOME": str(tmp_path)})
    assert output.decode().strip() == str(is_cache_usable)
    assert [path.name for path in tmp_path.iterdir()] == [".cache"]


def test_old_reservations_belong_to_knarr_only_in_the_default_directory(tmp_path, monkeypatch):
    (tmp_path / "run-networks").mkdir()
    with pytest.raises(CtlError, match="it contains run-networks"):
        owned_files.check_unused(Layout(tmp_path))
    monkeypatch.setattr(Layout, "is_default", True)
    owned_files.check_unused(Layout(tmp_path))


def test_env_names_the_command_that_starts_a_stopped_engine(short, capsys):
    layout = used(short / "a b")
    flag = f"--state-dir={layout.state_dir}"
    with socket.socket(socket.AF_UNIX) as runtime:
        runtime.bind(str(layout.runtime_socket))
        runtime.listen()
        assert not run(["env", flag])
        running = capsys.readouterr()
    assert running.err == ""
    assert not run(["env", flag])  # the socket's file is still there, as after a crash
    stopped = capsys.readouterr()
    assert stopped.out == running.out
    assert f"'ctl --state-dir '{layout.state_dir}' container system info' starts the Docker engine" in stopped.err
    run(["env", "--docker", flag])
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(("name", "reason"), UNUSABLE.items())
def test_env_warns_about_a_path_that_clients_misread(short, capsys, name, reason):
    run(["env", f"--state-dir={used(short / name).state_dir}"])
    assert re.search(f"{reason}.*move the state directory", capsys.readouterr().err)
