"""Copying a directory tree, compared with ``cp -a``."""

import os
import random
import subprocess

import pytest
from support.random_trees import create_random_tree, describe_tree

from knarr.linux.paths import Held
from knarr.linux.tree_copy import copy_tree


def copy(source, target):
    target.mkdir(exist_ok=True)
    with Held(os.open(source, os.O_RDONLY)) as source_fd, Held(os.open(target, os.O_RDONLY)) as target_fd:
        copy_tree(source_fd, target_fd)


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
            os, "mkdir", lambda name, mode, dir_fd=None: os.symlink(tmp_path / "outside", name, dir_fd=dir_fd)
        )
        copy(tmp_path / "source", tmp_path / "target")
    assert not any((tmp_path / "outside").iterdir())
