"""The tracer remembers lookups in the image, but never one whose result can change without its knowledge."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from knarr.cri_runtime.ptrace_isolation.directory_cache import DirectoryCache, announce_change
from knarr.cri_runtime.ptrace_isolation.paths import UnionPaths
from knarr.cri_runtime.ptrace_isolation.union import Mount, Union
from knarr.cri_runtime.ptrace_isolation.workspace import Workspace
from knarr.cri_runtime.syscalls.model.credentials import ALL_CAPABILITIES, Credentials
from knarr.cri_runtime.syscalls.threads import Directories
from knarr.cri_runtime.syscalls.walk import CWD
from knarr.linux.layer_formats import layer_format
from knarr.linux.owner_records import XATTR

ROOT = Credentials(0, 0).changed(effective=ALL_CAPABILITIES)
THREAD = SimpleNamespace(tid=os.getpid(), credentials=ROOT, directories=Directories())


@pytest.fixture
def top(tmp_path: Path) -> Path:
    for name in ("upper", "work", "volume", "image/etc/volume"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("image/etc/file", "image/etc/hosts", "hosts"):
        (tmp_path / name).touch()
    return tmp_path.resolve()


@pytest.fixture
def paths(top):
    workspace = Workspace(bytes(top / "work"), False)
    union = Union(Mount(b"", bytes(top / "upper"), (bytes(top / "image"),), workspace=workspace))
    union.mount(Mount(b"/etc/volume", bytes(top / "volume")))
    union.mount(Mount(b"/etc/hosts", bytes(top / "hosts")))
    union.directories = DirectoryCache(str(top / "upper"))
    yield UnionPaths(union)
    os.close(union.directories._fd)


def node_at(paths: UnionPaths, path: str):
    try:
        return paths.find(THREAD, CWD, path.encode()).node
    except FileNotFoundError:
        return None


def test_files_and_misses_are_remembered_until_another_process_announces_a_change(paths, top):
    assert node_at(paths, "/etc/file") is node_at(paths, "/etc/file") is not None
    assert node_at(paths, "/etc/new") is None
    (top / "upper/etc").mkdir()
    for name in ("file", "new"):
        (top / "upper/etc" / name).touch()
    announce_change(str(top / "upper"))
    assert node_at(paths, "/etc/file").in_upper
    assert node_at(paths, "/etc/new").in_upper


def test_a_descriptor_is_remembered_until_its_file_is_removed(paths, top):
    with (top / "image/etc/file").open() as file:
        node = paths.descriptor(THREAD, file.fileno()).node
        assert paths.descriptor(THREAD, file.fileno()).node is node
        paths.union.remove(paths.union.at(b"/etc"), b"file", paths.union.at(b"/etc/file"))
        assert paths.descriptor(THREAD, file.fileno()).node.mount is paths.removed


def test_a_path_through_a_volume_is_looked_up_every_time(paths, top):
    (link := top / "volume/link").symlink_to("/etc/none")
    assert node_at(paths, "/etc/volume/link") is None
    link.unlink()
    link.symlink_to("/etc/file")
    assert node_at(paths, "/etc/volume/link").path == b"/etc/file"
    link.unlink()
    assert node_at(paths, "/etc/volume/link") is None


def test_a_route_through_a_private_directory_serves_its_owner_until_that_changes(paths, top, monkeypatch):
    def find():
        return paths.find(THREAD, CWD, b"/etc/volume/private/file", who=Credentials(7, 7)).node

    monkeypatch.setattr(layer_format(), "root_on_disk", (os.geteuid(), os.getegid()))
    (private := top / "volume/private").mkdir(0o700)
    (private / "file").touch()
    os.setxattr(private, XATTR, b"7:7")
    find()
    with monkeypatch.context() as patch:
        patch.delattr(UnionPaths, "_walk")
        assert find().path == b"/etc/volume/private/file"
    os.setxattr(private, XATTR, b"8:8")
    with pytest.raises(PermissionError):
        find()


def test_the_source_of_a_bind_mount_may_come_back(paths, top):
    (top / "hosts").unlink()
    assert node_at(paths, "/etc/hosts") is None
    (top / "hosts").touch()
    assert node_at(paths, "/etc/hosts") is not None
