"""Records stay inside the writable layer, whatever links a container creates there."""

import json
import os
from contextlib import suppress

import pytest
from knarr.cri_runtime.id_emulation.exported_owners import ExportedOwners
from knarr.cri_runtime.id_emulation.owners import ContainerOwners
from knarr.cri_runtime.id_emulation.records import Records

from knarr.cri_runtime.pod.layout import move_layer
from knarr.linux.paths import Held
from knarr.linux.privileges import PRIVILEGES


@pytest.fixture
def owners(tmp_path):
    (tmp_path / "upper").mkdir()
    try:
        os.setxattr(tmp_path, "user.supported", b"")
    except OSError:
        pytest.skip("needs ext4 or XFS")
    owners = ContainerOwners(str(tmp_path / "upper"), [], (0, 0))
    owners.records.begin()
    return owners


@pytest.mark.parametrize("path", ["directory/file", "file", "../outside/file"])
def test_no_link_leads_a_record_out_of_the_layer(owners, tmp_path, path):
    (outside := tmp_path / "outside").mkdir()
    (outside / "file").touch()
    (tmp_path / "upper/directory").symlink_to(outside)
    (tmp_path / "upper/file").symlink_to(outside / "file")
    with suppress(OSError):
        owners.record(path, (5, 6))
    assert os.listxattr(outside / "file") == os.listxattr(outside) == []


def test_a_record_follows_its_file_below_a_path_that_is_too_long_for_one_call(owners, tmp_path):
    names = ["d" * 255] * 20
    fd = os.open(tmp_path / "upper", os.O_RDONLY)
    for name in names:
        os.mkdir(name, dir_fd=fd)
        with Held(fd) as parent:
            fd = os.open(name, os.O_RDONLY, dir_fd=parent)
    os.close(fd)
    owners.record("/".join(names), (5, 6))
    (tmp_path / "upper" / names[0]).rename(tmp_path / "upper/renamed")
    assert owners.owner_of("/".join(["renamed", *names[1:]])) == (5, 6)
    assert owners.owner_of("/".join(["renamed", *names[2:]])) == (0, 0)


def test_a_group_is_inherited_through_many_directories(owners, tmp_path):
    owners.records.note_unobserved((5, 6))
    path = tmp_path / "upper"
    for _ in range(400):
        (path := path / "d").mkdir()
        path.chmod(0o2755)
    owners.record("d", (5, 50))
    deepest = str(path.relative_to(tmp_path / "upper"))
    assert owners.owner_of(deepest) == (0, 50)
    assert ContainerOwners(owners.upper, [], (0, 0)).owner_of(deepest) == (5, 50)


@pytest.mark.parametrize(("filters", "owner"), [({}, (0, 42)), ({"recording": {}}, (0, 0))])
def test_a_file_that_was_replaced_without_records_keeps_its_owner_after_a_restart(
    tmp_path, monkeypatch, filters, owner
):
    monkeypatch.setattr(PRIVILEGES, "has_one_id", True)
    for path in ("image/shadow", "old/upper/shadow", "new/work/unused"):
        (tmp_path / path).parent.mkdir(parents=True)
        (tmp_path / path).write_text(path)
    os.utime(tmp_path / "image/shadow", (0, 0))
    (tmp_path / "image.owners").write_text('{"shadow": [0, 42, 416]}')
    (tmp_path / "old/spec.json").write_text(json.dumps({"process": {"id_filters": filters}}))
    move_layer(tmp_path / "old", tmp_path / "new")
    upper = str(tmp_path / "new/upper")
    Records(upper).begin()
    assert ExportedOwners(upper, [str(tmp_path / "image")], (0, 0)).owner_of("shadow", (0, 0)) == owner
