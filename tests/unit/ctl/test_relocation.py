"""The rules for a state directory that was moved. tests/e2e/test_moves.py moves real clusters."""

import json
import os
import shutil
from dataclasses import asdict, replace
from itertools import count
from pathlib import Path

import pytest

from knarr.control.api.storage.claims import is_stored_in
from knarr.control.kubelet.storage.provisioner import volume_for
from knarr.cri_runtime.engine import arguments, own_socket
from knarr.cri_runtime.pod import records
from knarr.ctl.client.config import MovedCluster, render_config
from knarr.ctl.client.context import Context
from knarr.ctl.client.fast_config import access_of
from knarr.ctl.local.host import processes
from knarr.ctl.local.host.relocation import check_move, relocate
from knarr.ctl.local.host.rootless.namespaces import read_record
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.location import read_location
from knarr.ctl.local.state.lock import exclusive
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings, write_settings
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim
from knarr.protos.k8s.storage_v1_pb2 import StorageClass
from knarr.storage.moved_paths import MovedPaths

SETTINGS = Settings("node", "127.0.0.1")


def put(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content if isinstance(content, bytes) else json.dumps(content).encode())


def get(layout, name):
    return json.loads((layout.state_dir / name).read_text())


def journal_entry(layout):
    return (
        layout.state_dir / "containers.pending" / own_socket(layout.runtime_endpoint, layout.state_dir).stem / "d.json"
    )


def create(top):
    """Write a state directory as a release without a history did."""
    layout = Layout(top)
    tls = layout.admin_tls()
    put(tls.ca, b"")
    put(layout.config, render_config("127.0.0.1:1", tls.ca, tls.cert, tls.key))
    put(layout.registries, f'["r"]\nca = "{tls.ca}"\n'.encode())
    write_settings(
        layout, replace(SETTINGS, node_specs=f"mount={top}/pki:/keys", apiserver_args=f"--v=4 --ca-file={tls.ca}")
    )
    sandbox = records.SandboxRecord("s", b"", "", 0, False, False, aftercare=arguments(layout.runtime_endpoint, top))
    put(top / "cri/records/sandboxes/s.json", records.encode(sandbox))
    log = f"{top}/containers/d/container.log"
    container = records.ContainerRecord("c", "s", b"", "", "", 0, "/knarr-01234567/c", log, 0, 0, (), 15, b"")
    put(top / "cri/records/containers/c.json", records.encode(container))
    put(top / "cri/records/containers/damaged.json", b"{")
    put(top / "containers/d/settings.json", {"host": {"Binds": [f"{top}/pki:{top}/pki:ro", f"{top}/pki"]}})
    put(journal_entry(layout), {})
    return layout


def check_relocated(layout, first):
    top = layout.state_dir
    assert not read_location(layout).is_outdated
    assert get(layout, "cri/records/sandboxes/s.json")["aftercare"] == [*arguments(layout.runtime_endpoint, top)]
    container = get(layout, "cri/records/containers/c.json")
    assert container["log_path"] == f"{top}/containers/d/container.log" and container["cgroup"] != "/knarr-01234567/c"
    assert get(layout, "containers/d/settings.json")["host"]["Binds"] == [f"{top}/pki:{first}/pki:ro", f"{first}/pki"]
    assert read_settings(layout).apiserver_args == f"--v=4 --ca-file={top}/pki/ca.crt"
    assert f'"{top}/pki/ca.crt"' in layout.registries.read_text()
    assert read_settings(layout).node_specs == f"mount={top}/pki:/keys"
    assert journal_entry(layout).exists()


@pytest.fixture(autouse=True)
def _without_syncs(monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda fd: None)


@pytest.fixture
def original(tmp_path):
    return create(tmp_path / "old")


def copy_of(layout, **options):
    return Layout(shutil.copytree(layout.state_dir, layout.state_dir.with_name("new"), symlinks=True, **options))


def pretend_running(layout):
    put(layout.pid_file("apiserver"), asdict(processes.identify(os.getpid())))


@pytest.mark.parametrize(
    ("old", "new", "path", "expected"),
    [
        ("a", "b", "a/pki/x", "b/pki/x"),
        ("a", "b", "a", "b"),
        ("a", "b", "ab/pki", "ab/pki"),
        ("a", "b", "a/left-behind", "a/left-behind"),
        ("a", "b", "a/docker.sock", "b/docker.sock"),
        ("a", "a/pki", "a/cri", "a/pki/cri"),
        ("a/b", "a", "a/b/pki", "a/pki"),
    ],
)
def test_a_path_is_translated_once(tmp_path, old, new, path, expected):
    (tmp_path / new / "pki").mkdir(parents=True)
    translate = MovedPaths({f"{tmp_path}/{old}": f"{tmp_path}/{new}"}).translate
    assert translate(f"{tmp_path}/{path}") == translate(f"{tmp_path}/{expected}") == f"{tmp_path}/{expected}"


