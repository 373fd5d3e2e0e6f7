"""``ctl trust`` adds the CA once, and its undo removes only that. All stores are in a temporary directory."""

import itertools
import json
import os
import pwd
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.local_ca import create_legacy_ca

from knarr.ctl.admin import trust as trust_command
from knarr.ctl.admin.trust import _add, _select_ca, add_everywhere, remove_everywhere
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.local_https import ca_directory, link_local_ca
from knarr.ctl.local.trust import browsers, stores
from knarr.ctl.local.trust.browsers import find_databases
from knarr.ctl.local.trust.record import BROWSER, SYSTEM, Entry, fingerprint_of, is_trusted, read_record, record_path
from knarr.ctl.local.trust.replacement import describe_outdated, may_activate, superseded_entries
from knarr.network.local_ca import ensure_ca

LAYOUTS = dict(stores.SYSTEM_LAYOUTS)


class Machine:
    """A home directory and a root directory, with stand-ins for sudo and for the distributions' commands."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.ca = root / "ca"
        self.pem = ensure_ca(root / "ca").pem
        self.other_pem = ensure_ca(root / "other").pem
        (root / "bin/hooks").mkdir(parents=True)
        self.install("sudo", 'exec "$@"')
        for name in ("update-ca-certificates", "update-ca-trust"):
            self.install(name, f'echo {name} "$@" >> {root}/updates')

    def install(self, name: str, script: str) -> None:
        (self.root / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.root / "bin" / name).chmod(0o755)

    def anchors(self, directory: str = "/usr/local/share/ca-certificates") -> Path:
        (path := self.root / directory[1:]).mkdir(parents=True)
        return path

    def trust(self, kind: str, dry_run: bool = False) -> None:
        add_everywhere(self.ca, [kind], dry_run)

    def undo(self, kind: str, dry_run: bool = False) -> None:
        remove_everywhere(self.ca, [kind], dry_run)

    def add_to_java(self, pem: str) -> str:
        name = stores.name_of(fingerprint_of(pem))
        stores.JAVA_KEYSTORE.write_text(f"debian:{name}.pem")
        return name


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    monkeypatch.setattr(stores, "SYSTEM_LAYOUTS", {f"{tmp_path}{path}": LAYOUTS[path] for path in LAYOUTS})
    monkeypatch.setattr(stores, "LINKS", tmp_path / "links")
    monkeypatch.setattr(stores, "DEBIAN_ANCHORS", f"{tmp_path}{stores.DEBIAN_ANCHORS}")
    monkeypatch.setattr(stores, "HOOKS", tmp_path / "bin/hooks")
    monkeypatch.setattr(stores, "JAVA_KEYSTORE", tmp_path / "cacerts")
    return Machine(tmp_path)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_system_s_store_gets_one_file_and_loses_it_again(machine: Machine, layout: str) -> None:
    anchors = machine.anchors(layout)
    (anchors / "company.crt").write_text(machine.other_pem)
    machine.trust(SYSTEM, dry_run=True)
    assert not is_trusted(machine.pem)
    for _ in range(2):
        machine.trust(SYSTEM)
    machine.undo(SYSTEM, dry_run=True)
    machine.undo(BROWSER)
    assert [path.read_text() for path in sorted(anchors.iterdir())] == [machine.other_pem, machine.pem]
    assert (is_trusted(machine.pem), is_trusted(machine.other_pem)) == (True, False)
    machine.undo(SYSTEM)
    assert [path.name for path in anchors.iterdir()] == ["company.crt"]
    assert (machine.root / "updates").read_text().splitlines() == [" ".join(LAYOUTS[layout])] * 2
    assert not record_path().exists()


def test_only_the_links_to_the_removed_file_are_removed(machine: Machine) -> None:
    anchors = machine.anchors()
    machine.trust(SYSTEM)
    stores.LINKS.mkdir()
    for name, target in {"ca.pem": next(anchors.iterdir()), "1234.0": "ca.pem", "other.pem": anchors / "gone"}.items():
        (stores.LINKS / name).symlink_to(target)
    machine.undo(SYSTEM)
    assert [path.name for path in stores.LINKS.iterdir()] == ["other.pem"]


def test_a_copy_of_the_user_is_not_removed(machine: Machine) -> None:
    copy = machine.anchors() / f"{stores.name_of(fingerprint_of(machine.pem))}.crt"
    copy.write_text(machine.pem)
    machine.trust(SYSTEM)
    machine.undo(SYSTEM)
    assert copy.exists()


def test_a_file_with_other_content_is_neither_removed_nor_replaced(machine: Machine) -> None:
    anchors = machine.anchors()
    machine.trust(SYSTEM)
    (file,) = anchors.iterdir()
    file.write_text(changed := machine.pem + machine.other_pem)
    with pytest.raises(CtlError, match="has been changed, so it is kept"):
        machine.undo(SYSTEM)
    with pytest.raises(CtlError, match="has other content"):
        machine.trust(SYSTEM)
    assert file.read_text() == changed


@pytest.mark.parametrize("is_repeated", [True, False])
def test_a_failed_change_can_be_completed_or_undone(machine: Machine, is_repeated: bool) -> None:
    anchors = machine.anchors()
    machine.install("update-ca-certificates", "echo disk full >&2; exit 1")
    with pytest.raises(CtlError, match="disk full"):
        machine.trust(SYSTEM)
    machine.install("update-ca-certificates", "true")
    if is_repeated:
        machine.trust(SYSTEM)
    assert is_trusted(machine.pem) == is_repeated
    machine.undo(SYSTEM)
    assert not [*anchors.iterdir()]


def certutil(database: Path, *arguments: str) -> str:
    return subprocess.run(["certutil", "-d", f"sql:{database}", *arguments], check=True, capture_output=True).stdout


@pytest.mark.needs("certutil")
def test_browsers_keep_what_they_had(machine: Machine) -> None:
    machine.install("chromium", "true")
    profiles = [machine.root / ".mozilla/firefox" / name for name in ("a.default", "b.by hand")]
    for profile, source in zip(profiles, ("other", "ca"), strict=True):
        profile.mkdir(parents=True)
        certutil(profile, "-N", "--empty-password")
        certutil(profile, "-A", "-n", "my own", "-t", "C,,", "-i", f"{machine.root}/{source}/root.crt")
    before = [certutil(profile, "-L") for profile in profiles]
    found = find_databases().directories
    assert found == [machine.root / ".pki/nssdb", *profiles]
    machine.trust(BROWSER)
    assert [b"knarr-local-ca" in certutil(database, "-L") for database in found] == [True, True, False]
    machine.undo(BROWSER)
    assert [certutil(profile, "-L") for profile in profiles] == before
    assert b"knarr-local-ca" not in certutil(found[0], "-L")


@pytest.mark.root
@pytest.mark.needs("certutil")
def test_with_sudo_the_browser_of_the_user_gets_files_that_it_can_write(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.install("chromium", "true")
    with tempfile.TemporaryDirectory() as home:  # the user could not enter tmp_path
        os.chown(home, 4321, 4321)
        monkeypatch.setenv("SUDO_UID", "4321")
        monkeypatch.setattr(pwd, "getpwuid", lambda _: SimpleNamespace(pw_dir=home))
        machine.trust(BROWSER)
        assert {path.stat().st_uid for path in Path(home).rglob("*")} == {4321}


def test_a_user_changes_the_system_s_store_only_through_sudo(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    anchors = machine.anchors()
    monkeypatch.setattr(os, "geteuid", lambda: 4321)
    machine.install("sudo", "echo wrong password >&2; exit 1")
    with pytest.raises(CtlError, match=r"'sudo install .* wrong password"):
        machine.trust(SYSTEM)
    assert not [*anchors.iterdir()]


def test_the_newer_database_of_chromium_is_not_hidden_by_an_older_one(machine: Machine) -> None:
    machine.install("chromium", "true")
    (database := machine.root / ".local/share/pki/nssdb").mkdir(parents=True)
    (database / "cert9.db").touch()
    assert find_databases().directories == [database]


@pytest.mark.parametrize(("text", "problem"), [("{", "cannot read"), (json.dumps({"version": 2}), "newer version")])
def test_an_unreadable_record_is_an_error(machine: Machine, text: str, problem: str) -> None:
    record_path().parent.mkdir(parents=True)
    record_path().write_text(text)
    with pytest.raises(CtlError, match=problem):
        read_record()


def test_sudo_does_not_trust_a_ca_that_no_cluster_uses(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUDO_UID", "1000")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with pytest.raises(CtlError, match="without sudo"):
        _select_ca(Layout(machine.root / "state"))


def test_a_cluster_keeps_its_ca_in_another_environment(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    layout = Layout(machine.root / "state")
    layout.pki.mkdir(parents=True)
    for home in ("unused", "first", "second"):
        monkeypatch.setenv("XDG_STATE_HOME", str(machine.root / home))
        link_local_ca(layout)
        if home == "first":
            ensure_ca(layout.local_ca)
    assert ca_directory(layout) == machine.root / "first/knarr/https/ca"


def add_profile(path: Path) -> Path:
    path.mkdir(parents=True)
    (path / "cert9.db").touch()
    return path


def test_each_firefox_profile_is_found_once_or_reported(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{machine.root}/bin")
    machine.install("firefox", "true")
    assert "No Firefox profile" in find_databases().omissions[0]
    names = (".mozilla/firefox/a", ".mozilla/firefox/Profiles/b", "100% wörk", ".mozilla/firefox-esr/c")
    profiles = [add_profile(machine.root / name) for name in (*names, ".config/mozilla/firefox/d")]
    listed = ("../firefox/a", "Profiles/b", profiles[2], "unused")
    sections = [f"[Profile{index}]\r\nPath={path}\r\n" for index, path in enumerate(listed)]
    (machine.root / ".mozilla/firefox/profiles.ini").write_text("".join(sections))
    (machine.root / ".mozilla/firefox-esr/profiles.ini").mkdir()
    found = find_databases()
    assert sorted(found.directories) == sorted(profiles)
    unreadable, unused = found.omissions
    assert "firefox-esr/profiles.ini" in unreadable
    assert "firefox/unused: it has no cert9.db" in unused


def test_sudo_leaves_the_profile_of_another_user_alone(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    profile = add_profile(machine.root / ".mozilla/firefox/a")
    monkeypatch.setenv("SUDO_UID", str(os.geteuid() + 1))
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(pwd, "getpwuid", lambda _: SimpleNamespace(pw_dir=machine.root))
    assert profile not in find_databases().directories
    assert "belongs to another user" in find_databases().omissions[0]


def test_the_undo_is_complete_only_once_java_has_dropped_the_ca(machine: Machine) -> None:
    machine.anchors()
    machine.trust(SYSTEM)
    name = machine.add_to_java(machine.pem)
    machine.install("keytool", "true")
    with pytest.raises(CtlError, match="keytool -delete"):
        machine.undo(SYSTEM)
    machine.install("hooks/java", f"cat > {stores.JAVA_KEYSTORE}")
    machine.install("hooks/java.dpkg-old", "false")
    (stores.HOOKS / "disabled").touch()
    machine.undo(SYSTEM)
    assert stores.JAVA_KEYSTORE.read_text() == f"-{stores.LINKS}/{name}.pem\n"
    assert not read_record()


@pytest.fixture
def legacy(machine: Machine) -> str:
    """The certificate of a legacy CA. The system's store has it, and the CA of another cluster."""
    machine.anchors()
    add_everywhere(machine.root / "other", [SYSTEM])
    pem = create_legacy_ca(machine.ca).pem
    _add(stores.find_system_stores()[0], machine.ca / "ca.crt", fingerprint_of(pem), dry_run=False)
    return pem


