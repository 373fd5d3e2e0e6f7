"""How ``ctl cp`` and ``ctl container cp`` save an archive that a faulty container has sent."""

import io

import pytest

from knarr.ctl.lib.copies import save_archive
from knarr.ctl.lib.errors import CtlError
from knarr.trees.entry import DIRECTORY, HARD_LINK, SYMLINK, Entry
from knarr.trees.keep import Keep
from knarr.trees.pack import pack


def save(target, *entries):
    save_archive(io.BytesIO(b"".join(pack(entries))), lambda top: target, Keep())


@pytest.mark.parametrize("entry", [Entry("../a"), Entry("a"), Entry("top/b", HARD_LINK, linkname="a")])
def test_an_entry_outside_the_directory_is_refused(tmp_path, entry):
    with pytest.raises(CtlError, match="escapes"):
        save(tmp_path / "copy", Entry("top", DIRECTORY, 0o755), entry)
    assert not [*tmp_path.rglob("[ab]")]


def test_a_link_does_not_lead_out_of_the_directory(tmp_path):
    link = Entry("top/link", SYMLINK, linkname="..")
    save(tmp_path / "copy", Entry("top", DIRECTORY, 0o755), link, Entry("top/link/a"))
    assert [*tmp_path.iterdir()] == [tmp_path / "copy"]


def test_a_single_file_replaces_a_link_and_brings_no_other_files(tmp_path):
    (tmp_path / "copy").symlink_to("outside")
    save(tmp_path / "copy", Entry("a", size=3, content=[b"new"]), Entry("b"))
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"copy": "new"}
