"""Files are replaced atomically."""

import sys
from pathlib import Path

import pytest

from knarr.storage.files import overwrite_file, replace_file, replacing


@pytest.mark.parametrize("shared", [False, True])
def test_a_failed_write_keeps_the_old_file_and_leaves_no_temporary_file(tmp_path: Path, shared: bool) -> None:
    replace_file(path := tmp_path / "a.json", "old", 0o600, durable=True, shared=shared)
    with pytest.raises(ZeroDivisionError), replacing(path, shared=shared) as file:
        file.write(b"%d" % (1 // 0))
    assert (path.read_text(), path.stat().st_mode & 0o777, [*tmp_path.iterdir()]) == ("old", 0o600, [path])


def test_the_temporary_file_of_a_crashed_writer_is_overwritten(tmp_path: Path) -> None:
    (tmp_path / "a.new").write_text("a longer text")
    replace_file(tmp_path / "a.json", "short")
    assert [(path.name, path.read_text()) for path in tmp_path.iterdir()] == [("a.json", "short")]


def test_writers_of_a_shared_file_do_not_mix_their_content(tmp_path: Path) -> None:
    with replacing(path := tmp_path / "a", shared=True) as file:
        file.write(b"slow")
        replace_file(path, "a quick writer", shared=True)
    assert path.read_text() == "slow"


def test_a_file_that_is_overwritten_never_shows_its_old_tail(tmp_path: Path) -> None:
    path = tmp_path / "hosts"
    old, new = "10.0.0.1 web\n" * 20_000, "10.0.0.3 cache\n" * 10_000  # too large for a write buffer
    path.write_text(old)
    inode = path.stat().st_ino
    seen = set()
    sys.setprofile(lambda *event: seen.add(path.read_text().strip()))  # a reader looks before and after every call
    try:
        overwrite_file(path, new)
    finally:
        sys.setprofile(None)
    assert seen == {old.strip(), new.strip()}
    assert (path.read_text(), path.stat().st_ino) == (new, inode)