def trusted_by_system() -> set[str]:
    return {path.read_text() for path in Path(stores.DEBIAN_ANCHORS).iterdir()}


@pytest.mark.parametrize("is_file_kept", [True, False])
def test_an_unrecorded_copy_in_java_goes_only_if_its_file_is_gone(
    machine: Machine, legacy: str, is_file_kept: bool
) -> None:
    name = machine.add_to_java(legacy)
    machine.install("hooks/java", f"rm {stores.JAVA_KEYSTORE}")
    record_path().unlink()
    if not is_file_kept:
        Path(stores.DEBIAN_ANCHORS, f"{name}.crt").unlink()
    machine.undo(SYSTEM)
    assert stores.JAVA_KEYSTORE.exists() == is_file_kept


class Killed(BaseException):
    """Stands for SIGKILL."""


@pytest.mark.slow
@pytest.mark.parametrize("renames", range(11))
def test_a_replacement_may_stop_at_any_step(machine: Machine, legacy: str, renames: int) -> None:
    old_key = (machine.ca / "ca.key").read_text()
    counter = itertools.count()

    def rename(source: Path, target: Path) -> None:
        os.rename(source, target)  # noqa: PTH104 - this replaces the method of Path
        if next(counter) == renames:
            raise Killed

    with pytest.MonkeyPatch.context() as patch, suppress(Killed):
        patch.setattr(Path, "rename", rename)
        patch.setattr(Path, "replace", rename)
        machine.trust(SYSTEM)
    assert next(counter) == min(renames + 1, 10), "the parameters cover each step, and a complete run"
    assert ensure_ca(machine.ca).pem in trusted_by_system()
    assert bool(describe_outdated(ensure_ca(machine.ca), read_record())) == (legacy in trusted_by_system())
    machine.trust(SYSTEM)
    ca = ensure_ca(machine.ca)
    assert not describe_outdated(ca, read_record())
    assert trusted_by_system() == {ca.pem, machine.other_pem}
    assert old_key not in [path.read_text() for path in machine.root.rglob("ca.key")]


