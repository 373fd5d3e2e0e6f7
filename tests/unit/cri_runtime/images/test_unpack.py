"""Unpacking malicious and well-formed layers. Needs root: owners, device nodes, trusted attributes."""

import gzip
import os
import random
import stat
import tarfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.unpack import Limits
from knarr.linux.layer_formats import layer_format
from knarr.linux.privileges import PRIVILEGES

pytestmark = pytest.mark.root

Make = Callable[..., Any]


def is_whiteout(path: Path) -> bool:
    """Whether overlayfs treats ``path`` as deleted."""
    st = path.lstat()
    return stat.S_ISCHR(st.st_mode) and st.st_rdev == 0


def test_files_keep_owner_mode_time_and_content(tar: Make, e: Make, unpacked: Make) -> None:
    root, usage = unpacked(
        tar(
            e("etc", mode=0o700, uid=7, gid=8, mtime=1234),
            e("etc/app", b"data", mode=0o4755, uid=1, gid=2, mtime=99.5, pax_headers={"mtime": "99.123456789"}),
            e("etc/link", type=tarfile.SYMTYPE, linkname="app"),
            e("etc/hard", type=tarfile.LNKTYPE, linkname="etc/app"),
            e("fifo", type=tarfile.FIFOTYPE),
        )
    )
    st = (root / "etc/app").stat()
    assert (st.st_mode & 0o7777, st.st_uid, st.st_gid, st.st_mtime_ns) == (0o4755, 1, 2, 99_123_456_789)
    directory = (root / "etc").stat()
    assert (directory.st_mode & 0o7777, directory.st_uid, directory.st_gid, directory.st_mtime) == (0o700, 7, 8, 1234)
    assert (root / "etc/hard").stat().st_ino == st.st_ino
    assert (root / "etc/link").readlink() == Path("app")
    assert stat.S_ISFIFO((root / "fifo").stat().st_mode)
    assert usage.size_bytes == 4


@pytest.mark.parametrize("name", ["../evil", "a/../../evil", "/../evil", "./../evil", "..", ".wh...", "x/.wh..."])
def test_names_that_leave_the_root_are_refused(name: str, tar: Make, e: Make, unpacked: Make, tmp_path: Path) -> None:
    with pytest.raises(UnsafeLayer, match=r"escapes the destination|invalid whiteout"):
        unpacked(tar(e(name, b"x")))
    assert not (tmp_path / "evil").exists()


@pytest.mark.parametrize("target", ["/", "/etc", "../../../../../../tmp", "..", "../outside"])
def test_writes_through_a_symlink_stay_in_the_root(
    target: str, tar: Make, e: Make, unpacked: Make, tmp_path: Path
) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    root, _ = unpacked(tar(e("door", type=tarfile.SYMTYPE, linkname=target), e("door/pwned-by-test", b"x")))
    assert not list(outside.iterdir())
    assert not Path(target if target.startswith("/") else "/nonexistent", "pwned-by-test").exists()
    paths = [p for p in root.rglob("pwned-by-test") if p.is_file() and not p.is_symlink()]
    assert len(paths) == 1


