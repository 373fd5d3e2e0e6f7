"""The owners of images and of the writable layers of knarr 0.8 become records, and never outside those layers."""

import json
import os
from contextlib import suppress

import pytest

from knarr.cri_runtime.id_emulation import image_owners, old_records
from knarr.cri_runtime.pod.layout import move_layer
from knarr.linux import layer_formats, owner_records
from knarr.linux.owner_records import ROOT, recorded_owner
from knarr.linux.paths import Held
from knarr.linux.privileges import PRIVILEGES

APP = (1000, 2000)


@pytest.fixture
def upper(tmp_path, monkeypatch):
    """An empty layer that knarr 0.8 has observed. The image beside it has the file ``shadow``, of 0:42."""
    try:
        os.setxattr(tmp_path, "user.supported", b"")
    except OSError:
        pytest.skip("needs ext4 or XFS")
    monkeypatch.setattr(layer_formats, "_installed", layer_formats.RecordedOwners())
    monkeypatch.setattr(PRIVILEGES, "is_confined", True)
    for name in ("image", "old/upper", "old/owners", "new/work"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "image/shadow").write_text("image")
    os.utime(tmp_path / "image/shadow", (0, 0))
    (tmp_path / "image.owners").write_text('{"shadow": [0, 42, 416]}')
    return tmp_path / "old/upper"


def convert(upper, user=ROOT):
    old_records.convert(upper, [upper.parents[1] / "image"], user)


@pytest.mark.parametrize("path", ["directory/file", "file", "../outside/file"])
def test_no_link_leads_a_record_out_of_a_layer(upper, tmp_path, path):
    (outside := tmp_path / "outside").mkdir()
    (outside / "file").touch()
    for layer in (upper, tmp_path / "image"):
        (layer / "directory").symlink_to(outside)
        (layer / "file").symlink_to(outside / "file")
    (tmp_path / "image.owners").write_text(json.dumps({path: [5, 6, 0o644]}))
    with suppress(OSError):
        image_owners.record_owners([tmp_path / "image"])
    convert(upper, APP)
    assert recorded_owner(upper / "file") is not None
    assert os.listxattr(outside / "file") == os.listxattr(outside) == []


def test_a_file_of_an_image_gets_its_record_below_a_path_that_is_too_long_for_one_call(upper, tmp_path):
    names = ["d" * 255] * 20
    fd = os.open(tmp_path / "image", os.O_RDONLY)
    for name in names:
        os.mkdir(name, dir_fd=fd)
        with Held(fd) as parent:
            fd = os.open(name, os.O_RDONLY, dir_fd=parent)
    (tmp_path / "image.owners").write_text(json.dumps({"/".join(names): [5, 6, 0o755]}))
    with Held(fd):
        image_owners.record_owners([tmp_path / "image"])
        assert [recorded_owner(".", fd), recorded_owner("..", fd)] == [(5, 6), None]


def test_an_old_record_wins_and_every_user_keeps_its_access(upper):
    for name in ("given", "new", "shadow"):
        (upper / name).touch()
    os.setxattr(upper / "given", old_records.XATTR, b"5:6")
    os.utime(upper / "shadow", (0, 0))  # overlayfs has copied it
    for _ in range(2):
        convert(upper, APP)
        records = [owner_records.read(str(path), path.stat()) for path in sorted(upper.iterdir())]
        assert [(record.owner, record.is_open) for record in records] == [((5, 6), True), (APP, True), ((0, 42), True)]


@pytest.mark.parametrize(("note", "owner"), [("other", (0, 50)), ("unobserved-5:6", (5, 50))])
def test_a_group_is_inherited_through_many_directories(upper, note, owner):
    (upper.with_name("owners") / note).touch()
    path = upper
    for _ in range(400):
        (path := path / "d").mkdir()
        path.chmod(0o2755)
    os.setxattr(upper / "d", old_records.XATTR, b"5:50")
    convert(upper)
    assert recorded_owner(path) == owner


@pytest.mark.parametrize(("has_records", "owner"), [(False, (0, 42)), (True, ROOT)])
def test_a_file_that_was_replaced_without_records_keeps_its_owner_after_a_restart(upper, tmp_path, has_records, owner):
    (upper / "shadow").write_text("replaced")
    if not has_records:
        upper.with_name("owners").rmdir()
    spec = {"process": {"uid": 0, "gid": 0}, "lower": [str(tmp_path / "image")]}
    upper.with_name("spec.json").write_text(json.dumps(spec))
    assert old_records.is_old(upper)
    move_layer(upper.parent, tmp_path / "new")
    assert recorded_owner(tmp_path / "new/upper/shadow") == owner
    assert not old_records.is_old(tmp_path / "new/upper")
