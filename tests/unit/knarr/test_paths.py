"""Paths are resolved beneath a root, whatever links it contains."""

import errno
import os
from pathlib import Path

import pytest

from knarr.linux import paths


@pytest.fixture
def root(tmp_path: Path) -> int:
    (tmp_path / "root" / "dir").mkdir(parents=True)
    (tmp_path / "root" / "up").symlink_to("../../..")
    (tmp_path / "root" / "abs").symlink_to("/made")
    (tmp_path / "root" / "loop").symlink_to("loop")
    return os.open(tmp_path / "root", os.O_PATH)


def path_of(fd: int, tmp_path: Path) -> str:
    return str(Path(f"/proc/self/fd/{fd}").readlink()).removeprefix(str(tmp_path))


def test_missing_directories_and_files_are_created_beneath_the_root(root: int, tmp_path: Path) -> None:
    assert path_of(paths.ensure(root, "/a/b/c"), tmp_path) == "/root/a/b/c"
    assert path_of(paths.ensure(root, "/a/f", is_file=True), tmp_path) == "/root/a/f"
    assert (tmp_path / "root" / "a" / "f").is_file()


def test_symlinks_cannot_escape_the_root(root: int, tmp_path: Path) -> None:
    assert path_of(paths.ensure(root, "/up/x"), tmp_path) == "/root/x"
    assert path_of(paths.ensure(root, "/abs"), tmp_path) == "/root/made"
    assert path_of(paths.ensure(root, "/abs/../../../y"), tmp_path) == "/root/y"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["root"]


def test_a_symlink_loop_raises_eloop(root: int) -> None:
    with pytest.raises(OSError) as caught:
        paths.ensure(root, "/loop/x")
    assert caught.value.errno == errno.ELOOP


def test_magic_links_are_refused() -> None:
    with pytest.raises(OSError) as caught:
        paths.openat2(os.open("/", os.O_PATH), "/proc/self/exe", os.O_RDONLY)
    assert caught.value.errno == errno.ELOOP
