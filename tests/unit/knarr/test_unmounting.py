"""Mounting and unmounting in a bind mount leave its source alone, also if all mounts are shared as under systemd."""

import os

import pytest
from support.forked import in_child

from knarr.cri_runtime.linux.namespace import unshare
from knarr.cri_runtime.shim.propagation import contained
from knarr.linux import constants as linux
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
