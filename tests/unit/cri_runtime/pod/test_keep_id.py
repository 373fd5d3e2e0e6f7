"""keep-id: the choice of a mapping, the conversion of a volume, and the entries of its users."""

import json
import os
import struct
from pathlib import Path

import pytest

from knarr.containers import id_sharing
from knarr.cri_runtime.pod.keep_id import accounts, volume_owners
from knarr.cri_runtime.pod.keep_id.choice import UNMAPPED, Ids, Needs, choose
from knarr.cri_runtime.pod.keep_id.volume_owners import Record

APP = (1000, 2000)
OTHER = (1001, 1001)
ROOT = (0, 0)


@pytest.mark.parametrize(
    ("own", "peers", "running", "recorded", "expected"),
    [
        (Needs(APP), [], [], [], UNMAPPED),
        (Needs(APP, has_own_files=True), [OTHER], [OTHER], [OTHER], APP),
        (Needs(APP, requested=UNMAPPED, has_own_files=True), [APP], [APP], [APP], UNMAPPED),
        (Needs(ROOT, requested=APP), [OTHER], [(1000, 0)], [], APP),
        (Needs(ROOT, needs_capabilities=True), [APP], [APP], [APP], UNMAPPED),
        (Needs(APP, has_own_files=True, needs_capabilities=True), [], [], [], APP),
        (Needs(ROOT), [APP], [], [UNMAPPED], APP),
        (Needs(APP), [UNMAPPED], [], [APP], APP),
        (Needs(APP), [APP], [UNMAPPED], [APP], UNMAPPED),
        (Needs(APP), [], [UNMAPPED, APP, OTHER], [], APP),
        (Needs(ROOT, has_own_files=True), [], [APP], [APP], UNMAPPED),
        (Needs(ROOT, has_own_files=True), [APP], [], [], APP),
        (Needs((1000, 0), has_own_files=True), [APP], [], [], APP),
        (Needs(APP, has_own_files=True), [], [(1000, 0)], [], (1000, 0)),
    ],
)
def test_the_choice_of_a_mapping(
    own: Needs, peers: list[Ids], running: list[Ids], recorded: list[Ids], expected: Ids
) -> None:
    assert choose(own, peers, running, recorded, is_enabled=True) == expected
    assert choose(own, peers, running, recorded, is_enabled=False) == (own.requested or UNMAPPED)


def test_members_are_connected_through_common_volumes() -> None:
    members = {"near": {"a", "b"}, "far": {"b"}, "apart": {"c"}, "bare": set()}
    assert id_sharing.connected({"a"}, members) == {"near", "far"}


@pytest.mark.parametrize("text", ["[]", "{", '{"volumes": [{}]}', '{"peers": [{"name": "a", "user": 1}]}'])
def test_an_invalid_annotation_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"\w"):
        id_sharing.decode(text)


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    """A volume as it is written without keep-id."""
    path = tmp_path / "data"
    (path / "home").mkdir(parents=True)
    for name, owner in {"home": APP, "home/own": APP, "system": ROOT, "foreign": (5, 2000)}.items():
        (path / name).touch()
        os.chown(path / name, *owner)
    return path


def owners(volume: Path) -> dict[str, Ids]:
    infos = {str(path.relative_to(volume)): path.lstat() for path in [volume, *volume.rglob("*")]}
    return {name: (info.st_uid, info.st_gid) for name, info in infos.items()}


SWAPPED = {".": APP, "home": ROOT, "home/own": ROOT, "system": APP, "foreign": (5, 0)}


