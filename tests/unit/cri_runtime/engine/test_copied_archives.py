"""Archives are packed and unpacked beneath a root, and never leave it."""

import gzip
import io
import os
import socket
import tarfile
from collections.abc import Iterator
from pathlib import Path
from tarfile import DIRTYPE, LNKTYPE, REGTYPE, SYMTYPE

import pytest

from knarr.cri_runtime.engine.streams.archives import pack_path, unpack_archive
from knarr.trees.entry import BadArchive


def archive(*entries: tuple[str, bytes, str]) -> io.BytesIO:
    """An archive of (name, type, link target) entries; each file contains its name."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, kind, target in entries:
            entry = tarfile.TarInfo(name)
            entry.type = kind
            entry.linkname = target
            entry.mode = 0o4755
            entry.mtime = 1000
            entry.uid = os.getuid()
            data = name.encode() if kind == REGTYPE else b""
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))
    buffer.seek(0)
    return buffer


@pytest.fixture
def inside(tmp_path: Path) -> Path:
    (tmp_path / "root").mkdir()
    return tmp_path / "root"


@pytest.fixture
def root(inside: Path) -> Iterator[int]:
    fd = os.open(inside, os.O_PATH | os.O_DIRECTORY)
    yield fd
    os.close(fd)


def listing(root: int, path: str, name: str) -> list[tuple[str, bytes, str]]:
    with tarfile.open(fileobj=io.BytesIO(b"".join(pack_path(root, path, name)))) as tar:
        return [(entry.name, entry.type, entry.linkname) for entry in tar]


def test_an_archive_is_unpacked_with_modes_and_times(root: int, inside: Path) -> None:
    packed = archive(("dir", DIRTYPE, ""), ("/dir/file", REGTYPE, ""), ("link", SYMTYPE, "/elsewhere"))
    unpack_archive(root, "/app", io.BytesIO(gzip.compress(packed.read())))
    assert (inside / "app/dir/file").read_text() == "/dir/file"
    assert (inside / "app/dir/file").stat().st_mode & 0o7777 == 0o4755
    assert (inside / "app/link").readlink() == Path("/elsewhere")
    assert {(inside / "app" / name).lstat().st_mtime for name in ("dir", "dir/file", "link")} == {1000}


@pytest.mark.parametrize("entry", [("../file", REGTYPE, ""), ("file", LNKTYPE, "../secret")])
def test_a_name_that_escapes_the_root_is_rejected_before_anything_is_written(
    root: int, inside: Path, entry: tuple[str, bytes, str]
) -> None:
    with pytest.raises(BadArchive, match="escapes the destination"):
        unpack_archive(root, "/", archive(("good", REGTYPE, ""), entry))
    assert not list(inside.iterdir())


def test_links_stay_beneath_the_root(root: int, inside: Path, tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("the host's")
    secret.chmod(0o600)
    entries = [
        ("up", SYMTYPE, ".."),
        ("up/a", REGTYPE, ""),
        ("out", SYMTYPE, str(tmp_path)),
        ("out/secret", REGTYPE, ""),
    ]
    unpack_archive(root, "/", archive(*entries, ("direct", SYMTYPE, str(secret))))
    assert (inside / "a").exists()
    assert (inside / secret.relative_to("/")).read_text() == "out/secret"
    assert (secret.read_text(), secret.stat().st_mode & 0o7777) == ("the host's", 0o600)
    assert secret.stat().st_mtime != 1000
    with pytest.raises(FileNotFoundError):
        listing(root, "/up/secret", "secret")
    with pytest.raises(BadArchive, match="which does not precede it"):
        unpack_archive(root, "/", archive(("file", LNKTYPE, "up/secret")))


def test_an_entry_replaces_an_earlier_one_instead_of_writing_through_it(root: int, inside: Path) -> None:
    unpack_archive(root, "/", archive(("old", REGTYPE, ""), ("new", LNKTYPE, "/old"), ("new", REGTYPE, "")))
    assert [(inside / name).read_text() for name in ("old", "new")] == ["old", "new"]


def test_a_later_symlink_cannot_redirect_a_directory_chmod_outside_the_root(root: int, tmp_path: Path) -> None:
    (tmp_path / "private").mkdir(mode=0o700)
    unpack_archive(
        root, "/", archive(("way", SYMTYPE, "."), ("way/private", DIRTYPE, ""), ("way", SYMTYPE, str(tmp_path)))
    )
    assert (tmp_path / "private").stat().st_mode & 0o7777 == 0o700


def test_a_file_replaces_a_directory_only_on_request(root: int, inside: Path) -> None:
    (inside / "name/full").mkdir(parents=True)
    with pytest.raises(BadArchive, match='cannot overwrite directory "/name" with non-directory'):
        unpack_archive(root, "/", archive(("name", REGTYPE, "")))
    unpack_archive(root, "/", archive(("name", REGTYPE, "")), replace=True)
    assert (inside / "name").read_text() == "name"


@pytest.mark.parametrize("data", [b"no archive", archive(("file", REGTYPE, "")).read(514)], ids=["none", "half"])
def test_an_incomplete_archive_is_refused(root: int, inside: Path, data: bytes) -> None:
    with pytest.raises(BadArchive, match="cannot read the archive"):
        unpack_archive(root, "/", io.BytesIO(data))
    assert not list(inside.iterdir())


def test_a_tree_is_packed_with_its_links_and_without_sockets(root: int, inside: Path) -> None:
    (inside / "d/empty").mkdir(parents=True)
    (inside / "d/file").write_bytes(content := os.urandom(600_001))
    (inside / "d/same").hardlink_to(inside / "d/file")
    (inside / "link").symlink_to("/d")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"/proc/self/fd/{root}/d/socket")
    assert listing(root, "/link", "link") == [("link", SYMTYPE, "/d")]
    assert listing(root, "/link/", "") == [("empty", DIRTYPE, ""), ("file", REGTYPE, ""), ("same", LNKTYPE, "file")]
    unpack_archive(root, "/", io.BytesIO(b"".join(pack_path(root, "/d", "copy"))))
    assert (inside / "copy/same").read_bytes() == content
    assert (inside / "copy/same").samefile(inside / "copy/file")


def test_an_archive_that_is_cut_between_two_files_is_refused(root: int, inside: Path) -> None:
    with pytest.raises(BadArchive, match="cut off"):
        unpack_archive(root, "/", io.BytesIO(archive(("a", REGTYPE, ""), ("b", REGTYPE, "")).read(700)))
    assert not list(inside.iterdir())


def test_a_file_name_is_not_taken_for_compression(root: int, inside: Path) -> None:
    unpack_archive(root, "/", archive(("BZh.txt", REGTYPE, "")))
    assert (inside / "BZh.txt").exists()


def test_a_path_may_be_longer_than_the_kernel_accepts(root: int) -> None:
    name = "/".join(["n" * 200] * 22)
    unpack_archive(root, "/", archive((name, REGTYPE, "")))
    assert listing(root, "/", "")[-1] == (name, REGTYPE, "")
