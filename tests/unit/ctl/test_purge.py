"""When ``ctl down`` removes the state directory, and when it refuses to."""

import errno
import json
import subprocess
from contextlib import nullcontext

import pytest

from knarr.ctl.admin import down
from knarr.ctl.local.host import cleanup, systemd
from knarr.ctl.local.host.rootless import namespaces
from knarr.ctl.local.membership import controlplane
from knarr.ctl.local.state import reservations
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import Leftovers, LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.ctl.main import run
from knarr.linux import procfs, unmounting


@pytest.fixture
def layout(tmp_path, monkeypatch):
    """The steps that enter namespaces or change the host's network are left to the end-to-end tests."""
    monkeypatch.setattr(reservations, "TABLE", tmp_path / "networks")
    monkeypatch.setattr(systemd, "UNITS", tmp_path / "units")
    monkeypatch.setattr(namespaces, "inside", lambda *_, **__: nullcontext())
    monkeypatch.setattr(down, "bring_down", lambda *_, **__: True)
    return Layout(tmp_path / "state")


def create_cluster(layout, **settings):
    """Write the files of a stopped cluster, and return the directory of a volume."""
    (volume := layout.volumes / "db").mkdir(parents=True)
    write_settings(layout, Settings("a", "127.0.0.1", **settings))
    return volume


def run_down(layout, *flags):
    run([f"--state-dir={layout.state_dir}", "down", *flags])


def test_the_completion_of_an_interrupted_stop_keeps_the_containers(layout, monkeypatch):
    stops = []
    monkeypatch.setattr(down, "bring_down", lambda *_, keep=True, timeout_s: stops.append((keep, timeout_s)))
    create_cluster(layout)
    layout.stopping.parent.mkdir(parents=True, exist_ok=True)
    layout.stopping.write_text("7")
    down.finish_interrupted_stop(layout, print)
    assert stops == [(True, 7)]


def test_only_purge_removes_the_data(layout, capsys):
    volume = create_cluster(layout)
    run_down(layout)
    assert volume.exists() and "the state is kept" in capsys.readouterr().out
    run_down(layout, "--purge")
    assert not layout.state_dir.exists() and "with 1 volume" in capsys.readouterr().out
    run_down(layout, "--purge")
    assert "nothing is running" in capsys.readouterr().out


def test_a_control_plane_is_not_purged_while_others_run(layout, monkeypatch):
    volume = create_cluster(layout, members="a=https://127.0.0.1:1,b=https://127.0.0.2:1")
    monkeypatch.setattr(controlplane, "others", lambda _: ["b"])
    run_down(layout)
    with pytest.raises(LocalClusterError, match="still running on b"):
        run_down(layout, "--purge")
    assert volume.exists()


def test_purge_reports_the_objects_that_remain_in_etcd(layout, capsys):
    create_cluster(layout, store="https://127.0.0.1:1")
    run_down(layout, "--purge")
    assert "its objects remain in etcd" in capsys.readouterr().out


def test_nothing_is_purged_while_a_volume_is_mounted(layout, monkeypatch):
    volume = create_cluster(layout)
    monkeypatch.setattr(procfs, "mounts", lambda: [procfs.Mount(f"2 1 8:1 /home {volume} rw - ext4 /dev/sda1 rw")])
    with pytest.raises(Leftovers, match="volumes/db"):
        down.purge_state(layout)
    assert volume.exists() and layout.settings.exists()


def test_a_stop_leaves_the_disk_that_holds_the_volumes(layout, monkeypatch):
    volume = create_cluster(layout)
    table = [procfs.Mount(f"2 1 8:1 / {path} rw - ext4 /dev/sda1 rw") for path in (layout.volumes, volume)]
    unmounted = []
    monkeypatch.setattr(procfs, "mounts", lambda: table)
    monkeypatch.setattr(unmounting, "unmount", unmounted.append)
    cleanup.unmount_volumes(layout)
    assert unmounted == cleanup.leftover_mounts(LocalCluster.load(layout)) == [volume]


@pytest.fixture
def keeper():
    """A namespace keeper that creates no namespace."""
    argv = namespaces.keeper_command("test", 0)
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        code = int(process.stdout.readline())
        if code == errno.EPERM:
            pytest.skip("a seccomp filter forbids unshare")
        assert code == 0
        yield process
        process.kill()


def test_a_keeper_exits_if_its_command_is_killed_before_it_is_recorded(keeper):
    keeper.stdin.close()
    assert keeper.wait(60) == 0


def test_a_keeper_is_gone_before_its_record(layout, keeper, monkeypatch):
    create_cluster(layout)
    keeper.stdin.write(b"+")
    layout.rootless.write_text(json.dumps({"pid": keeper.pid, "started_ticks": procfs.Stat(keeper.pid).started_ticks}))
    codes = {}
    monkeypatch.setattr(down, "remove_tree", lambda path: codes.setdefault(path, keeper.poll()))
    down.purge_state(layout)
    assert codes[layout.rootless] is not None


def test_logs_without_a_cluster_are_purged_only_after_a_rootless_start(layout):
    layout.logs.mkdir(parents=True)
    with pytest.raises(LocalClusterError, match="nothing was removed"):
        down.purge_state(layout)
    layout.rootless.touch()
    down.purge_state(layout)
    assert not layout.state_dir.exists()


def test_without_purge_pods_get_their_grace_periods_and_the_unit_stays(layout, monkeypatch):
    create_cluster(layout)
    stops = []
    monkeypatch.setattr(down, "bring_down", lambda *_, **options: stops.append(options))
    monkeypatch.setattr(systemd, "remove", lambda _: pytest.fail("the unit was removed"))
    run_down(layout)
    assert stops == [{"keep": True, "timeout_s": down.TIMEOUT_S}]
