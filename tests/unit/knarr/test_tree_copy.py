"""Copying a directory tree, compared with ``cp -a``."""

import errno
import os
import random
import subprocess
from unittest.mock import Mock

import pytest
from support.random_trees import create_random_tree, describe_tree

from knarr.trees.copy import copy_tree
from knarr.trees.keep import Keep, is_any_xattr
from knarr.trees.pack import pack
from knarr.trees.read import Reader


def copy(source, target, needs_owners=True, **rules):
    copy_tree(source, target, Keep(needs_owners=needs_owners, xattrs=is_any_xattr, special_files=True, **rules))


@pytest.mark.root
@pytest.mark.parametrize("seed", range(15))
def test_a_copy_equals_that_of_cp(tmp_path, seed):
    source = create_random_tree(tmp_path / "source", random.Random(seed))
    subprocess.run(["cp", "-a", source, tmp_path / "expected"], check=True)
    copy(source, tmp_path / "copy")
    assert describe_tree(tmp_path / "copy") == describe_tree(tmp_path / "expected")


def test_a_link_that_replaces_a_new_directory_is_not_followed(tmp_path, monkeypatch):
    for name in ("source/inner", "target", "outside"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "source/inner/file").touch()
    with monkeypatch.context() as patch, pytest.raises(NotADirectoryError):
        patch.setattr(
            os,
            "mkdir",
            lambda name, mode, dir_fd=None: dir_fd and os.symlink(tmp_path / "outside", name, dir_fd=dir_fd),
        )
        copy(tmp_path / "source", tmp_path / "target")
    assert not any((tmp_path / "outside").iterdir())


def test_a_program_never_becomes_setuid_for_another_owner(tmp_path, monkeypatch):
    (source := tmp_path / "source").mkdir()
    (source / "program").touch()
    (source / "program").chmod(0o6755)
    monkeypatch.setattr(os, "chown", Mock(side_effect=OSError(errno.EPERM, "Operation not permitted")))
    with pytest.raises(PermissionError):
        copy(source, tmp_path / "layer", map_owner=lambda uid, gid: (uid + 1, gid + 1))
    copy(source, tmp_path / "volume", needs_owners=False, map_owner=lambda uid, gid: (uid + 1, gid + 1))
    assert (tmp_path / "volume/program").stat().st_mode & 0o7777 == 0o755


def test_holes_stay_holes(tmp_path):
    (source := tmp_path / "source").mkdir()
    with (source / "disk").open("wb") as file:
        file.truncate(8 << 20)
        for offset in (1 << 20, 5 << 20):
            os.pwrite(file.fileno(), b"data", offset)
    copy(source, tmp_path / "copy")
    assert (tmp_path / "copy/disk").read_bytes() == (source / "disk").read_bytes()
    assert (tmp_path / "copy/disk").stat().st_blocks * 512 < 1 << 20


@pytest.mark.root
@pytest.mark.parametrize("seed", range(10))
def test_gnu_tar_unpacks_our_archive_to_the_same_tree(tmp_path, seed):
    source = create_random_tree(tmp_path / "source", random.Random(seed))
    for path in source.rglob("*"):
        os.utime(path, (0, int(path.lstat().st_mtime)), follow_symlinks=False)
    entries = Reader(Keep(xattrs=is_any_xattr, special_files=True)).read_tree(source, "copy")
    command = ["tar", "-xp", "--xattrs", "--xattrs-include=*", "-C", tmp_path]
    subprocess.run(command, input=b"".join(pack(entries)), check=True)
    assert describe_tree(tmp_path / "copy") == describe_tree(source)
