"""The substitute for openat2(2) gives the same answers as the kernel."""

import errno
import itertools
import os

import pytest

from knarr.linux import path_walk, paths, procfs
from knarr.linux.constants import O_PATH, RESOLVE_BENEATH, RESOLVE_IN_ROOT, RESOLVE_NO_SYMLINKS
from knarr.linux.paths import Held

LINKS = {"up": "../..", "top": "/", "deep": "/a/a", "near": "a/file", "slash": "file/", "loop": "loop", "lost": "none"}
NAMES = ("", ".", "..", "a", "file", "secret", *LINKS)


@pytest.fixture
def root(tmp_path):
    (tmp_path / "secret").touch()
    for directory in (tmp_path / "root", tmp_path / "root/a", tmp_path / "root/a/a"):
        directory.mkdir()
        (directory / "file").touch()
        for name, target in LINKS.items():
            (directory / name).symlink_to(target)
    with Held(os.open(tmp_path / "root", O_PATH)) as fd:
        yield fd


def outcome(function, *args):
    try:
        with Held(function(*args)) as fd:
            return os.fstat(fd).st_ino
    except OSError as err:
        return errno.errorcode[err.errno]


@pytest.mark.parametrize("resolve", [RESOLVE_IN_ROOT, RESOLVE_BENEATH, RESOLVE_IN_ROOT | RESOLVE_NO_SYMLINKS])
def test_every_short_path_leads_where_the_kernel_says(root, resolve):
    open_before = len([*procfs.open_files(os.getpid())])
    flags = itertools.cycle((O_PATH, O_PATH | os.O_NOFOLLOW, os.O_RDONLY, O_PATH | os.O_DIRECTORY, os.O_NOFOLLOW))
    for names in itertools.chain(zip(NAMES * 5), itertools.product(NAMES, repeat=3)):
        args = root, "/".join(names), next(flags), 0, resolve
        assert outcome(path_walk.open_path, *args) == outcome(paths.openat2, *args), args
    assert len([*procfs.open_files(os.getpid())]) <= open_before


def test_a_plain_path_may_leave_its_directory_but_not_contain_a_link(root, tmp_path):
    for path in ("../secret", f"{tmp_path}/secret", "a/../file", "deep/file", f"{tmp_path}/root/near"):
        args = root, path, O_PATH, 0, RESOLVE_NO_SYMLINKS
        assert outcome(path_walk.open_path, *args) == outcome(paths.openat2, *args), path


def test_a_file_that_is_created_through_a_link_stays_in_the_root(root, tmp_path):
    (tmp_path / "root/out").symlink_to("../made")
    assert outcome(path_walk.open_path, root, "out", os.O_CREAT | os.O_EXCL, 0o600, RESOLVE_IN_ROOT) == "EEXIST"
    made = outcome(path_walk.open_path, root, "out", os.O_CREAT, 0o600, RESOLVE_IN_ROOT)
    assert made == (tmp_path / "root/made").stat().st_ino
    assert not (tmp_path / "made").exists()