def test_a_file_over_a_link_replaces_the_link(tar: Make, e: Make, unpacked: Make, tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_text("safe")
    root, _ = unpacked(tar(e("f", type=tarfile.SYMTYPE, linkname=str(victim)), e("f", b"evil")))
    assert victim.read_text() == "safe"
    assert (root / "f").read_bytes() == b"evil"


@pytest.mark.parametrize("target", ["/etc/passwd", "../../../../etc/passwd", "nowhere", "d", "door/passwd"])
def test_hard_links_cannot_escape_the_root(target: str, tar: Make, e: Make, unpacked: Make) -> None:
    with pytest.raises(UnsafeLayer):
        unpacked(
            tar(
                e("d"),
                e("door", type=tarfile.SYMTYPE, linkname="/etc"),
                e("h", type=tarfile.LNKTYPE, linkname=target),
            )
        )


def test_a_device_0_0_is_a_whiteout(tar: Make, e: Make, unpacked: Make) -> None:
    lower, _ = unpacked(tar(e("x", b"old")))
    root, _ = unpacked(tar(*(e(name, type=tarfile.CHRTYPE, devmajor=0, devminor=0) for name in "xy")), [lower])
    assert is_whiteout(root / "x") and [*root.iterdir()] == [root / "x"]


@pytest.mark.parametrize("length", [0, 517, 600, 1024, 1100])
def test_a_layer_needs_neither_padding_nor_an_end_mark(tar: Make, e: Make, unpacked: Make, length: int) -> None:
    archive = tar(e("f", b"12345"))
    root, _ = unpacked(archive[: length and archive.index(b"12345") - 512 + length])
    assert [path.read_bytes() for path in root.iterdir()] == ([b"12345"] if length else [])


def test_overlay_attributes_of_an_image_are_dropped(tar: Make, e: Make, unpacked: Make) -> None:
    headers = {
        "SCHILY.xattr.trusted.overlay.opaque": "y",
        "SCHILY.xattr.user.overlay.opaque": "y",
        "SCHILY.xattr.security.selinux": "x",
        "SCHILY.xattr.security.capability": "\x01\x00\x00\x02\x00\x04\x00\x00" + "\x00" * 12,
        "SCHILY.xattr.user.kept": "yes",
    }
    root, _ = unpacked(tar(e("f", b"", pax_headers=headers)))
    xattrs = {key for key in os.listxattr(root / "f") if "selinux" not in key}
    assert xattrs <= {"user.kept", "security.capability"}
    assert "security.capability" in xattrs


def test_a_base_layer_has_no_whiteouts(tar: Make, e: Make, unpacked: Make) -> None:
    root, _ = unpacked(tar(e(".wh.gone", b""), e("d"), e("d/.wh..wh..opq", b"")))
    assert sorted(p.name for p in root.iterdir()) == ["d"]
    assert layer_format().opaque_xattr not in os.listxattr(root / "d")


def test_whiteouts_hide_entries_of_lower_layers(tar: Make, e: Make, unpacked: Make) -> None:
    low, _ = unpacked(tar(e("gone", b"x"), e("dir"), e("dir/old", b"x"), e("again"), e("again/old", b"x")))
    top, _ = unpacked(
        tar(
            e(".wh.gone", b""),
            e("dir"),
            e("dir/.wh..wh..opq", b""),
            e(".wh.again", b""),
            e("again"),
            e("again/new", b"y"),
            e(".wh..wh.plnk", b""),
        ),
        [low],
    )
    assert is_whiteout(top / "gone")
    assert os.getxattr(top / "dir", layer_format().opaque_xattr) == b"y"
    assert os.getxattr(top / "again", layer_format().opaque_xattr) == b"y"
    assert not (top / ".wh..wh.plnk").exists()


def test_a_whiteout_does_not_affect_its_own_layer(tar: Make, e: Make, unpacked: Make) -> None:
    """layer.md: whiteouts apply to lower layers only, whatever the order in the tar."""
    low, _ = unpacked(tar(e("f", b"old"), e("d"), e("d/old", b"")))
    top, _ = unpacked(tar(e("f", b"new"), e(".wh.f", b""), e("d"), e("d/new", b""), e(".wh.d", b"")), [low])
    assert (top / "f").read_bytes() == b"new"
    assert os.getxattr(top / "d", layer_format().opaque_xattr) == b"y"
    assert (top / "d/new").exists()


def test_an_opaque_root_hides_every_name(tar: Make, e: Make, unpacked: Make) -> None:
    low, _ = unpacked(tar(e("a", b"x"), e("b")))
    top, _ = unpacked(tar(e(".wh..wh..opq", b""), e("b"), e("b/kept", b"")), [low])
    assert is_whiteout(top / "a")
    assert os.getxattr(top / "b", layer_format().opaque_xattr) == b"y"


def test_entries_follow_links_of_lower_layers(tar: Make, e: Make, unpacked: Make) -> None:
    low, _ = unpacked(
        tar(e("usr"), e("usr/lib", mode=0o711, uid=5), e("lib", type=tarfile.SYMTYPE, linkname="usr/lib"))
    )
    top, _ = unpacked(tar(e("lib/x", b"x")), [low])
    assert (top / "usr/lib/x").read_bytes() == b"x"
    assert not (top / "lib").exists()
    st = (top / "usr/lib").stat()
    assert (st.st_mode & 0o7777, st.st_uid) == (0o711, 5)  # the merged directory keeps its attributes


def test_a_hard_link_to_a_lower_layers_file_copies_it_up(tar: Make, e: Make, unpacked: Make) -> None:
    low, _ = unpacked(tar(e("d"), e("d/f", b"data", mode=0o600, uid=3)))
    top, _ = unpacked(tar(e("h", type=tarfile.LNKTYPE, linkname="d/f")), [low])
    assert (top / "h").read_bytes() == b"data"
    assert (top / "h").stat().st_ino == (top / "d/f").stat().st_ino
    assert (top / "h").stat().st_uid == 3


def test_a_file_where_a_directory_was(tar: Make, e: Make, unpacked: Make) -> None:
    root, _ = unpacked(tar(e("a"), e("a/b", b"x"), e("a", b"now a file"), e("c", b"f"), e("c"), e("c/d", b"x")))
    assert (root / "a").read_bytes() == b"now a file"
    assert (root / "c/d").read_bytes() == b"x"


def test_a_path_through_a_file_is_refused(tar: Make, e: Make, unpacked: Make) -> None:
    with pytest.raises(UnsafeLayer, match="not a directory"):
        unpacked(tar(e("a", b"file"), e("a/b", b"x")))


def test_bounds(tar: Make, e: Make, unpacked: Make) -> None:
    with pytest.raises(UnsafeLayer, match="more than 3 entries"):
        unpacked(tar(*(e(f"f{n}", b"") for n in range(5))), limits=Limits(entries=3))
    with pytest.raises(UnsafeLayer, match="times its own size"):
        unpacked(gzip.compress(tar(e("big", bytes(3 << 20)))), limits=Limits(free_bytes=1 << 20, ratio=2))
    with pytest.raises(UnsafeLayer, match="invalid file name"):
        unpacked(tar(e("x" * 300, b"")))
    with pytest.raises(UnsafeLayer, match="owner"):
        unpacked(tar(e("x", b"", uid=-1)))


def test_a_large_file_may_come_first(tar: Make, e: Make, unpacked: Make) -> None:
    content = random.Random(0).randbytes(3 << 20)
    root, _ = unpacked(gzip.compress(tar(e("model", content))), limits=Limits(free_bytes=1 << 20, ratio=2))
    assert (root / "model").read_bytes() == content


def test_a_header_that_would_fill_the_memory_is_refused(unpacked: Make) -> None:
    info = tarfile.TarInfo("x")
    info.type = tarfile.XHDTYPE
    info.size = 1 << 32
    with pytest.raises(UnsafeLayer, match="claims"):
        unpacked(info.tobuf(tarfile.USTAR_FORMAT) + b"\0" * 4096)


@pytest.mark.parametrize("data", [b"garbage" * 200, b"\x1f\x8bgarbage", b"\x28\xb5\x2f\xfdgarbage"])
def test_garbage_is_refused(data: bytes, unpacked: Make) -> None:
    with pytest.raises(UnsafeLayer):
        unpacked(data)


def test_sparse_and_long_names(tmp_path: Path, unpacked: Make) -> None:
    source = tmp_path / "source"
    deep = source / "/".join(["d" * 100] * 5)
    deep.mkdir(parents=True)
    with (deep / "sparse").open("wb") as file:
        file.truncate(1 << 20)
        file.seek(500_000)
        file.write(b"data")
    assert os.system(f"tar -C {source} -S -cf {tmp_path}/s.tar .") == 0
    root, _ = unpacked((tmp_path / "s.tar").read_bytes())
    copy = root / deep.relative_to(source) / "sparse"
    assert copy.read_bytes() == (deep / "sparse").read_bytes()
    assert copy.stat().st_blocks * 512 < 1 << 20


def test_holes_do_not_count_toward_the_limit_but_the_data_between_them_does(tmp_path: Path, unpacked: Make) -> None:
    def packed(data: bytes) -> bytes:
        with (tmp_path / "sparse").open("wb") as file:
            file.seek(1 << 40)
            file.write(data)
        assert os.system(f"tar -C {tmp_path} -S -czf {tmp_path}/s.tgz sparse") == 0
        return (tmp_path / "s.tgz").read_bytes()

    limits = Limits(free_bytes=1 << 20, ratio=2)
    root, _ = unpacked(packed(b"tail"), limits=limits)
    with (root / "sparse").open("rb") as copy:
        copy.seek((1 << 40) - 1)
        assert copy.read() == b"\0tail"
    with pytest.raises(UnsafeLayer, match="times its own size"):
        unpacked(packed(b"x" * (3 << 20)), limits=limits)


def test_a_later_entry_replaces_an_earlier_one(tar: Make, e: Make, unpacked: Make) -> None:
    root, _ = unpacked(
        tar(
            e("twice", b"old"),
            e("twice", b"new"),
            e("linked", b"content"),
            e("link", b"", type=tarfile.LNKTYPE, linkname="linked"),
            e("turned", b"a file"),
            e("turned/"),
            e("turned/inside", b"1"),
            e("gone/"),
            e("gone/file", b"2"),
            e("gone", b"a file now"),
            *(e(f"many/{number}", str(number).encode()) for number in range(500)),
        )
    )
    assert (root / "twice").read_bytes() == b"new"
    assert (root / "link").samefile(root / "linked")
    assert (root / "turned/inside").read_bytes() == b"1"
    assert (root / "gone").read_bytes() == b"a file now"
    assert {p.name: p.read_bytes() for p in (root / "many").iterdir()} == {str(n): str(n).encode() for n in range(500)}


def test_a_whiteout_in_a_replaced_directory_is_ignored(tar: Make, e: Make, unpacked: Make, tmp_path: Path) -> None:
    """Whiteouts are deferred until the lower layers are unpacked; by then their directory may have been replaced."""
    outside = tmp_path / "outside"
    outside.mkdir()
    low, _ = unpacked(tar(e("d"), e("d/x", b"1"), e("o"), e("o/y", b"2"), e("l"), e("l/z", b"3")))
    top, _ = unpacked(
        tar(
            e("d"),
            e("d/.wh.x", b""),
            e("d", b"a file"),
            e("o"),
            e("o/.wh..wh..opq", b""),
            e("o", type=tarfile.SYMTYPE, linkname=str(outside)),
            e("l"),
            e("l/.wh.z", b""),
            e("l", type=tarfile.SYMTYPE, linkname=str(outside)),
        ),
        [low],
    )
    assert (top / "d").read_bytes() == b"a file"
    assert [*outside.iterdir()] == [] and layer_format().opaque_xattr not in os.listxattr(outside)


def test_a_link_that_an_opaque_directory_hides_is_not_followed(tar: Make, e: Make, unpacked: Make) -> None:
    low, _ = unpacked(tar(e("elsewhere"), e("d"), e("d/link", type=tarfile.SYMTYPE, linkname="/elsewhere")))
    top, _ = unpacked(tar(e("d"), e("d/.wh..wh..opq", b""), e("d/link/x", b"x")), [low])
    assert (top / "d/link/x").read_bytes() == b"x"


def test_the_group_of_a_setgid_directory_is_not_inherited(tar: Make, e: Make, unpacked: Make) -> None:
    root, _ = unpacked(tar(e("d", mode=0o2775, gid=77), e("d/f", b"x", mode=0o640), e("d/sub", mode=0o755)))
    assert ((root / "d/f").stat().st_gid, (root / "d/sub").stat().st_gid) == (0, 0)
    assert stat.S_IMODE((root / "d/sub").stat().st_mode) == 0o755
    assert stat.S_IMODE((root / "d").stat().st_mode) == 0o2775


def test_modes_do_not_depend_on_the_umask(tar: Make, e: Make, unpacked: Make) -> None:
    before = os.umask(0o077)
    try:
        root, _ = unpacked(tar(e("d", mode=0o1777), e("d/f", b"x", mode=0o666), e("i/f", b"x")))
    finally:
        os.umask(before)
    modes = [stat.S_IMODE((root / name).stat().st_mode) for name in ("d", "d/f", "i", "i/f")]
    assert modes == [0o1777, 0o666, 0o755, 0o644]


@pytest.mark.slow
def test_more_directories_than_are_cached(tar: Make, e: Make, unpacked: Make) -> None:
    count = 6000
    entries = [e(f"d{number}", mtime=number) for number in range(count)]
    root, usage = unpacked(tar(*entries, *(e(f"d{number}/f", b"") for number in range(0, count, 500))))
    assert usage.inodes == count + 12
    assert [(root / f"d{number}").stat().st_mtime for number in range(0, count, 500)] == [*range(0, count, 500)]


@pytest.mark.slow
def test_the_depth_is_bounded(tar: Make, e: Make, unpacked: Make) -> None:
    with pytest.raises(UnsafeLayer, match="nested more than"):
        unpacked(tar(e("/".join("a" * 500), b"x")))
    with pytest.raises(UnsafeLayer, match="nested more than"):
        unpacked(
            tar(
                e("/".join("a" * 200)),
                e("door", type=tarfile.SYMTYPE, linkname="/".join("a" * 200)),
                e("door/" + "/".join("b" * 200), b"x"),
            )
        )


def test_a_truncated_layer_is_refused(tar: Make, e: Make, unpacked: Make) -> None:
    complete = tar(e("f", b"x" * 2000), e("g", b"y" * 2000))
    for cut in (700, 1024 + 2048 + 700):
        with pytest.raises(UnsafeLayer):
            unpacked(complete[:cut])
    with pytest.raises(UnsafeLayer, match="expected an entry or the end"):
        unpacked(tar(e("f", b""))[:512] + b"garbage!" * 200)


def test_a_small_layer_cannot_copy_a_lower_file_repeatedly(unpacked: Make, tar: Make, e: Make) -> None:
    lower, _ = unpacked(tar(e("d"), e("d/big", b"x" * 100_000)))
    link = {"type": tarfile.LNKTYPE, "linkname": "d/big"}
    once = [e("a", **link), e("b", **link)]
    upper, usage = unpacked(tar(*once), [lower])
    assert (usage.size_bytes, (upper / "a").samefile(upper / "b")) == (100_000, True)
    with pytest.raises(UnsafeLayer, match='"c": a hard link to "d/big"'):
        unpacked(tar(*once, e("d", b""), e("d"), e("c", **link)), [lower])


def test_an_unlisted_directory_takes_nothing_from_a_hidden_one(unpacked: Make, tar: Make, e: Make) -> None:
    lower, _ = unpacked(tar(e("d"), e("d/private", mode=0o700, uid=5)))
    upper, _ = unpacked(tar(e("d"), e("d/.wh..wh..opq", b""), e("d/private/f", b"")), [lower])
    st = (upper / "d/private").stat()
    assert (st.st_mode & 0o7777, st.st_uid) == (0o755, 0)


def test_a_capability_is_not_dropped_silently(unpacked: Make, tar: Make, e: Make) -> None:
    with pytest.raises(OSError, match="program"):
        unpacked(tar(e("program", b"", pax_headers={"SCHILY.xattr.security.capability": "invalid"})))


def test_a_program_of_an_unmapped_user_does_not_become_setuid_root(
    unpacked: Make, tar: Make, e: Make, monkeypatch
) -> None:
    monkeypatch.setattr(PRIVILEGES, "is_confined", True)
    monkeypatch.setattr(PRIVILEGES, "uids", 65536)
    root, _ = unpacked(tar(e("program", b"", mode=0o4755, uid=70000)))
    assert (root / "program").stat().st_mode & 0o7777 == 0o755
