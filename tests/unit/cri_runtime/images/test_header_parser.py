"""Our tar header parser reads back what tarfile and GNU tar write. test_go_tar.py compares it with Go."""

import io
import os
import stat
import tarfile
import tracemalloc
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.cri_runtime.images.errors import ImageError
from knarr.cri_runtime.images.layers.layer import LayerReader
from knarr.cri_runtime.images.layers.unpack import unpack
from knarr.trees import tar_reader as subject
from knarr.trees.entry import XATTR_PREFIX, BadArchive, Entry
from knarr.trees.validation import ns_of

Make = Callable[..., Any]
FORMATS = [tarfile.USTAR_FORMAT, tarfile.GNU_FORMAT, tarfile.PAX_FORMAT]
TYPES = [tarfile.REGTYPE, tarfile.AREGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.FIFOTYPE]

_letters = st.characters(codec="utf-8", exclude_characters="\0/")
_paths = st.lists(st.text(_letters, min_size=1, max_size=60), min_size=1, max_size=5).map("/".join)
_xattrs = st.dictionaries(st.sampled_from(["user.a", "security.capability"]), st.text("ab=\n é", max_size=20))


@st.composite
def entries(draw: st.DrawFn) -> tuple[tarfile.TarInfo, bytes]:
    """Any entry that tarfile can write and read back."""
    info = tarfile.TarInfo(draw(_paths))
    info.type = draw(st.sampled_from(TYPES))
    if info.type == tarfile.AREGTYPE and len(info.name.encode()) > tarfile.LENGTH_NAME:
        info.type = tarfile.REGTYPE  # tarfile would read a directory if the truncated name ends in a slash
    info.mode, info.uid, info.gid = draw(st.integers(0, 0o7777)), draw(st.integers(0, 1 << 31)), draw(st.integers(0, 9))
    info.mtime = draw(st.one_of(st.integers(0, 1 << 33), st.floats(0, 1 << 32)))  # type: ignore[assignment]
    info.uname = draw(st.text(_letters, max_size=20))
    if info.type in (tarfile.SYMTYPE, tarfile.LNKTYPE):
        info.linkname = draw(_paths)
    if info.isreg():
        info.size = draw(st.sampled_from([0, 1, 511, 512, 513, 5000]))
    if draw(st.booleans()):
        info.pax_headers = {f"SCHILY.xattr.{key}": value for key, value in draw(_xattrs).items() if value}
    return info, b"x" * info.size


def read(data: bytes) -> list[Entry]:
    """Parse with our parser."""
    with LayerReader(io.BytesIO(data)) as layer:
        return list(subject.read_tar(layer))


def reference(data: bytes) -> list[Entry]:
    """Parse with tarfile."""
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        return [entry_of(info) for info in tar]


def entry_of(info: tarfile.TarInfo) -> Entry:
    kind, size = (tarfile.REGTYPE, info.size) if info.isreg() else (info.type, 0)
    mtime_ns = ns_of(info.pax_headers.get("mtime", info.mtime))
    xattrs = {
        key.removeprefix(XATTR_PREFIX): value.encode("utf-8", "surrogateescape")
        for key, value in info.pax_headers.items()
        if key.startswith(XATTR_PREFIX)
    }
    return Entry(info.name, kind, info.mode, info.uid, info.gid, size, mtime_ns, info.linkname, xattrs=xattrs)


@pytest.mark.slow
@given(st.lists(entries(), min_size=1, max_size=6), st.sampled_from(FORMATS))
def test_the_parser_agrees_with_tarfile(members: list[tuple[tarfile.TarInfo, bytes]], form: int) -> None:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=form) as tar:
        for info, content in members:
            try:
                tar.addfile(info, io.BytesIO(content))
            except ValueError:  # this format cannot hold it
                return
    assert read(buffer.getvalue()) == reference(buffer.getvalue())


