"""Mounting and unmounting in a bind mount leave its source alone, also if all mounts are shared as under systemd."""

import errno
import os
from unittest.mock import MagicMock

import pytest
from support.forked import in_child

from knarr.cri_runtime.linux.namespace import unshare
from knarr.cri_runtime.shim.propagation import contained
from knarr.linux import constants as linux
from knarr.linux import unmounting
from knarr.linux.mount import mount
from knarr.linux.paths import Held
from knarr.linux.unmounting import mounts_below, unmount

pytestmark = pytest.mark.root


def mount_disk(path):
    path.mkdir(exist_ok=True)
    mount("disk", str(path), "tmpfs", 0)


def with_bind_mount(directory, check):
    """Call ``check`` with a directory of the host and its peer, in a new mount namespace."""

    def work():
        unshare(linux.CLONE_NEWNS)
        mount("", "/", "", linux.MS_REC | linux.MS_PRIVATE)
        mount("", "/", "", linux.MS_REC | linux.MS_SHARED)
        source = directory / "source"
        peer = directory / "peer"
        source.mkdir()
        peer.mkdir()
        mount(str(source), str(peer), "", linux.MS_BIND)
        check(source, peer)

    in_child(work)


@pytest.mark.parametrize("disks", [["disk"], ["disk", "disk/inner"], ["."], ["disk", ".", "other"]], ids=" ".join)
def test_the_disks_of_the_source_stay(tmp_path, disks):
    def check(source, peer):
        for name in disks:
            mount_disk(source / name)
        unmount(peer)
        assert mounts_below(tmp_path) == sorted(source / name for name in disks)
        assert list(peer.iterdir()) == []

    with_bind_mount(tmp_path, check)


def test_a_tree_leaves_no_copy_where_its_directory_has_a_second_path(tmp_path):
    def check(source, peer):
        for name in ("data", "data/disk", "source/other"):
            mount_disk(tmp_path / name)
        before = mounts_below(tmp_path)
        (peer / "volume").mkdir()
        mount(str(tmp_path / "data"), str(peer / "volume"), "", linux.MS_BIND | linux.MS_REC)
        assert source / "volume/disk" in mounts_below(source)
        unmount(peer / "volume")
        assert mounts_below(tmp_path) == before

    with_bind_mount(tmp_path, check)


def test_a_link_is_not_followed_and_no_mount_is_no_error(tmp_path):
    def check(source, peer):
        (tmp_path / "link").symlink_to(peer)
        for name in ("link", "source", "absent"):
            unmount(tmp_path / name)
        assert mounts_below(tmp_path) == [peer]

    with_bind_mount(tmp_path, check)


def test_only_the_mounts_of_the_runtime_stay_in_a_container(tmp_path):
    def check(source, peer):
        with Held(os.open(peer, linux.O_PATH)) as target, contained(target, may_propagate=True):
            mount_disk(peer / "of-the-runtime")
        mount_disk(peer / "of-the-container")
        assert mounts_below(source) == [source / "of-the-container"]

    with_bind_mount(tmp_path, check)


@pytest.mark.parametrize("content", ["", "mine"])
def test_a_file_below_stacked_mounts_keeps_its_content(tmp_path, content):
    def check(*_):
        for name, text in {"point": content, "first": "1", "second": "2"}.items():
            (tmp_path / name).write_text(text)
        mount(str(tmp_path / "first"), str(tmp_path / "point"), "", linux.MS_BIND)
        mount(str(tmp_path / "second"), str(tmp_path / "first"), "", linux.MS_BIND)
        unmount(tmp_path / "point")
        assert (tmp_path / "point").read_text() == content
        assert content or (tmp_path / "first").read_text() == "2"

    with_bind_mount(tmp_path, check)


@pytest.mark.parametrize(("count", "propagation"), [(1, linux.MS_SHARED), (2, linux.MS_PRIVATE)])
def test_the_mount_point_itself_stays_unless_shared_mounts_are_stacked_on_it(tmp_path, count, propagation):
    def check(*_):
        mount("", "/", "", linux.MS_REC | propagation)
        (point := tmp_path / "point").mkdir()
        os.utime(point, (1, 1))
        for _ in range(count):
            mount_disk(point)
        unmount(point)
        assert point.stat().st_mtime == 1

    with_bind_mount(tmp_path, check)


def test_a_mount_that_stays_is_an_error(tmp_path, monkeypatch):
    monkeypatch.setattr(unmounting, "umount2", MagicMock(side_effect=OSError(errno.EPERM, "refused")))
    with pytest.raises(PermissionError):
        unmount(tmp_path)
