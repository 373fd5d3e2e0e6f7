"""Root's volumes get real owners: from the records of knarr 0.10, in copies, and never outside a writable mount."""

import errno
import itertools
import os
import stat
from contextlib import suppress
from pathlib import Path

import pytest

from knarr.control.kubelet.storage.cloning import clone_directory
from knarr.cri_runtime.pod.keep_id import volume_owners
from knarr.cri_runtime.pod.keep_id.adoption import adopt_as_root
from knarr.cri_runtime.ptrace_isolation.confinement import open_inside
from knarr.cri_runtime.ptrace_isolation.union import Mount
from knarr.ctl.local.backup import volume_archives
from knarr.linux import layer_formats, owner_records

needs_root = pytest.mark.root(privileged=False)
FILES = {
    # name: (the owner and the mode on disk, the record, what they must become)
    ".": ("0:0:40777", b"*", "0:0:40777"),
    "new": ("0:0:42700", b"999:998:500", "999:998:42500"),
    "new/closed": ("0:0:100600", b"999:998:0", "999:998:100000"),
    "new/program": ("0:0:106755", b"5:6", "5:6:106755"),
    "new/of-root": ("0:0:100600", b"0:0", "0:0:100600"),
    "new/of-host": ("0:0:100600", b"", "0:0:100600"),
    "old": ("70:71:40700", b"", "70:71:40700"),
    "old/of-other": ("5:5:100600", b"", "5:5:100600"),
    "old/lost": ("0:0:40700", b"", "70:71:40700"),
    "old/lost/inner": ("0:0:100600", b"70:72", "70:72:100600"),
    "old/lost/of-root": ("0:0:100600", b"0:0", "0:0:100600"),
    "old/program": ("0:0:104755", b"", "0:0:104755"),
}
EXPECTED = {name: row[2] for name, row in FILES.items()} | {"new/link": "7:8:120777"}


class Killed(BaseException):
    pass


@pytest.fixture(autouse=True)
def node_of_root(monkeypatch):
    monkeypatch.setattr(layer_formats, "_installed", layer_formats.PlainFilesOfRoot())


def old_volume(top: Path) -> Path:
    """Create a volume that was used with namespaces, and then by knarr 0.10 with ptrace."""
    for name, (on_disk, record, _) in FILES.items():
        uid, gid, mode = on_disk.split(":")
        (top / name).mkdir() if stat.S_ISDIR(int(mode, 8)) else (top / name).touch()
        os.chown(top / name, int(uid), int(gid))
        (top / name).chmod(stat.S_IMODE(int(mode, 8)))
        if record:
            os.setxattr(top / name, owner_records.XATTR, record)
    (top / "new/link").symlink_to("/etc/passwd")
    layer_formats.layer_format().record_owner(top / "new/link", (7, 8))
    return top


def owners(top: Path) -> dict[str, str]:
    found = {name: (top / name).lstat() for name in EXPECTED}
    assert not any(owner_records.record_of(top / name) for name in found)
    assert not owner_records.is_volume(top)
    return {name: f"{st.st_uid}:{st.st_gid}:{st.st_mode:o}" for name, st in found.items()}


@needs_root
@pytest.mark.slow
def test_a_conversion_that_is_interrupted_at_any_step_gives_the_same_owners(tmp_path, monkeypatch):
    def interrupting(call, steps):
        def run(*args, **more):
            if next(steps) == 0:
                raise Killed
            return call(*args, **more)

        return run

    monkeypatch.setattr("knarr.cri_runtime.pod.keep_id.volume_owners.syscall", lambda *_, **__: 0)  # skip syncfs
    for limit in itertools.count():
        top, steps = old_volume(tmp_path / str(limit)), itertools.count(-limit)
        with monkeypatch.context() as patch, suppress(Killed):
            for name in ("chown", "chmod", "setxattr", "removexattr", "utime"):
                patch.setattr(os, name, interrupting(getattr(os, name), steps))
            adopt_as_root(top)
        if owner_records.is_volume(top):
            volume_owners.read(top)  # the runtime does this first, which completes a saved list of changes
            adopt_as_root(top)
        assert owners(top) == EXPECTED, limit
        if next(steps) <= 0:
            break
    assert limit > 15


@needs_root
def test_a_clone_and_a_backup_keep_real_owners(tmp_path):
    adopt_as_root(top := old_volume(tmp_path / "volume"))
    clone_directory(top, tmp_path / "clone")
    volume_archives._pack(top, tmp_path / "volume.tar")
    assert not volume_archives._unpack(tmp_path / "restored", tmp_path / "volume.tar")
    assert owners(tmp_path / "clone") == owners(tmp_path / "restored") == EXPECTED


def test_only_the_expected_file_of_a_writable_mount_is_opened(tmp_path):
    def refusal(path: str, expected: os.stat_result | None = None) -> int:
        try:
            os.close(open_inside(mount, bytes(tmp_path.resolve() / path), expected))
        except OSError as err:
            return err.errno
        return 0

    for name in ("volume/sub", "volume-beside"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "file").touch()
    (tmp_path / "volume/replaced").symlink_to("../volume-beside")
    mount = Mount(b"/data", bytes(tmp_path.resolve() / "volume"))
    mount.source = mount.upper
    assert refusal("volume") == refusal("volume/sub/file") == 0
    assert refusal("volume/replaced", (tmp_path / "volume/replaced").lstat()) == 0
    assert refusal("volume/replaced/file") == errno.ENOENT
    assert refusal("volume/sub/file", tmp_path.stat()) == errno.ENOENT
    mount.is_readonly = True
    assert refusal("volume/sub/file") == errno.EROFS
