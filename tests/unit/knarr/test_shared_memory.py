"""The directories that a node keeps in the host's /dev/shm, which it shares with other nodes and users."""

import errno
import os
import shutil
from pathlib import Path

import pytest

from knarr.containers import shared_memory
from knarr.containers.shared_memory import SharedMemory, require_own


class Node:
    def __init__(self, home: Path) -> None:
        self.home = home
        self.memory = SharedMemory(home)
        home.mkdir(exist_ok=True)

    def add(self, name: str) -> Path:
        """Create the link ``name``, and return the directory that it points to."""
        (self.home / name).symlink_to(directory := self.memory.allocate(self.home / name, 1))
        (directory / "file").touch()
        return directory


@pytest.fixture
def host(tmp_path, monkeypatch):
    (host := tmp_path / "shm").mkdir()
    host.chmod(0o1777)
    monkeypatch.setattr(shared_memory, "HOST_SHM", host)
    return host


@pytest.fixture
def node(tmp_path, host):
    return Node(tmp_path / "node")


def test_a_directory_is_private_and_is_deleted_with_its_link(node, host):
    directory = node.add("pod")
    assert directory.parent.stat().st_mode & 0o777 == 0o700
    require_own(node.home / "pod")
    node.memory.remove(node.home / "pod")
    assert not [*host.iterdir(), *node.home.iterdir()]


@pytest.mark.parametrize("cause", ["no room", "no attributes", "not sticky", "missing"])
def test_an_unsuitable_host_gets_nothing(node, host, monkeypatch, cause):
    def refuse(*_):
        raise OSError(errno.ENOTSUP, "")

    match cause:
        case "no room":  # as in a default Docker container
            monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((4096, 4096, *[16384] * 8)))
        case "no attributes":
            monkeypatch.setattr(os, "setxattr", refuse)
        case "not sticky":
            host.chmod(0o777)
        case "missing":
            host.rmdir()
    assert node.memory.allocate(node.home / "pod", 64 << 20) is None
    node.memory.remove_all()
    assert not [*host.glob("*")]


def test_only_the_unused_directories_of_this_node_are_deleted(node, host, tmp_path):
    used, unused, foreign = node.add("used"), node.add("unused"), Node(tmp_path / "other").add("unused")
    copy = Node(shutil.copytree(node.home, tmp_path / "copy", symlinks=True))
    copy.memory.remove(copy.home / "used")
    copy.memory.remove_all()
    assert (unused / "file").exists()
    node.memory.remove_all(kept=[node.home / "used"])
    assert set(host.glob("*/*/file")) == {used / "file", foreign / "file"}


@pytest.mark.parametrize("change", ["owner", "mode", "link"])
def test_what_another_user_could_have_created_is_neither_used_nor_deleted(node, tmp_path, monkeypatch, change):
    directory, link = node.add("pod"), node.home / "pod"
    match change:
        case "owner":
            monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
        case "mode":
            directory.parent.chmod(0o777)
        case "link":
            directory.parent.symlink_to(directory.parent.rename(tmp_path / "elsewhere"))
    for source in (link, directory):
        with pytest.raises(OSError, match="another program has deleted"):
            require_own(source)
    assert not node.memory.has(link) and node.memory.allocate(link, 1) is None
    node.memory.remove_all()
    node.memory.remove(link)
    assert (directory / "file").exists()
