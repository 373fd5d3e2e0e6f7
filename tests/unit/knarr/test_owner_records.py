"""A record stays with its file, also if the file cannot have extended attributes."""

import errno
import os
from pathlib import Path

import pytest

from knarr.linux import layer_formats, owner_records
from knarr.linux.layer_formats import layer_format
from knarr.linux.owner_records import recorded_owner
from knarr.trees.copy import copy_tree
from knarr.trees.keep import Keep, is_any_xattr, is_portable_xattr

KINDS = {"file": Path.touch, "directory": Path.mkdir, "link": lambda path: path.symlink_to("none"), "pipe": os.mkfifo}


@pytest.fixture(autouse=True)
def one_id(tmp_path, monkeypatch):
    try:
        os.setxattr(tmp_path, "user.supported", b"")
    except OSError:
        pytest.skip("needs ext4 or XFS")
    monkeypatch.setattr(layer_formats, "_installed", layer_formats.RecordedOwners())


@pytest.mark.parametrize("owner", [(0, 0), (5, 6), (0, 65534), (1_000_660_000, 2**31)])
@pytest.mark.parametrize("kind", KINDS)
def test_a_record_follows_a_rename_and_leaves_the_modification_time(tmp_path, kind, owner):
    KINDS[kind](path := tmp_path / "old")
    modified = path.lstat().st_mtime_ns
    assert recorded_owner(path) is None
    layer_format().record_owner(path, owner)
    path = path.rename(tmp_path / "new")
    assert (recorded_owner(path), path.lstat().st_mtime_ns) == (owner, modified)


def test_a_link_keeps_its_record_when_it_is_used_and_its_target_gets_none(tmp_path):
    (target := tmp_path / "target").touch()
    (link := tmp_path / "link").symlink_to(target)
    layer_format().record_owner(link, (5, 6))
    link.read_text()
    assert (link.readlink(), recorded_owner(link), recorded_owner(target)) == (target, (5, 6), None)


def test_an_owner_that_does_not_fit_into_a_time_is_refused(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    with pytest.raises(OSError, match="cannot belong to") as failure:
        layer_format().record_owner(pipe, (2_684_000_000, 0))
    assert failure.value.errno == errno.EOVERFLOW and recorded_owner(pipe) is None
    layer_format().record_owner(pipe, highest := (2_683_999_999, 3_999_999_999))
    assert recorded_owner(pipe) == highest


@pytest.mark.parametrize("kind", ["file", "pipe"])
def test_chown_changes_only_the_given_ids_and_a_record_can_be_removed(tmp_path, kind):
    KINDS[kind](path := tmp_path / "file")
    for ids, expected in (((-1, 6), (0, 6)), ((5, -1), (5, 6))):
        layer_format().chown(path, *ids)
        assert recorded_owner(path) == expected
    owner_records.remove(str(path), path.stat())
    assert recorded_owner(path) is None


@pytest.mark.parametrize("text", [b"", b"*", b"5", b"5:", b"-1:0", b"5:6:8", b"5:6:7:1"])
def test_a_damaged_record_names_no_owner(text):
    assert owner_records.parse(text) is None


def test_marking_a_volume_neither_gives_it_an_owner_nor_replaces_one(tmp_path):
    assert not owner_records.is_volume(tmp_path)
    layer_format().mark_volume(tmp_path)
    assert owner_records.is_volume(tmp_path) and recorded_owner(tmp_path) is None
    layer_format().record_owner(tmp_path, (5, 6))
    layer_format().mark_volume(tmp_path)
    assert recorded_owner(tmp_path) == (5, 6)


@pytest.mark.parametrize(("xattrs", "owner"), [(is_any_xattr, (5, 6)), (is_portable_xattr, None)])
def test_only_an_exact_copy_has_the_records(tmp_path, xattrs, owner):
    (source := tmp_path / "source").mkdir()
    for name, create in KINDS.items():
        create(source / name)
    for name in (".", *KINDS):
        layer_format().record_owner(source / name, (5, 6))
    copy_tree(source, tmp_path / "copy", Keep(xattrs=xattrs, special_files=True))
    assert {recorded_owner(tmp_path / "copy" / name) for name in (".", *KINDS)} == {owner}


def test_an_exact_copy_keeps_the_whole_record_of_a_file_with_a_far_access_time(tmp_path):
    (source := tmp_path / "source").mkdir()
    (file := source / "file").touch()
    owner_records.write(str(file), file.stat(), (5, 6), is_open=True, mode=0o444)
    os.utime(file, ns=(owner_records.FIRST_TIME_NS + 1, 0))
    copy_tree(source, tmp_path / "copy", Keep(xattrs=is_any_xattr))
    assert os.getxattr(tmp_path / "copy/file", owner_records.XATTR) == b"5:6:444+"
