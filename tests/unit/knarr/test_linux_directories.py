"""Creating, measuring and removing directory trees of any shape."""

import os
import subprocess
import sys
import threading
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from knarr.linux import directories
from knarr.linux.directories import disk_usage, make_top, remove_tree

BLOCK = 4096


def create_deep_tree(top: Path, depth: int) -> None:
    """Create nested directories beyond PATH_MAX, each with a one-block file and an empty directory."""
    parent_fd = os.open(top, os.O_RDONLY | os.O_DIRECTORY)
    for _ in range(depth):
        os.mkdir("beside", dir_fd=parent_fd)
        file = os.open("file", os.O_CREAT | os.O_WRONLY, dir_fd=parent_fd)
        os.posix_fallocate(file, 0, BLOCK)
        os.close(file)
        os.mkdir("d", dir_fd=parent_fd)
        child_fd = os.open("d", os.O_RDONLY | os.O_DIRECTORY, dir_fd=parent_fd)
        os.close(parent_fd)
        parent_fd = child_fd
    os.close(parent_fd)


def test_a_tree_deeper_than_any_path_or_stack_is_removed(tmp_path: Path) -> None:
    top = tmp_path / "top"
    (top / "side" / "by").mkdir(parents=True)
    create_deep_tree(top, 1500)
    remove_tree(top)
    assert not top.exists()


@pytest.mark.slow
def test_a_tree_deeper_than_any_path_is_measured(tmp_path: Path) -> None:
    before = len(list(Path("/proc/self/fd").iterdir()))
    try:
        create_deep_tree(tmp_path, 3000)
        size, count = disk_usage(tmp_path)
    finally:
        remove_tree(tmp_path)
    assert size >= 3000 * BLOCK and count == 1 + 3 * 3000
    assert len(list(Path("/proc/self/fd").iterdir())) <= before  # other code may close descriptors meanwhile


def test_measuring_does_not_follow_a_moved_directory_out_of_the_tree(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After the move, ".." leads to a different parent."""
    top = tmp_path / "top"
    outside = tmp_path / "outside"
    for name in ("a", "b"):
        (top / "1" / "2" / name / "last").mkdir(parents=True)
    for name in ("a", "b"):
        (outside / name / "not" / "counted").mkdir(parents=True)
    scan = os.scandir

    def move(directory: int) -> Any:
        path = Path(f"/proc/self/fd/{directory}").readlink()
        if path.name == "last" and not (outside / "moved").exists():
            path.parent.rename(outside / "moved")
        return scan(directory)

    monkeypatch.setattr(directories, "OPEN_LEVELS_MAX", 1)
    monkeypatch.setattr(os, "scandir", move)
    assert disk_usage(top)[1] == len(["top", "1", "2", "a", "b", "last"])


def test_links_are_not_followed(tmp_path: Path) -> None:
    target = tmp_path / "kept"
    target.mkdir()
    (target / "file").touch()
    top = tmp_path / "top"
    top.mkdir()
    (top / "link").symlink_to(target)
    remove_tree(top)
    assert not top.exists() and (target / "file").exists()
    top.symlink_to(target)
    remove_tree(top)
    assert (target / "file").exists()


@pytest.mark.parametrize("has_threads", [True, False])
def test_a_wide_tree_is_removed_without_following_links(tmp_path, monkeypatch, has_threads):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    (tmp_path / "outside/kept").mkdir(parents=True)
    for number in range(100):
        (directory := tmp_path / f"top/{number}/inner").mkdir(parents=True)
        (directory / "link").symlink_to(tmp_path / "outside")
    with monkeypatch.context() as patch:
        if not has_threads:
            patch.setattr(threading.Thread, "start", refuse)
        remove_tree(tmp_path / "top")
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["kept", "outside"]


def test_removing_a_missing_tree_succeeds(tmp_path: Path) -> None:
    remove_tree(tmp_path / "nowhere")


@pytest.mark.root
@pytest.mark.parametrize(("features", "apart"), [("^has_journal", True), ("has_journal", False)])
@pytest.mark.needs("mkfs.ext4", "lsattr")
def test_unrelated_trees_are_kept_apart_on_an_ext4_without_a_journal(
    tmp_path: Path, features: str, apart: bool
) -> None:
    disk = tmp_path / "disk"
    mount_point = tmp_path / "place"
    mount_point.mkdir()
    with disk.open("wb") as file:
        file.truncate(16 << 20)
    subprocess.run(["mkfs.ext4", "-q", "-O", features, disk], check=True)
    if subprocess.run(["mount", "-o", "loop", disk, mount_point]).returncode:
        pytest.skip("this machine has no loop devices")
    try:
        top = mount_point / "a" / "b"
        for _ in range(2):
            make_top(top)
        flags = subprocess.run(["lsattr", "-d", top], capture_output=True, text=True, check=True).stdout.split()[0]
        assert ("T" in flags) == apart
        assert top.stat().st_mode & 0o7777 == 0o700
    finally:
        subprocess.run(["umount", mount_point], check=True)


def test_a_top_directory_is_plain_on_a_file_system_without_the_hint() -> None:
    with TemporaryDirectory(dir="/dev/shm") as directory:
        make_top(Path(directory) / "top")
        assert (Path(directory) / "top").is_dir()


@pytest.mark.root
def test_a_file_system_that_is_mounted_in_a_tree_is_not_removed(tmp_path: Path) -> None:
    source = tmp_path / "kept"
    top = tmp_path / "top"
    (source / "deep").mkdir(parents=True)
    (source / "deep" / "file").write_text("x")
    for mount_point in (top / "here", top / "a" / "there"):
        mount_point.mkdir(parents=True)
    remove = f"from pathlib import Path; from knarr.linux.directories import remove_tree; remove_tree(Path('{top}'))"
    script = f"""
        mount --make-rprivate /
        mount --bind {source} {top}/here
        mount --bind {source} {top}/a/there
        "{sys.executable}" -c "{remove}"
        test -e {top}/here/deep/file
    """
    subprocess.run(["unshare", "--mount", "sh", "-euc", script], check=True)
    assert (source / "deep" / "file").read_text() == "x"
    remove_tree(top)
    assert not top.exists()


def test_a_user_removes_directories_that_are_read_only_or_closed() -> None:
    with TemporaryDirectory() as home:
        top = Path(home, "top")
        (top / "work/empty/closed/inner").mkdir(parents=True)
        (top / "work/empty/closed/file").touch()
        if os.geteuid() == 0:
            subprocess.run(["chown", "-R", "54321", home], check=True)
        for name, mode in (("work/empty/closed", 0), ("work/empty", 0o555), ("work", 0o100), (".", 0o500)):
            (top / name).chmod(mode)
        script = "from knarr.linux.directories import *; os.geteuid() or os.setuid(54321); remove_tree(Path('top'))"
        subprocess.run([sys.executable, "-c", script], cwd=home, check=True)
        assert not top.exists()


def test_only_a_tree_that_remains_is_reported(tmp_path: Path, monkeypatch, caplog) -> None:
    def refuse(*_: Any, **__: Any) -> None:
        raise PermissionError(1, "Operation not permitted")

    (tmp_path / "file").touch()
    remove_tree(tmp_path / "missing")
    remove_tree(tmp_path / "file/missing")
    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", refuse)
        remove_tree(tmp_path)
    assert caplog.messages == [f"cannot remove all of {tmp_path}: Directory not empty"]