def test_a_dry_run_a_failure_or_another_user_replaces_nothing(
    machine: Machine, legacy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.trust(SYSTEM, dry_run=True)
    assert trusted_by_system() == {legacy, machine.other_pem}
    machine.install("update-ca-certificates", "false")
    with pytest.raises(CtlError, match="stays in use"):
        machine.trust(SYSTEM)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(OSError, match="belongs to another user"):
        machine.trust(SYSTEM)
    assert ensure_ca(machine.ca).pem == legacy
    assert legacy in trusted_by_system()


def test_a_store_that_only_excludes_is_reported_and_replaced_later(
    machine: Machine, legacy: str, capsys: pytest.CaptureFixture[str]
) -> None:
    machine.install("certutil", "true")
    recorded = add_profile(machine.root / "no browser lists this")
    _add(stores.BrowserStore(recorded), machine.ca / "ca.crt", fingerprint_of(legacy), dry_run=False)
    machine.trust(BROWSER)
    pem = ensure_ca(machine.ca).pem
    assert Entry(BROWSER, str(recorded), fingerprint_of(pem), is_complete=True) in read_record()
    assert f"is still in {stores.DEBIAN_ANCHORS}," in capsys.readouterr().err
    assert trusted_by_system() == {legacy, machine.other_pem}
    machine.trust(SYSTEM)
    assert trusted_by_system() == {pem, machine.other_pem}


@pytest.mark.parametrize(
    ("accepted", "failed", "expected"),
    [("old", "", True), ("old", "new pending", True), ("new", "old", False), ("", "new", False)],
)
def test_only_a_store_that_trusts_the_old_ca_delays_the_switch(accepted: str, failed: str, expected: bool) -> None:
    superseded = [Entry(BROWSER, "old", "1", is_complete=True), Entry(SYSTEM, "pending", "1")]
    assert may_activate(superseded, [*map(Path, accepted.split())], [*map(Path, failed.split())]) == expected


def test_a_browser_trusts_the_ca_only_for_servers_and_loses_no_other_entry(machine: Machine) -> None:
    machine.install(
        "certutil",
        f"""shift 2
        case "$*" in
        -L) printf 'other  C,,\\nca  C,,\\n' ;;
        -L*) cat {machine.root}/$3/root.crt ;;
        *) echo "$@" >> {machine.root}/changes ;;
        esac""",
    )
    store = stores.BrowserStore(add_profile(machine.root / "profile"))
    fingerprint = fingerprint_of(machine.pem)
    store.add(machine.ca / "root.crt", fingerprint)
    store.remove(fingerprint)
    changes = (machine.root / "changes").read_text().splitlines()
    assert changes == [f"-A -n {stores.name_of(fingerprint)} -t C,, -a", "-D -n ca"]


@pytest.mark.parametrize("is_recorded", [False, True])
def test_the_previous_ca_is_removed_from_java_exactly_once(machine, monkeypatch, is_recorded):
    ca = SimpleNamespace(pem=machine.pem, previous_pem=machine.other_pem, is_legacy=False)
    old, new = (Entry(SYSTEM, stores.DEBIAN_ANCHORS, fingerprint_of(pem)) for pem in (ca.previous_pem, ca.pem))
    record = [new, Entry(BROWSER, "profile", old.fingerprint), *([old] if is_recorded else [])]
    monkeypatch.setattr(trust_command, "read_ca", lambda _: ca)
    monkeypatch.setattr(trust_command, "read_record", record.copy)
    monkeypatch.setattr(stores, "is_left_in_java", lambda _: True)
    assert trust_command._removable_entries(machine.ca, [SYSTEM]) == [new, old]
    assert superseded_entries(ca, [new, old]) == [old]
    ca.previous_pem = ""
    assert trust_command._removable_entries(machine.ca, [SYSTEM, BROWSER]) == record


@pytest.mark.parametrize(("dry_run", "verb"), [(True, "Would remove"), (False, "Removing")])
def test_an_undo_says_whether_it_removes_the_certificate(machine, capsys, dry_run, verb):
    machine.anchors()
    machine.trust(SYSTEM)
    machine.undo(SYSTEM, dry_run)
    assert verb in capsys.readouterr().out and bool(trusted_by_system()) is dry_run


@pytest.mark.parametrize(("uid", "expected"), [(0, ".config"), (1000, "custom")])
def test_under_sudo_the_environment_does_not_select_firefox_profiles(tmp_path, monkeypatch, uid, expected):
    for name in (".config", "custom"):
        profile = add_profile(tmp_path / name / "mozilla/firefox/a")
        with suppress(OSError):
            os.chown(profile, os.getuid() or 1000, -1)
    monkeypatch.setenv("SUDO_UID", str(os.getuid() or 1000))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "custom"))
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    assert browsers._find_firefox(tmp_path).directories == [tmp_path / expected / "mozilla/firefox/a"]


def test_nothing_is_found_or_reported_for_browsers_that_were_never_used(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    (tmp_path / browsers.SANDBOXED_CHROMIUM[0].replace("*", "a")).mkdir(parents=True)
    assert browsers._find_chromium(tmp_path) == []
    assert browsers._find_firefox(tmp_path) == browsers.Databases([], [])
