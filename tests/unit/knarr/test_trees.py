"""Making and removing trees, however they are shaped."""

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from knarr.linux import trees
from knarr.linux.trees import disk_usage, make_top, remove_tree

BLOCK = 4096


def dig(top: Path, depth: int) -> None:
    """Directories in one another, deeper than a path can say, with a file of a block and an empty directory in each."""
    here = os.open(top, os.O_RDONLY | os.O_DIRECTORY)
    for _ in range(depth):
        os.mkdir("beside", dir_fd=here)
        file = os.open("file", os.O_CREAT | os.O_WRONLY, dir_fd=here)
        os.posix_fallocate(file, 0, BLOCK)
        os.close(file)
        os.mkdir("d", dir_fd=here)
        below = os.open("d", os.O_RDONLY | os.O_DIRECTORY, dir_fd=here)
        os.close(here)
        here = below
    os.close(here)


def test_a_tree_deeper_than_any_path_or_stack_is_removed(tmp_path: Path) -> None:
    top = tmp_path / "top"
    (top / "side" / "by").mkdir(parents=True)
    dig(top, 1500)
    remove_tree(top)
    assert not top.exists()


def test_a_tree_deeper_than_any_path_is_measured(tmp_path: Path) -> None:
    before = len(list(Path("/proc/self/fd").iterdir()))
    try:
        dig(tmp_path, 3000)
        size, count = disk_usage(tmp_path)
    finally:
        remove_tree(tmp_path)
    assert size >= 3000 * BLOCK and count == 1 + 3 * 3000
    assert len(list(Path("/proc/self/fd").iterdir())) <= before  # others may close some meanwhile


def test_a_directory_that_moves_while_it_is_measured_leads_nowhere_outside(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The way back from it would be another."""
    top, outside = tmp_path / "top", tmp_path / "outside"
    for name in ("a", "b"):
        (top / "1" / "2" / name / "last").mkdir(parents=True)
    for name in ("a", "b"):
        (outside / name / "not" / "counted").mkdir(parents=True)
    scan = os.scandir

    def move(directory: int) -> Any:
        here = Path(f"/proc/self/fd/{directory}").readlink()
        if here.name == "last" and not (outside / "moved").exists():
            here.parent.rename(outside / "moved")
        return scan(directory)

    monkeypatch.setattr(trees, "OPEN_MAX", 1)
    monkeypatch.setattr(os, "scandir", move)
    assert disk_usage(top)[1] == len(["top", "1", "2", "a", "b", "last"])


def test_links_are_not_followed(tmp_path: Path) -> None:
    kept = tmp_path / "kept"
    kept.mkdir()
    (kept / "file").touch()
    top = tmp_path / "top"
    top.mkdir()
    (top / "link").symlink_to(kept)
    remove_tree(top)
    assert not top.exists() and (kept / "file").exists()
    top.symlink_to(kept)
    remove_tree(top)
    assert (kept / "file").exists()


def test_removing_a_missing_tree_succeeds(tmp_path: Path) -> None:
    remove_tree(tmp_path / "nowhere")


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize(("features", "apart"), [("^has_journal", True), ("has_journal", False)])
def test_unrelated_trees_are_kept_apart_on_an_ext4_without_a_journal(
    tmp_path: Path, features: str, apart: bool
) -> None:
    disk, place = tmp_path / "disk", tmp_path / "place"
    place.mkdir()
    with disk.open("wb") as file:
        file.truncate(16 << 20)
    subprocess.run(["mkfs.ext4", "-q", "-O", features, disk], check=True)
    if subprocess.run(["mount", "-o", "loop", disk, place]).returncode:
        pytest.skip("this machine has no loop devices")
    try:
        top = place / "a" / "b"
        for _ in range(2):
            make_top(top)
        flags = subprocess.run(["lsattr", "-d", top], capture_output=True, text=True, check=True).stdout.split()[0]
        assert ("T" in flags) == apart
        assert top.stat().st_mode & 0o7777 == 0o700
    finally:
        subprocess.run(["umount", place], check=True)


def test_a_top_directory_is_plain_on_a_file_system_without_the_hint() -> None:
    with TemporaryDirectory(dir="/dev/shm") as place:
        make_top(Path(place) / "top")
        assert (Path(place) / "top").is_dir()


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts: run it as root")
def test_a_file_system_that_is_mounted_in_a_tree_stays(tmp_path: Path) -> None:
    kept, top = tmp_path / "kept", tmp_path / "top"
    (kept / "deep").mkdir(parents=True)
    (kept / "deep" / "file").write_text("x")
    for place in (top / "here", top / "a" / "there"):
        place.mkdir(parents=True)
    remove = f"from pathlib import Path; from knarr.linux.trees import remove_tree; remove_tree(Path('{top}'))"
    script = f"""
        mount --make-rprivate /
        mount --bind {kept} {top}/here
        mount --bind {kept} {top}/a/there
        {sys.executable} -c "{remove}"
        test -e {top}/here/deep/file
    """
    subprocess.run(["unshare", "--mount", "sh", "-euc", script], check=True)
    assert (kept / "deep" / "file").read_text() == "x"
    remove_tree(top)
    assert not top.exists()
