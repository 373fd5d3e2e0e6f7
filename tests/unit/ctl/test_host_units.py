"""A cluster removes only its own systemd units and its own link to the Docker socket."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from knarr.ctl.local.host import docker_socket, systemd
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout


@pytest.fixture(autouse=True)
def _host(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(systemd, "UNITS", tmp_path)
    monkeypatch.setattr(systemd, "RUNNING", tmp_path)
    monkeypatch.setattr(systemd, "IS_USER_UNIT", False)
    monkeypatch.setattr(docker_socket, "DEFAULT_SOCKET", tmp_path / "docker.sock")
    install(tmp_path / "systemctl", f'echo "$*" >> {tmp_path}/calls')


def install(path, script=""):
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


@pytest.mark.parametrize("obstacle", ["", "another cluster", "rootless", "dockerd", "socket"])
def test_the_default_socket_is_linked_only_if_docker_does_not_need_it(tmp_path, monkeypatch, obstacle):
    monkeypatch.setattr(docker_socket, "rootless_user", lambda: obstacle == "rootless")
    if obstacle == "dockerd":
        install(tmp_path / "dockerd")
    if obstacle == "socket":
        docker_socket.DEFAULT_SOCKET.touch()
    layout = SimpleNamespace(is_default=obstacle != "another cluster", engine_socket=tmp_path / "own")
    docker_socket.prepare(SimpleNamespace(layout=layout, settings=SimpleNamespace(docker_tcp="")))
    assert docker_socket.DEFAULT_SOCKET.is_symlink() is (not obstacle)


def test_a_tcp_socket_gets_certificates(tmp_path, monkeypatch):
    monkeypatch.setattr("knarr.ctl.local.host.docker_socket.ensure_docker_pki", ensure := MagicMock())
    cluster = SimpleNamespace(layout=Layout(tmp_path), settings=SimpleNamespace(docker_tcp="127.0.0.1:2376"))
    docker_socket.prepare(cluster)
    ensure.assert_called_once_with(cluster.layout.docker_pki, cluster.settings)


@pytest.mark.parametrize(("name", "is_own"), [("state-2", True), ("state", False), ("other", False)])
@pytest.mark.parametrize("units", [["service", "socket"], ["service"]])
def test_the_link_and_the_units_are_removed_only_by_their_cluster(tmp_path, name, is_own, units):
    owner = Layout(tmp_path / "state-2")
    docker_socket.DEFAULT_SOCKET.symlink_to(owner.engine_socket)
    for suffix in units:
        (tmp_path / f"{docker_socket.UNIT}.{suffix}").write_text(docker_socket.units(owner)[suffix])
    docker_socket.unlink(Layout(tmp_path / name))
    assert docker_socket.remove(Layout(tmp_path / name)) is is_own
    assert docker_socket.DEFAULT_SOCKET.is_symlink() is not is_own
    assert len([*tmp_path.glob(f"{docker_socket.UNIT}.*")]) == (0 if is_own else len(units))


@pytest.mark.parametrize(
    ("is_user_unit", "is_running", "calls"),
    [
        (False, True, ["stop UNIT", "disable --quiet UNIT", "daemon-reload"]),
        (False, False, ["disable --quiet UNIT"]),
        (True, True, ["--user disable --quiet UNIT", "--user daemon-reload", "--user stop UNIT"]),
    ],
)
def test_only_the_clusters_unit_is_stopped_and_removed(tmp_path, monkeypatch, is_user_unit, is_running, calls):
    monkeypatch.setattr(systemd, "IS_USER_UNIT", is_user_unit)
    monkeypatch.setattr(systemd, "RUNNING", tmp_path if is_running else tmp_path / "missing")
    monkeypatch.setattr(systemd, "STOP_TIMEOUT_S", 60)
    own, other = Layout(tmp_path / "é/b"), Layout(tmp_path / "é-b")
    for layout in (own, other):
        (tmp_path / systemd.unit_name(layout)).touch()
    assert systemd.unit_name(own).isascii()
    assert systemd.remove(own)
    assert (tmp_path / "calls").read_text().replace(systemd.unit_name(own), "UNIT").splitlines() == calls
    assert systemd.is_installed(other) and not systemd.is_usable(own)


@pytest.mark.parametrize(("output", "cause"), [("Access denied", "Access denied"), ("", "exit code 4")])
def test_a_unit_that_cannot_be_stopped_stays(tmp_path, monkeypatch, output, cause):
    monkeypatch.setattr(systemd, "STOP_TIMEOUT_S", 60)
    install(tmp_path / "systemctl", f"echo {output} >&2; exit 4")
    (tmp_path / systemd.unit_name(Layout(tmp_path))).touch()
    with pytest.raises(LocalClusterError, match=f": {cause}$"):
        systemd.remove(Layout(tmp_path))
    assert systemd.is_installed(Layout(tmp_path))


def test_the_stop_of_a_unit_has_a_time_limit(tmp_path, monkeypatch):
    monkeypatch.setattr("subprocess.run", run := MagicMock(return_value=SimpleNamespace(returncode=0)))
    (tmp_path / systemd.unit_name(Layout(tmp_path))).touch()
    systemd.remove(Layout(tmp_path))
    assert run.call_args_list[0].kwargs.get("timeout") == systemd.STOP_TIMEOUT_S
