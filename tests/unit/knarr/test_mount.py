"""Mounts on the real kernel, in a disposable child process."""

import errno
import os
from pathlib import Path

import pytest

from knarr.cri_runtime.linux import namespace
from knarr.linux import constants as c
from knarr.linux import mount
from tests.support.forked import in_child

pytestmark = pytest.mark.root


def private_mounts() -> None:
    namespace.unshare(c.CLONE_NEWNS)
    mount.mount("", "/", "", c.MS_REC | c.MS_PRIVATE)


def test_mount_and_umount2_name_call_and_target(tmp_path: Path) -> None:
    def work() -> None:
        private_mounts()
        mount.mount("tmpfs", str(tmp_path), "tmpfs", c.MS_NOSUID, "size=64k")
        assert os.statvfs(tmp_path).f_flag & os.ST_NOSUID
        mount.umount2(str(tmp_path))
        with pytest.raises(OSError) as caught:
            mount.umount2(str(tmp_path))
        assert caught.value.errno == errno.EINVAL and caught.value.filename == str(tmp_path)
        assert "umount2" in caught.value.strerror

    in_child(work)


def test_open_tree_and_move_mount_attach_a_copy(tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    source.mkdir()
    target.mkdir()
    (source / "file").touch()

    def work() -> None:
        private_mounts()
        tree = mount.open_tree(str(source))
        mount.move_mount(tree, os.open(target, os.O_PATH))
        mount.mount_setattr(tree, c.MOUNT_ATTR_RDONLY, recursive=True)
        assert (target / "file").exists()
        with pytest.raises(OSError, match="Read-only"):
            (target / "new").touch()

    in_child(work)


def test_pivot_root_leaves_nothing_of_the_old_root(tmp_path: Path) -> None:
    def work() -> None:
        private_mounts()
        mount.mount("tmpfs", str(tmp_path), "tmpfs", 0)
        os.chdir(tmp_path)
        mount.pivot_root(".", ".")
        mount.umount2(".", c.MNT_DETACH)
        assert not any(Path("/").iterdir())

    in_child(work)


@pytest.mark.parametrize("has_mount_setattr", [True, False])
def test_make_all_readonly_reaches_every_mount_below(tmp_path: Path, has_mount_setattr: bool) -> None:
    def missing(*args: object, **options: object) -> None:
        raise OSError(errno.ENOSYS, "before Linux 5.12")

    def work() -> None:
        private_mounts()
        if not has_mount_setattr:
            mount.mount_setattr = missing
        for name in ("top", "top/hidden/below", "top/hidden", "top/a b\\040", "top/a b\\040/deep", "topmost"):
            (tmp_path / name).mkdir(parents=True, exist_ok=True)
            mount.mount("tmpfs", str(tmp_path / name), "tmpfs", c.MS_NOEXEC, "size=64k")
        mount.make_all_readonly(os.open(tmp_path / "top", os.O_PATH))
        for path in (tmp_path / "top", *(tmp_path / "top").rglob("*")):
            assert os.statvfs(path).f_flag & (os.ST_RDONLY | os.ST_NOEXEC) == os.ST_RDONLY | os.ST_NOEXEC, path
        (tmp_path / "topmost/file").touch()

    in_child(work)
