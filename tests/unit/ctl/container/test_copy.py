"""Archives that ``cp -`` unpacks."""

import io
import os
import tarfile
from pathlib import Path

import pytest

from ctl.container.copy import copy_in
from ctl.container.errors import DaemonError


def archive(*entries: tuple[str, bytes, str]) -> io.BytesIO:
    """An archive of names, types and targets of links; each file holds its name."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, kind, target in entries:
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname, entry.mode = kind, target, 0o4755
            data = name.encode() if kind == tarfile.REGTYPE else b""
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))
    buffer.seek(0)
    return buffer


def test_an_archive_is_unpacked_into_the_container(tmp_path: Path) -> None:
    (tmp_path / "app").mkdir()
    root = os.open(tmp_path, os.O_PATH | os.O_DIRECTORY)
    try:
        copy_in(root, archive(("/file", tarfile.REGTYPE, ""), ("link", tarfile.SYMTYPE, "/elsewhere")), "/app")
    finally:
        os.close(root)
    assert (tmp_path / "app/file").read_text() == "/file"
    assert (tmp_path / "app/file").stat().st_mode & 0o7777 == 0o4755
    assert (tmp_path / "app/link").readlink() == Path("/elsewhere")


@pytest.mark.parametrize(
    "entries",
    [
        [("../file", tarfile.REGTYPE, "")],
        [("up", tarfile.SYMTYPE, ".."), ("up/file", tarfile.REGTYPE, "")],
        [("file", tarfile.LNKTYPE, "../../../../../../../../../etc/passwd")],
    ],
    ids=["its name", "by a link", "what it links to"],
)
def test_an_entry_that_leads_out_of_the_archive_is_refused(
    tmp_path: Path, entries: list[tuple[str, bytes, str]]
) -> None:
    root = os.open(tmp_path, os.O_PATH | os.O_DIRECTORY)
    try:
        with pytest.raises(DaemonError, match="leads out of"):
            copy_in(root, archive(*entries), "/")
    finally:
        os.close(root)
    assert not list(tmp_path.iterdir())


def test_no_entry_reads_or_writes_a_file_of_the_host(tmp_path: Path) -> None:
    secret, inside = tmp_path / "secret", tmp_path / "root"
    secret.write_text("the host's")
    inside.mkdir()
    root = os.open(inside, os.O_PATH | os.O_DIRECTORY)
    try:
        with pytest.raises(DaemonError, match="which is not before it"):
            copy_in(root, archive(("file", tarfile.LNKTYPE, str(secret)), ("file", tarfile.REGTYPE, "")), "/")
    finally:
        os.close(root)
    assert secret.read_text() == "the host's"
    assert not list(inside.iterdir())


def test_an_entry_replaces_an_earlier_one_instead_of_writing_through_it(tmp_path: Path) -> None:
    root = os.open(tmp_path, os.O_PATH | os.O_DIRECTORY)
    first = [("old", tarfile.REGTYPE, ""), ("new", tarfile.LNKTYPE, "/old")]
    try:
        copy_in(root, archive(*first, ("new", tarfile.REGTYPE, "")), "/")
    finally:
        os.close(root)
    assert (tmp_path / "old").read_text() == "old"
    assert (tmp_path / "new").read_text() == "new"


def test_no_later_link_changes_where_a_directory_was_made(tmp_path: Path) -> None:
    """Modes of directories are set at the end, by their names."""
    hosts, inside = tmp_path / "host", tmp_path / "root"
    (hosts / "private").mkdir(parents=True, mode=0o700)
    inside.mkdir()
    root = os.open(inside, os.O_PATH | os.O_DIRECTORY)
    entries = [
        ("way", tarfile.SYMTYPE, "."),
        ("way/private", tarfile.DIRTYPE, ""),
        ("way", tarfile.SYMTYPE, str(hosts)),
    ]
    try:
        with pytest.raises(DaemonError, match="beneath a link"):
            copy_in(root, archive(*entries), "/")
    finally:
        os.close(root)
    assert (hosts / "private").stat().st_mode & 0o7777 == 0o700


@pytest.mark.parametrize(
    "data", [b"no archive", archive(("file", tarfile.REGTYPE, "")).read(514)], ids=["none", "half"]
)
def test_an_incomplete_archive_is_refused(tmp_path: Path, data: bytes) -> None:
    root = os.open(tmp_path, os.O_PATH | os.O_DIRECTORY)
    try:
        with pytest.raises(DaemonError, match="cannot read the archive"):
            copy_in(root, io.BytesIO(data), "/")
    finally:
        os.close(root)
    assert not list(tmp_path.iterdir())


def test_an_archive_is_unpacked_only_into_a_directory_that_is_there(tmp_path: Path) -> None:
    root = os.open(tmp_path, os.O_PATH | os.O_DIRECTORY)
    try:
        with pytest.raises(DaemonError, match="Could not find the file /new in container"):
            copy_in(root, archive(("file", tarfile.REGTYPE, "")), "/new")
    finally:
        os.close(root)
    assert not list(tmp_path.iterdir())
