"""The directories, ID mappings and systemd unit of a rootless cluster."""

import os
from pathlib import Path

import pytest

from knarr.cri_runtime.pod.keep_id import volume_owners
from knarr.ctl.lib.defaults import directories
from knarr.ctl.local.host import systemd
from knarr.ctl.local.host.rootless import apparmor, id_changes, id_mapping
from knarr.ctl.local.host.rootless.id_mapping import mapping, ranges_in
from knarr.ctl.local.host.rootless.namespaces import keeper_command
from knarr.ctl.local.state.layout import Layout

NO_LOGIN = 987_654
"""A user without a directory in /run/user."""


def test_roots_directories_ignore_the_variables(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    assert directories(0) == ("/var/lib/knarr", "/run/knarr")


def test_sockets_are_in_the_runtime_directory_unless_the_cluster_was_created_without_one(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    state = tmp_path / "data/knarr"
    monkeypatch.setenv("XDG_DATA_HOME", f"{tmp_path}/data/")
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    assert directories(NO_LOGIN) == (str(state), f"{tmp_path}/knarr")
    (state / "run").mkdir(parents=True)
    assert directories(NO_LOGIN) == (str(state), f"{state}/run")


def test_relative_and_missing_directories_are_ignored(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_DATA_HOME", "data")
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "absent"))
    assert directories(NO_LOGIN) == (f"{tmp_path}/.local/share/knarr", f"{tmp_path}/.local/share/knarr/run")


def test_the_id_mapping_skips_malformed_and_duplicate_ranges() -> None:
    text = "bob:100000:65536\nann:200000:65536\n# note\nann:x:1\n1000:200000:65536\nann:5:0\n1000:400000:10\n"
    assert mapping(1000, ranges_in(text, {"ann", "1000"})) == [0, 1000, 1, 1, 200000, 65536, 65537, 400000, 10]


@pytest.mark.parametrize(("line", "is_asked"), [("subid: sss", True), ("subid:\tfiles", False), ("#subid: sss", False)])
def test_ranges_come_from_the_directory_service_that_nsswitch_names(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, line: str, is_asked: bool
) -> None:
    """The output is that of getsubids 4.13."""
    (tmp_path / "nsswitch.conf").write_text(f"passwd: files sss\n{line}\n")
    script = '#!/bin/sh\n[ "$1" = -g ] && echo "0: $2 700 70" || printf "0: $1 500 50\\n1: $1 600 60\\n"'
    (tmp_path / "getsubids").write_text(script)
    (tmp_path / "getsubids").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(id_mapping, "NSSWITCH", tmp_path / "nsswitch.conf")
    assert ("directory service sss" in id_mapping.remedy()) == is_asked
    if is_asked:
        assert id_mapping.granted_ranges("uid", "ann lee@corp") == [(500, 50), (600, 60)]
        assert id_mapping.granted_ranges("gid", "ann") == [(700, 70)]


def test_a_users_unit_starts_and_stops_the_cluster_by_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(systemd, "IS_USER_UNIT", True)
    lines = systemd.unit_text(Layout(Path("/home/ann/x")), ["/the/supervisor"]).splitlines()
    commands = [line.split()[-2:] for line in lines if line.startswith("Exec")]
    assert commands == [["start", "/home/ann/x"], ["stop", "/home/ann/x"]] and "WantedBy=default.target" in lines


def test_the_apparmor_profile_is_attached_to_the_script_that_starts_the_keeper() -> None:
    unescaped = os.fsdecode(apparmor.profile_text().encode().decode("unicode_escape").encode("latin-1"))
    assert f' "{keeper_command("x", 0)[0]}" flags=(unconfined) {{\n  userns,\n' in unescaped


def test_the_apparmor_profile_escapes_patterns_in_the_path() -> None:
    """apparmor_parser 4.1 reads these escapes as literal characters."""
    assert r' "/a\x20b/\x2a\x22\xc3\xbc/u.sh" ' in apparmor.profile_text(Path('/a b/*"ü/u.sh'))


def test_the_apparmor_profile_replaces_that_of_a_release_with_top_level_packages(tmp_path: Path) -> None:
    script = "ctl/local/host/rootless/userns.sh"
    released = apparmor.profile_name(tmp_path / script)
    assert apparmor.profile_name(tmp_path / "knarr" / script) != released  # a clone in a directory with that name
    (tmp_path / "knarr").mkdir()
    (tmp_path / "knarr/__init__.py").touch()
    assert apparmor.profile_name(tmp_path / "knarr" / script) == released


@pytest.mark.parametrize(
    ("text", "lost", "expected"),
    [
        ("", [], "100000-165535"),
        ("bob:200000:65536\n# note\ncy:100000:65536\n", [], "265536-331071"),
        ("bob:100000:65536", [(300000, 10)], "300000-300009"),
        ("bob:100000:65536", [(100005, 10)], "165536-231071"),
        ("1000:100000:65536", [], ""),
    ],
)
def test_the_suggested_ids_belong_to_nobody_else(text: str, lost: id_mapping.Ranges, expected: str) -> None:
    command = id_mapping.grant_command("ann", 1000, {"uid": text, "gid": text}, {"uid": lost, "gid": lost})
    assert command == (expected and f"sudo usermod --add-subuids {expected} --add-subgids {expected} ann")


@pytest.mark.parametrize(
    ("after", "is_warned"),
    [([(100, 20)], False), ([(100, 10), (500, 5)], False), ([(100, 9)], True), ([(500, 5), (100, 10)], True)],
)
def test_ids_that_change_the_owners_of_files_cause_a_warning(
    tmp_path: Path, after: id_mapping.Ranges, is_warned: bool
) -> None:
    (tmp_path / "volumes/a/_data").mkdir(parents=True)
    warning = id_changes.prepare(Layout(tmp_path), {"uid": [(100, 10)]}, {"uid": after})
    assert ("100:10 in /etc/subuid" in warning) == is_warned
    assert volume_owners.read(tmp_path / "volumes/a/_data") is None


def test_the_first_subordinate_ids_mark_the_data_of_all_nodes(tmp_path: Path) -> None:
    volumes = [tmp_path / name for name in ("volumes/a/_data", "kubelet/claims/pvc-1", "nodes/2/kubelet/claims/pvc-2")]
    others = [tmp_path / name for name in ("cri/images", "cri/containers/1", "nodes/2/cri/images")]
    for directory in (*volumes, *others):
        directory.mkdir(parents=True)
    for _ in range(2):  # as after an interruption
        assert id_changes.prepare(Layout(tmp_path), {}, {"uid": [(100, 10)]}) == id_changes.GAINED
    assert all(volume_owners.read(volume).lacks_owners for volume in volumes)
    assert all((directory / "single-id").exists() for directory in others)
    assert sum(path.is_file() for path in tmp_path.rglob("*")) == 6
