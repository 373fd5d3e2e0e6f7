"""A command decides and acts under the cluster's lock, because another command may run while it waits."""

import fcntl
import os
import shutil
from contextlib import ExitStack, nullcontext
from types import SimpleNamespace

import pytest

from knarr.ctl.admin import down, join, leave, service
from knarr.ctl.lab import lab as labs
from knarr.ctl.local.host import systemd
from knarr.ctl.local.host.port_offset import free_port
from knarr.ctl.local.host.rootless import namespaces
from knarr.ctl.local.membership import controlplane, members
from knarr.ctl.local.state import lock, reservations
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import exclusive
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings, write_settings
from knarr.ctl.main import run

MEMBERS = "a=https://127.0.0.1:1,b=https://127.0.0.2:1"


@pytest.fixture
def layout(tmp_path, monkeypatch):
    """A state directory whose commands neither enter namespaces nor change the host."""
    monkeypatch.setattr(reservations, "TABLE", tmp_path / "networks")
    monkeypatch.setattr(systemd, "UNITS", tmp_path / "units")
    for module in (namespaces, members):
        monkeypatch.setattr(module, "inside", lambda *_, **__: nullcontext())
    for module in (down, join, leave, service):
        monkeypatch.setattr(module, "bring_down", lambda layout, *_, **__: bool(read_settings(layout)))
    layout = Layout(tmp_path / "state")
    layout.state_dir.mkdir()
    layout.lock.touch()
    return layout


@pytest.fixture
def while_waiting(monkeypatch):
    """Return a function that registers what another command does just before the next lock is granted."""
    steps = []
    flock = fcntl.flock

    def delayed(file, operation):
        if operation & fcntl.LOCK_EX and steps:
            steps.pop()()
        flock(file, operation)

    monkeypatch.setattr(fcntl, "flock", delayed)
    yield steps.append
    assert not steps, "no lock was taken"


def create(layout, **settings):
    write_settings(layout, Settings("a", "127.0.0.1", **settings))


def ctl(layout, *words):
    run([f"--state-dir={layout.state_dir}", *words])


def is_locked(path):
    try:
        with path.open() as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as err:
        return isinstance(err, BlockingIOError)
    return False


def test_purge_deletes_every_file_under_the_lock(layout, monkeypatch):
    create(layout)
    layout.pki.mkdir()
    was_locked = {}
    remove_tree = down.remove_tree

    def remove(path):
        was_locked[path] = is_locked(layout.lock)
        remove_tree(path)

    monkeypatch.setattr(down, "remove_tree", remove)
    ctl(layout, "down", "--purge")
    assert was_locked[layout.pki] and all(was_locked.values()) and not layout.state_dir.exists()


def test_a_waiter_locks_a_new_file_if_its_file_was_deleted(layout, while_waiting):
    while_waiting(lambda: shutil.rmtree(layout.state_dir))
    with exclusive(layout):
        assert is_locked(layout.lock)
    assert not layout.state_dir.exists()


def test_down_waits_for_the_first_up(layout, while_waiting, capsys):
    while_waiting(lambda: create(layout))
    ctl(layout, "down")
    assert "down; the state is kept" in capsys.readouterr().out


@pytest.mark.parametrize(
    "stop", [service.shutdown, lambda layout: ctl(layout, "down"), lambda layout: ctl(layout, "down", "--purge")]
)
def test_a_stop_succeeds_after_waiting_for_a_purge(layout, while_waiting, stop):
    create(layout)
    while_waiting(lambda: shutil.rmtree(layout.state_dir))
    stop(layout)
    assert not layout.state_dir.exists()


def test_purge_spares_a_host_that_has_just_become_a_member(layout, while_waiting, monkeypatch):
    create(layout)
    monkeypatch.setattr(controlplane, "others", lambda _: ["b"])
    while_waiting(lambda: create(layout, members=MEMBERS))
    with pytest.raises(LocalClusterError, match="still running on b"):
        ctl(layout, "down", "--purge")


async def nothing(*_):
    return {}


def refuse(*_):
    raise LocalClusterError("refused")