def test_a_history_of_a_newer_release_is_refused_and_kept(original):
    relocate(original)
    stored = json.loads(original.location.read_text())
    assert stored.pop("version") == 1
    put(original.location, stored | {"former": [["/a", "/a/run"]], "unknown": 1})
    assert read_location(original).former == [("/a", "/a/run")]
    put(original.location, {"version": 2})
    with pytest.raises(LocalClusterError, match="newer release"):
        relocate(original)
    assert json.loads(original.location.read_text()) == {"version": 2}


def test_a_missing_directory_has_not_moved(tmp_path):
    assert read_location(Layout(tmp_path / "none")).moved_from is None


@pytest.mark.parametrize("is_linked", [False, True])
def test_the_old_place_is_found_on_a_host_with_only_containers(original, tmp_path, is_linked):
    original.config.unlink()
    layout = Layout(original.state_dir.rename(tmp_path / "new"))
    if is_linked:
        original.state_dir.symlink_to(layout.state_dir)
        layout = original
    relocate(layout)
    check_relocated(layout, original.state_dir)


@pytest.mark.parametrize("final", ["old", "new", "third"])
def test_a_move_survives_an_interruption_at_every_write(tmp_path, monkeypatch, final):
    real_replace = Path.replace

    def interrupt(path, target):
        if next(writes) == step:
            raise KeyboardInterrupt
        return real_replace(path, target)

    for step in count():
        first = create(tmp_path / f"{step}/old").state_dir
        second = first.rename(first.with_name("new"))
        writes = count()
        with monkeypatch.context() as patch:
            patch.setattr(Path, "replace", interrupt)
            try:
                relocate(Layout(second))
                break
            except KeyboardInterrupt:
                pass
        layout = Layout(second.rename(first.with_name(final)))
        relocate(layout)
        if step or final != "old":  # otherwise nothing has happened
            check_relocated(layout, first)
        assert f'"{layout.pki}/admin.key"' in layout.config.read_text()
    assert step > 6


def test_a_copy_forgets_the_processes_of_its_original(original):
    pretend_running(original)
    put(original.rootless, {"pid": 5, "started_ticks": 7, "run": str(original.run)})
    layout = copy_of(original)
    assert (read_record(original).started_ticks, read_record(layout).started_ticks) == (7, 0)
    with exclusive(layout), exclusive(original):
        assert original.pid_file("apiserver").exists() and not layout.run.exists()


def test_a_cluster_that_was_renamed_while_running_is_left_alone(original, tmp_path):
    pretend_running(original)
    layout = Layout(original.state_dir.rename(tmp_path / "new"))
    with pytest.raises(LocalClusterError, match="move it back"), exclusive(layout):
        pass
    original.state_dir.symlink_to(layout.state_dir)
    with exclusive(layout):
        relocate(layout)
    assert layout.pid_file("apiserver").exists() and read_location(layout).is_outdated


@pytest.mark.parametrize("was_started", [False, True])
def test_clients_of_a_stopped_copy_do_not_reach_the_original(original, was_started):
    layout = copy_of(original)
    (relocate if was_started else pretend_running)(layout)
    context = Context(state_dir=layout.state_dir)
    assert access_of(context) is None
    for connect in (context.target, context.store, Context(config=layout.config).target):
        with pytest.raises(MovedCluster):
            connect()


def test_an_incomplete_copy_is_refused(original):
    with pytest.raises(LocalClusterError, match="copy the whole directory again"):
        check_move(LocalCluster(copy_of(original), SETTINGS))


def test_a_copy_that_shares_data_is_refused(original, tmp_path):
    original.lock.touch()
    (tmp_path / "disk").mkdir()
    original.volumes.symlink_to(tmp_path / "disk")
    with pytest.raises(LocalClusterError, match="shares lock, volumes with"):
        check_move(LocalCluster(copy_of(original, copy_function=os.link), SETTINGS))


def test_a_provisioned_volume_is_found_although_its_object_has_the_old_path():
    volume = volume_for(PersistentVolumeClaim(), StorageClass(), "node", Path("/old/kubelet/claims"))
    assert is_stored_in(volume, Path("/new/kubelet/claims"))
    assert not is_stored_in(volume, Path("/new/other/claims"))
    volume.metadata.annotations.clear()
    assert not is_stored_in(volume, Path("/new/kubelet/claims"))
