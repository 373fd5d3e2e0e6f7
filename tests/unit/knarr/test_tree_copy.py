"""Copying a directory tree, compared with ``cp -a``."""

import errno
import os
import random
import subprocess
from unittest.mock import Mock

import pytest
from support.random_trees import create_random_tree, describe_tree

from knarr.linux.paths import Held
from knarr.linux.tree_copy import CopyRules, copy_tree


def copy(source, target, **rules):
    target.mkdir(exist_ok=True)
    with Held(os.open(source, os.O_RDONLY)) as source_fd, Held(os.open(target, os.O_RDONLY)) as target_fd:
        copy_tree(source_fd, target_fd, CopyRules(**rules))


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


def test_a_program_never_becomes_setuid_for_another_owner(tmp_path, monkeypatch):
    (source := tmp_path / "source").mkdir()
    (source / "program").touch()
    (source / "program").chmod(0o6755)
    monkeypatch.setattr(os, "chown", Mock(side_effect=OSError(errno.EPERM, "Operation not permitted")))
    with pytest.raises(PermissionError):
        copy(source, tmp_path / "layer")
    copy(source, tmp_path / "volume", needs_owners=False)
    assert (tmp_path / "volume/program").stat().st_mode & 0o7777 == 0o755
