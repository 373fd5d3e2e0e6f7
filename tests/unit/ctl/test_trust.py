"""``ctl trust`` adds the CA once, and its undo removes only that. All stores are in a temporary directory."""

import json
import os
import pwd
import subprocess
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from knarr.ctl.admin.trust import _load_ca, add_everywhere, remove_everywhere
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.local_https import ca_directory, link_local_ca
from knarr.ctl.local.trust import stores
from knarr.ctl.local.trust.record import BROWSER, SYSTEM, fingerprint_of, is_trusted, read_record, record_path
from knarr.network.local_ca import ensure_ca

LAYOUTS = dict(stores.SYSTEM_LAYOUTS)


class Machine:
    """A home directory and a root directory, with stand-ins for sudo and for the distributions' commands."""

    def __init__(self, root: Path) -> None:
        self.root, self.file = root, root / "ca/ca.crt"
        self.pem, self.other_pem = ensure_ca(root / "ca").pem, ensure_ca(root / "other").pem
        (root / "bin").mkdir()
        self.install("sudo", 'exec "$@"')
        for name in ("update-ca-certificates", "update-ca-trust"):
            self.install(name, f'echo {name} "$@" >> {root}/updates')

    def install(self, name: str, script: str) -> None:
        (self.root / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.root / "bin" / name).chmod(0o755)

    def anchors(self, directory: str = "/usr/local/share/ca-certificates") -> Path:
        (path := self.root / directory[1:]).mkdir(parents=True)
        return path

    def trust(self, found: list[stores.Store], dry_run: bool = False) -> None:
        add_everywhere(found, self.file, fingerprint_of(self.pem), dry_run)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    monkeypatch.setattr(stores, "SYSTEM_LAYOUTS", {f"{tmp_path}{path}": LAYOUTS[path] for path in LAYOUTS})
    monkeypatch.setattr(stores, "LINKS", tmp_path / "links")
    return Machine(tmp_path)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_system_s_store_gets_one_file_and_loses_it_again(machine: Machine, layout: str) -> None:
    anchors = machine.anchors(layout)
    (anchors / "company.crt").write_text(machine.other_pem)
    machine.trust(stores.find_system_stores(), dry_run=True)
    assert not is_trusted(machine.pem)
    for _ in range(2):
        machine.trust(stores.find_system_stores())
    remove_everywhere([SYSTEM], dry_run=True)
    remove_everywhere([BROWSER])
    assert [path.read_text() for path in sorted(anchors.iterdir())] == [machine.other_pem, machine.pem]
    assert (is_trusted(machine.pem), is_trusted(machine.other_pem)) == (True, False)
    remove_everywhere([SYSTEM])
    assert [path.name for path in anchors.iterdir()] == ["company.crt"]
    assert (machine.root / "updates").read_text().splitlines() == [" ".join(LAYOUTS[layout])] * 2
    assert not record_path().exists()


def test_only_the_links_to_the_removed_file_are_removed(machine: Machine) -> None:
    anchors = machine.anchors()
    machine.trust(stores.find_system_stores())
    stores.LINKS.mkdir()
    for name, target in {"ca.pem": next(anchors.iterdir()), "1234.0": "ca.pem", "other.pem": anchors / "gone"}.items():
        (stores.LINKS / name).symlink_to(target)
    remove_everywhere([SYSTEM])
    assert [path.name for path in stores.LINKS.iterdir()] == ["other.pem"]


def test_a_copy_of_the_user_is_not_removed(machine: Machine) -> None:
    copy = machine.anchors() / f"{stores.name_of(fingerprint_of(machine.pem))}.crt"
    copy.write_text(machine.pem)
    machine.trust(stores.find_system_stores())
    remove_everywhere([SYSTEM])
    assert copy.exists()


def test_a_file_with_other_content_is_neither_removed_nor_replaced(machine: Machine) -> None:
    anchors = machine.anchors()
    machine.trust(stores.find_system_stores())
    (file,) = anchors.iterdir()
    file.write_text(changed := machine.pem + machine.other_pem)
    with pytest.raises(CtlError, match="has been changed, so it is kept"):
        remove_everywhere([SYSTEM])
    with pytest.raises(CtlError, match="has other content"):
        machine.trust(stores.find_system_stores())
    assert file.read_text() == changed


@pytest.mark.parametrize("is_repeated", [True, False])
def test_a_failed_change_can_be_completed_or_undone(machine: Machine, is_repeated: bool) -> None:
    anchors = machine.anchors()
    machine.install("update-ca-certificates", "echo disk full >&2; exit 1")
    with pytest.raises(CtlError, match="disk full"):
        machine.trust(stores.find_system_stores())
    machine.install("update-ca-certificates", "true")
    if is_repeated:
        machine.trust(stores.find_system_stores())
    assert is_trusted(machine.pem) == is_repeated
    remove_everywhere([SYSTEM])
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
        certutil(profile, "-A", "-n", "my own", "-t", "C,,", "-i", f"{machine.root}/{source}/ca.crt")
    before = [certutil(profile, "-L") for profile in profiles]
    found = stores.find_browser_stores()
    assert [store.directory for store in found] == [machine.root / ".pki/nssdb", *profiles]
    machine.trust(found)
    assert [b"knarr-local-ca" in certutil(store.directory, "-L") for store in found] == [True, True, False]
    remove_everywhere([BROWSER])
    assert [certutil(profile, "-L") for profile in profiles] == before
    assert b"knarr-local-ca" not in certutil(found[0].directory, "-L")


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
        machine.trust(stores.find_browser_stores())
        assert {path.stat().st_uid for path in Path(home).rglob("*")} == {4321}


def test_a_user_changes_the_system_s_store_only_through_sudo(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    anchors = machine.anchors()
    monkeypatch.setattr(os, "geteuid", lambda: 4321)
    machine.install("sudo", "echo wrong password >&2; exit 1")
    with pytest.raises(CtlError, match=r"'sudo install .* wrong password"):
        machine.trust(stores.find_system_stores())
    assert not [*anchors.iterdir()]


def test_the_newer_database_of_chromium_is_not_hidden_by_an_older_one(machine: Machine) -> None:
    machine.install("chromium", "true")
    (database := machine.root / ".local/share/pki/nssdb").mkdir(parents=True)
    (database / "cert9.db").touch()
    assert [store.directory for store in stores.find_browser_stores()] == [database]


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
        _load_ca(Layout(machine.root / "state"))


def test_a_cluster_keeps_its_ca_in_another_environment(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    layout = Layout(machine.root / "state")
    layout.pki.mkdir(parents=True)
    for home in ("unused", "first", "second"):
        monkeypatch.setenv("XDG_STATE_HOME", str(machine.root / home))
        link_local_ca(layout)
        if home == "first":
            ensure_ca(layout.local_ca)
    assert ca_directory(layout) == machine.root / "first/knarr/https/ca"