def test_leave_spares_a_cluster_that_has_replaced_the_node(layout, while_waiting, monkeypatch):
    create(layout, joined="127.0.0.1:1")
    monkeypatch.setattr(leave, "_volumes", nothing)
    monkeypatch.setattr(leave, "_drain_and_delete", nothing)
    while_waiting(lambda: create(layout))
    with pytest.raises(LocalClusterError, match="has not joined"):
        ctl(layout, "leave")
    assert layout.settings.exists()


def test_a_failed_join_spares_a_cluster_that_was_created_meanwhile(layout, while_waiting, monkeypatch):
    monkeypatch.setattr(join.discovery, "find", lambda *_: SimpleNamespace())
    monkeypatch.setattr(join, "_fetch_shared_settings", lambda _, local: local)
    for name in ("_check_network", "_check_name_is_free", "check_available", "firewall_warnings"):
        monkeypatch.setattr(join, name, lambda *_, **__: nullcontext())
    monkeypatch.setattr(join, "_get_certificates", refuse)
    while_waiting(lambda: create(layout))
    flags = ["--token=abcdef.0123456789abcdef", f"--ca-hash=sha256:{'0' * 64}", "--node-ip=127.0.0.1"]
    with pytest.raises(LocalClusterError) as failure:
        ctl(layout, "join", "127.0.0.1:1", *flags)
    assert read_settings(layout).node_name == "a" and "another command" in str(failure.value)


def test_peers_are_enabled_only_once(layout, while_waiting, monkeypatch):
    create(layout)
    monkeypatch.setattr(members, "check_ports", refuse)
    while_waiting(lambda: create(layout, members=MEMBERS))
    assert members.enable_peers(LocalCluster.load(layout), print).members == MEMBERS


def test_a_nested_block_keeps_the_lock(layout):
    with exclusive(layout):
        with exclusive(layout):
            pass
        assert is_locked(layout.lock)
    assert not is_locked(layout.lock)


def test_clusters_with_the_same_ports_start_in_turn(monkeypatch):
    offset = -os.getpid()  # no real cluster has it
    waits = []
    with ExitStack() as first:
        first.enter_context(lock.exclusive_ports(offset))
        monkeypatch.setattr(lock, "time", SimpleNamespace(sleep=lambda _: waits.append(first.close())))
        with lock.exclusive_ports(offset):
            assert waits


def test_a_free_port_stays_reserved():
    assert lock.claim(f"port {free_port()}") is None


def test_a_lab_is_deleted_under_its_lock(tmp_path, monkeypatch):
    lab = labs.Lab(tmp_path)
    lab._save(labs.State(labs.NETWORKS[0]))
    was_locked = {}
    monkeypatch.setattr(labs, "remove_tree", lambda path: was_locked.update({path.name: is_locked(tmp_path / "lock")}))
    lab.remove()
    assert all(was_locked.values()) and list(was_locked)[-1] == "lock"


def test_a_failed_start_spares_a_lab_that_was_created_meanwhile(tmp_path, while_waiting, monkeypatch):
    lab = labs.Lab(tmp_path)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(labs.Lab, "_start_switch", refuse)
    while_waiting(lambda: lab._save(labs.State(labs.NETWORKS[0])))
    with pytest.raises(LocalClusterError, match="refused"):
        lab.start(1)
    assert lab.exists


@pytest.fixture
def rootless(tmp_path, monkeypatch):
    """The state directory of an ordinary user, whose namespaces are not really created."""
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(namespaces, "_enter", lambda *_: namespaces.Record())
    return Layout(tmp_path / "state")


def test_namespaces_are_recorded_in_a_file_that_still_exists(rootless, while_waiting):
    while_waiting(lambda: shutil.rmtree(rootless.state_dir))
    with namespaces.inside(rootless, "test"):
        assert rootless.rootless.read_text()
    assert not rootless.state_dir.exists()


def test_nothing_starts_in_the_namespaces_of_a_purged_cluster(rootless, while_waiting):
    with namespaces.inside(rootless, "test"):
        while_waiting(lambda: shutil.rmtree(rootless.state_dir))
        with pytest.raises(LocalClusterError, match="run this command again"), exclusive(rootless):
            pass
    assert not rootless.state_dir.exists()


def test_a_purge_leaves_the_record_of_the_next_namespaces(rootless):
    with namespaces.inside(rootless, "test"):
        rootless.rootless.unlink()
        rootless.rootless.write_text("{}")
    assert rootless.rootless.exists()
