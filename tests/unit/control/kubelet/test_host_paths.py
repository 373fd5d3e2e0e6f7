"""A rootless kubelet keeps the hostPath volumes that it may not create in a directory of the cluster."""

import os
from pathlib import Path

import pytest

from knarr.containers.host_paths import describe_substitute, find_forbidden
from knarr.control.kubelet.decisions.env import ConfigError, Sources
from knarr.control.kubelet.storage.volumes import Volumes
from knarr.protos.k8s import core_v1_pb2 as core


@pytest.fixture
def mnt(tmp_path, monkeypatch):
    """A directory that is reported as not writable, even to root."""
    path = tmp_path / "mnt"
    path.mkdir()
    monkeypatch.setattr(os, "access", lambda name, mode, **_: (name, mode) != (path, os.W_OK))
    return path


@pytest.fixture
def mount(tmp_path):
    def mount(path, kind="", is_claimed=False):
        source = {"hostPath": {"path": str(path), "type": kind}}
        claimed = {"data": core.PersistentVolume(spec={"persistentVolumeSource": source})}
        volume = core.Volume(volumeSource={"persistentVolumeClaim": {"claimName": "data"}} if is_claimed else source)
        return Volumes(tmp_path / "pods", None, tmp_path / "kept").mount(core.Pod(), volume, Sources(claimed=claimed))

    return mount


def test_volumes_share_a_substitute_as_they_would_share_the_path(mnt, mount, tmp_path):
    database = mount(mnt / "data/db", is_claimed=True)
    assert database.is_dir() and database.is_relative_to(tmp_path / "kept")
    assert mount(mnt / "data", "Directory") == database.parent
    assert mount(mnt / "data/file", "FileOrCreate") == database.parent / "file"
    assert mount(mnt / "data+db") != database
    assert f"its data is in {database}." in describe_substitute(mnt / "data/db", tmp_path / "kept")
    assert mount(mnt) == mnt and not any(mnt.iterdir())


def test_a_path_that_exists_or_can_be_created_is_the_hosts(mnt, mount, tmp_path):
    (mnt / "own").mkdir()
    for path in (mnt / "own", mnt / "own/new", tmp_path / "new/below"):
        assert mount(path) == path
        assert not describe_substitute(path, tmp_path / "kept")
    with pytest.raises(ConfigError, match="not a directory"):
        mount(mnt / "required", "Directory")


def test_data_is_never_exchanged_for_an_empty_directory(mnt, mount, tmp_path):
    path = mnt / "data"
    substitute = mount(path)
    path.mkdir()
    assert mount(path) == path
    (substitute / "rows").touch()
    assert mount(path) == substitute
    (path / "rows").touch()
    assert mount(path) == path
    assert f"{substitute} is no longer used" in describe_substitute(path, tmp_path / "kept")


@pytest.mark.parametrize("path", ["/var/run/no-such.sock", "/dev/no-such", "/media/no-such/db", "/no-such/../a"])
def test_sockets_devices_and_unplugged_disks_get_no_substitute(path, monkeypatch):
    monkeypatch.setattr(os, "access", lambda name, mode, **_: mode != os.W_OK)
    assert find_forbidden(Path("/no-such/data")) == Path("/no-such")
    assert find_forbidden(Path(path)) is None


def test_a_path_that_may_exist_in_a_private_directory_gets_no_substitute(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "access", lambda name, mode, **_: False)
    assert find_forbidden(tmp_path / "data") is None