@pytest.mark.root
def test_a_conversion_is_reversible_and_keeps_the_attributes_of_files(volume: Path) -> None:
    capabilities = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)
    (volume / "system").chmod(0o6755)
    os.setxattr(volume / "system", "security.capability", capabilities)
    (volume / "twin").hardlink_to(volume / "system")
    before = owners(volume)
    volume_owners.convert(volume, UNMAPPED, APP)
    assert owners(volume) == SWAPPED | {"twin": APP}
    assert volume_owners.read(volume) == Record(APP)
    volume_owners.convert(volume, APP, OTHER)
    volume_owners.convert(volume, OTHER, UNMAPPED)
    assert owners(volume) == before
    assert (volume / "system").stat().st_mode & 0o7777 == 0o6755
    assert os.getxattr(volume / "system", "security.capability") == capabilities


@pytest.mark.root
@pytest.mark.parametrize("completed", range(5))
def test_an_interrupted_conversion_is_completed(volume: Path, completed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    remaining = iter(range(completed))
    chown = os.chown

    def chown_until_killed(*arguments: object) -> None:
        if next(remaining, None) is None:
            raise InterruptedError
        chown(*arguments)

    with monkeypatch.context() as patch, pytest.raises(OSError, match="cannot change the owner"):
        patch.setattr(os, "chown", chown_until_killed)
        volume_owners.convert(volume, UNMAPPED, APP)
    assert volume_owners.read(volume) == Record(APP)
    assert owners(volume) == SWAPPED


@pytest.mark.root
def test_a_conversion_changes_nothing_outside_the_volume(volume: Path, tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "file").touch()
    (volume / "link").symlink_to(outside)
    volume_owners.convert(volume, UNMAPPED, APP)
    assert owners(volume)["link"] == APP
    # A directory may have become a link since the changes were planned.
    changes = [volume_owners.Change(path, 7, 7, 0o104755, "") for path in ("link", "link/file", "../outside/file")]
    volume_owners.write(volume, Record(APP), changes)
    volume_owners.read(volume)
    assert owners(outside) == {".": ROOT, "file": ROOT}
    assert not outside.stat().st_mode & 0o4000


@pytest.mark.root
def test_with_an_unknown_mapping_no_file_goes_to_root(volume: Path) -> None:
    before = owners(volume)
    assert volume_owners.convert(volume, None, UNMAPPED) == 0
    assert (owners(volume), volume_owners.read(volume)) == (before, None)
    assert volume_owners.convert(volume, None, APP) == 3
    assert set(owners(volume).values()) == {ROOT, (5, 0)}  # the node's root is the container's user


def test_a_damaged_record_is_unknown_and_a_newer_one_is_refused(tmp_path: Path) -> None:
    record = id_sharing.record_path(tmp_path / "data")
    record.write_text("")
    assert volume_owners.read(tmp_path / "data") is None
    record.write_text(json.dumps({"version": 2}))
    with pytest.raises(OSError, match="newer release"):
        volume_owners.read(tmp_path / "data")


ADA = accounts.HostUser((4321, 4321), "ada", "staff", "Ada", "/home/ada")


@pytest.mark.parametrize(
    ("passwd", "ids", "mount_points", "added"),
    [
        ("", ADA.ids, ["/home/adam"], "ada:*:4321:4321:Ada:/work:/bin/sh\n"),
        ("", ADA.ids, ["/home"], "ada:*:4321:4321:Ada:/home/ada:/bin/sh\n"),
        ("root:x:0:0::/:", APP, ["/home"], "\n1000:*:1000:2000:container user:/work:/bin/sh\n"),
        ("ada:x:7:7::/:\n", ADA.ids, [], "4321:*:4321:4321:container user:/work:/bin/sh\n"),
        ("app:x:4321:0::/:\n", ADA.ids, [], ""),
    ],
)
def test_the_entry_of_a_user(passwd: str, ids: Ids, mount_points: list[str], added: str) -> None:
    assert accounts.add_user(passwd, ids, ADA, "/work", mount_points) == passwd + added


def test_a_working_directory_adds_no_entry_of_its_own() -> None:
    assert accounts.add_user("", APP, ADA, "/\nadmin::0:0::/", []) == "1000:*:1000:2000:container user:/:/bin/sh\n"
