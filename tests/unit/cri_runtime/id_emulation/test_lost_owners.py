"""Data from a node with a single user ID gets owners when the node has subordinate IDs."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from knarr.containers.id_sharing import SharedVolume
from knarr.cri_runtime.id_emulation import lost_owners
from knarr.cri_runtime.id_emulation.lost_owners import Ids
from knarr.cri_runtime.pod.keep_id import adoption, volume_owners
from knarr.cri_runtime.pod.keep_id.volume_owners import Record
from knarr.linux import owner_records
from knarr.linux.layer_formats import layer_format
from knarr.linux.owner_records import ROOT

APP = (1000, 2000)
DATABASE = (999, 998)
PENDING = Record(ROOT, lacks_owners=True)


@pytest.mark.parametrize(
    ("user", "mount_point", "expected"),
    [(APP, DATABASE, APP), (APP, None, APP), (ROOT, DATABASE, DATABASE), ((0, 5), (0, 6), None), (ROOT, None, None)],
)
def test_a_volume_goes_to_the_user_that_writes_it(user: Ids, mount_point: Ids | None, expected: Ids | None) -> None:
    assert lost_owners.of_volume(user, mount_point, is_readonly=False) == expected
    assert lost_owners.of_volume(user, mount_point, is_readonly=True) is None


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """A directory in which root owns everything, and next to it an image whose /db belongs to another user."""
    for name in ("data/db", "image/db"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "data/db/table").touch()
    (tmp_path / "data/link").symlink_to(tmp_path / "image")
    os.chown(tmp_path / "image/db", *DATABASE)
    return tmp_path / "data"


def owners(data: Path) -> list[Ids]:
    return [(data / name).lstat()[4:6] for name in (".", "db", "db/table", "link")]


def adopt(data: Path, user: Ids, target: str, mapping: Ids = ROOT, is_readonly: bool = False) -> str:
    volume_owners.write(data, PENDING)
    volume = SharedVolume("data", str(data), is_readonly, True, target)
    return "".join(adoption.adopt_volume(volume, user, [data.with_name("image")], mapping))


@pytest.mark.root
@pytest.mark.parametrize(
    ("arguments", "owner", "record", "text"),
    [
        ((APP, "/new"), APP, Record(ROOT), "now belong to 1000:2000"),
        ((ROOT, "/db/"), DATABASE, Record(ROOT), "now belong to 999:998"),
        ((ROOT, "/backup"), ROOT, PENDING, ""),
        ((APP, ""), ROOT, PENDING, "ctl enter chown -R"),
        ((APP, "/db", ROOT, True), ROOT, PENDING, "ctl enter chown -R"),
        ((APP, "/db", APP), ROOT, Record(APP), "now belong to 1000:2000"),
        ((ROOT, "/new", APP), ROOT, Record(APP), "now belong to 1000:2000"),
    ],
)
def test_a_volume_is_adopted_or_left_for_later(
    data: Path, arguments: tuple, owner: Ids, record: Record, text: str
) -> None:
    warning = adopt(data, *arguments)
    assert text in warning and bool(text) == bool(warning)
    assert (set(owners(data)), volume_owners.read(data)) == ({owner}, record)
    assert data.with_name("image").stat().st_uid == 0


@pytest.mark.root
@pytest.mark.parametrize("name", [".", "db/table"])
def test_a_volume_that_has_got_an_owner_meanwhile_is_not_changed(data: Path, name: str) -> None:
    os.chown(data / name, *DATABASE)
    before = owners(data)
    assert adopt(data, APP, "/db") == ""
    assert (owners(data), volume_owners.read(data)) == (before, Record(ROOT))


def interrupt_chown(patch: pytest.MonkeyPatch, completed: int) -> None:
    calls = iter([*[os.chown] * completed, Mock(side_effect=InterruptedError)])
    patch.setattr(os, "chown", lambda *arguments: next(calls)(*arguments))


@pytest.mark.root
@pytest.mark.parametrize("completed", range(4))
def test_an_interrupted_adoption_of_a_volume_is_completed(data: Path, completed: int) -> None:
    with pytest.MonkeyPatch.context() as patch, pytest.raises(OSError, match="cannot change the owner"):
        interrupt_chown(patch, completed)
        adopt(data, APP, "/db")
    assert volume_owners.read(data) == Record(ROOT)
    assert set(owners(data)) == {APP}


@pytest.mark.root
@pytest.mark.parametrize("completed", range(2))
def test_an_interrupted_adoption_of_a_layer_is_completed(data: Path, completed: int) -> None:
    for name in ("db", "db/table"):
        layer_format().record_owner(data / name, DATABASE)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(OSError, match="cannot change the owner"):
        interrupt_chown(patch, completed)
        adoption.adopt_layer(data, ROOT)
    adoption.adopt_layer(data, ROOT)
    assert owners(data) == [ROOT, DATABASE, DATABASE, ROOT]


@pytest.mark.root
def test_the_records_of_a_volume_become_its_owners_and_the_other_files_go_to_its_user(data: Path) -> None:
    for name, owner in {".": ROOT, "db/table": DATABASE, "link": (7, 8)}.items():
        layer_format().record_owner(data / name, owner)
    (data / "db/table").chmod(0o4755)
    assert adopt(data, APP, "/db") == ""
    assert owners(data) == [ROOT, APP, DATABASE, (7, 8)] and (data / "db/table").stat().st_mode & 0o4000
    assert not any(owner_records.recorded_owner(path) for path in (data, *data.rglob("*")))


@pytest.mark.root
@pytest.mark.parametrize(("user", "owner"), [(APP, APP), (ROOT, DATABASE)])
def test_a_user_keeps_the_files_that_it_has_changed_with_the_previous_release(
    data: Path, user: Ids, owner: Ids
) -> None:
    for path in (data / "db", data / "db/table"):
        owner_records.write(str(path), path.stat(), DATABASE, is_open=True)
    adoption.adopt_layer(data, user)
    assert owners(data) == [ROOT, DATABASE, owner, ROOT]