@pytest.mark.slow
@given(st.data())
def test_corrupted_bytes_raise_or_parse_as_in_tarfile(data: st.DataObject) -> None:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for info, content in data.draw(st.lists(entries(), min_size=2, max_size=4)):
            tar.addfile(info, io.BytesIO(content))
    corrupted = bytearray(buffer.getvalue())
    for offset in data.draw(st.lists(st.integers(0, len(corrupted) - 1), min_size=1, max_size=8)):
        corrupted[offset] = data.draw(st.integers(0, 255))
    try:
        parsed = read(bytes(corrupted))
    except ImageError, BadArchive:
        return
    assert [(h.name, h.type, h.size) for h in parsed] == [(h.name, h.type, h.size) for h in reference(bytes(corrupted))]


def test_an_archive_that_ends_after_an_extended_header_is_refused(tar: Make, e: Make) -> None:
    with pytest.raises(BadArchive, match="expected an entry"):
        read(tar(e("long" * 30, b"x"))[:1024])


# --- a whole tree, against GNU tar


@pytest.mark.root
@pytest.mark.parametrize("form", ["gnu", "pax", "ustar", "oldgnu", "v7"])
def test_a_tree_unpacks_as_gnu_tar_unpacks_it(form: str, tmp_path: Path, unpacked: Make) -> None:
    source = tmp_path / "source"
    expected = tmp_path / "theirs"
    (source / "a/b/c").mkdir(parents=True)
    expected.mkdir()
    for number in range(30):
        file = source / "a/b" / f"file-{number}"
        file.write_bytes(os.urandom(number * 97))
        file.chmod(0o4755 if number % 7 == 0 else 0o640)
        os.chown(file, number, number * 3)
        os.utime(file, ns=(1, 1_600_000_000_000_000_000 + number * 1_000_000_007))
    (source / "a/link").symlink_to("b/file-1")
    os.link(source / "a/b/file-2", source / "a/b/c/hard")
    if form != "v7":
        os.mkfifo(source / "a/fifo", 0o622)
    (source / "a/b").chmod(0o2755)
    os.chown(source / "a/b/c", 12, 34)
    assert os.system(f"tar -C {source} --format={form} -cf {tmp_path}/t.tar .") == 0
    assert os.system(f"tar -C {expected} -xpf {tmp_path}/t.tar --same-owner") == 0
    root, _ = unpacked((tmp_path / "t.tar").read_bytes())
    assert list(describe_tree(root)) == list(describe_tree(expected))


def describe_tree(root: Path) -> Iterator[tuple[object, ...]]:
    """Yield the metadata and content of every file, sorted by name."""
    for path in [root, *sorted(root.rglob("*"))]:
        st_ = path.lstat()
        content = path.read_bytes() if stat.S_ISREG(st_.st_mode) else b""
        target = str(path.readlink()) if path.is_symlink() else ""
        time_ns = st_.st_mtime_ns
        yield str(path.relative_to(root)), st_.st_mode, st_.st_uid, st_.st_gid, st_.st_nlink, time_ns, content, target


@pytest.mark.root
@pytest.mark.slow
def test_memory_does_not_grow_with_the_number_of_files(tmp_path: Path, tar: Make, e: Make) -> None:
    def peak(count: int) -> int:
        entries = []
        for number in range(count):
            entries += [e(f"dir-{number}", mtime=number), e(f"dir-{number}/file", b"", mtime=number)]
        data = tar(*entries)
        target = tmp_path / str(count)
        del entries
        target.mkdir()
        with LayerReader(io.BytesIO(data), ahead=0) as reader:  # how far a thread gets ahead depends on the load
            tracemalloc.start()
            try:
                assert unpack(reader, target).inodes == 2 * count
                return tracemalloc.get_traced_memory()[1]
            finally:
                tracemalloc.stop()

    few = peak(1_000)
    many = peak(3_000)
    assert many - few < 500_000  # 4,000 more entries: at 1.5 KiB each it was 6 MB
