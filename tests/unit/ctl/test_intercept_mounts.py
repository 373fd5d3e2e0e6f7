"""What the program of ``ctl intercept`` can see and change of the host's files."""

import os
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import MagicMock, create_autospec

import pytest

from knarr.ctl.intercept import kubeconfigs, mounts, rules

COVER = """
import pathlib
from knarr.ctl.intercept import kubeconfigs, mounts, rules
home = pathlib.Path.cwd()
kubeconfigs.replace_kubeconfigs({}, rules.Owner(0, 0), [str(home)], [home / "work", home / "gone"], mounts.Shadows())
print(flush=True)
input()
print((home / "work").read_text(), (home / ".kube/config").read_text())
"""
SUDO = """
import os, socket
from knarr.ctl.intercept import program
parent, child = socket.socketpair()
parent.send(program.DONE)
program._become(program.User.current(), child)
os.execv("/bin/sh", ["sh", "-c", "id -u; id -g; grep -E 'Cap(Prm|Eff|Amb)' /proc/self/status | cut -f2"])
"""


@pytest.mark.parametrize(("target", "source"), [("link", "."), ("link/.config", "."), ("link/.bashrc", "file")])
def test_a_link_does_not_lead_a_volume_into_the_home(tmp_path: Path, monkeypatch, capsys, target, source) -> None:
    home = tmp_path / "home"
    (home / ".config").mkdir(parents=True)
    (home / ".bashrc").touch()
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to(home)

    def copy_mounts(container, targets, stack):
        tree = os.open(tmp_path / source, os.O_RDONLY)
        stack.callback(os.close, tree)
        return [tree]

    monkeypatch.setattr(mounts, "_copy_mounts", copy_mounts)
    for name in ("_attach", "_resolve_by_dns"):
        monkeypatch.setattr(mounts, name, lambda *_: None)
    monkeypatch.setattr(mounts.Shadows, "make_mount_point", lambda *_: None)
    assert mounts.add_volumes(-1, [str(tmp_path / target)], [str(home)], mounts.Shadows()) == []
    assert f"needs the host's {home}" in capsys.readouterr().err


@pytest.mark.root
def test_the_users_kubeconfigs_stay_covered_when_the_host_replaces_one(tmp_path: Path) -> None:
    (tmp_path / ".kube").mkdir()
    for name in ("work", ".kube/config", "new"):
        (tmp_path / name).write_text("production")
    argv = ["unshare", "--mount", sys.executable, "-c", COVER]
    with subprocess.Popen(argv, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
        program.stdout.readline()
        (tmp_path / "new").rename(tmp_path / ".kube/config")
        assert program.communicate("\n")[0] == "{} {}\n"
    assert (tmp_path / "work").read_text() == "production"
    assert not Path("/etc/knarr-intercept").exists()


@pytest.mark.root
def test_under_sudo_the_program_has_no_capability() -> None:
    variables = os.environ | {"SUDO_UID": "65534", "SUDO_GID": "65534"}
    printed = subprocess.check_output([sys.executable, "-c", SUDO], env=variables, cwd="/")
    assert [int(word) for word in printed.split()] == [65534, 65534, 0, 0, 0]


@pytest.mark.parametrize("prepares", [False, True])
def test_outer_volumes_are_mounted_first_and_a_file_replaces_a_link(tmp_path, monkeypatch, capsys, prepares) -> None:
    outer, inner, link = tmp_path / "a", tmp_path / "a/b", tmp_path / "link"
    inner.mkdir(parents=True)
    (tmp_path / "file").touch()
    link.symlink_to("file")
    monkeypatch.setattr(rules, "SYSTEM_PATHS", ["/dev"])
    monkeypatch.setattr(mounts, "openat2", lambda root, path, flags: os.open(path, flags))
    monkeypatch.setattr(mounts, "open_tree", os.dup)
    for name in ("setns", "_attach", "_resolve_by_dns"):
        monkeypatch.setattr(mounts, name, lambda *_: None)
    prepared = []
    targets = [str(inner), str(outer), str(link), "/dev/null"]
    assert mounts.add_volumes(-1, targets, [], MagicMock(), prepared.append if prepares else None) == [
        outer,
        link,
        inner,
    ]
    assert len(prepared) == (3 if prepares else 0)
    assert not capsys.readouterr().err


@pytest.mark.parametrize("existing", [[], ["nsswitch.conf", "nscd"]])
def test_the_hosts_other_name_services_are_covered_if_it_has_them(tmp_path, monkeypatch, existing) -> None:
    for name in existing:
        (tmp_path / name).write_text("hosts: mdns")
    covered = []
    monkeypatch.setattr(mounts, "mount", lambda source, target, *_: covered.append(Path(target).name))
    monkeypatch.setattr(mounts, "ETC", tmp_path)
    monkeypatch.setattr(mounts, "NSSWITCH", tmp_path / "nsswitch.conf")
    monkeypatch.setattr(mounts, "NSCD_SOCKET", tmp_path / "nscd")
    mounts._resolve_by_dns(create_autospec(mounts.Shadows, instance=True))
    assert covered == existing


@pytest.fixture
def cover(tmp_path, monkeypatch):
    """Hide the credentials in ``tmp_path`` from a user's program, and return the names that would be mounted over."""
    covered = set()
    (tmp_path / "own").mkdir()
    monkeypatch.setattr(kubeconfigs, "mount", lambda source, target, *_: covered.add(Path(target).name))
    monkeypatch.setattr(kubeconfigs, "INTERCEPT_KUBECONFIG", str(tmp_path / "own/config"))
    monkeypatch.setattr(kubeconfigs, "ACCOUNT", str(tmp_path / "account"))
    monkeypatch.setattr(os, "chown", lambda *_: None)

    def hide(uid):
        shadows = create_autospec(mounts.Shadows, instance=True)
        kubeconfigs.hide_host_account()
        kubeconfigs.replace_kubeconfigs({}, rules.Owner(uid, uid), [str(tmp_path)], [tmp_path / "work"], shadows)
        return covered - {"own"}

    return hide


def test_each_credential_that_exists_is_covered(tmp_path, cover) -> None:
    assert cover(1000) == set()
    (tmp_path / ".kube").mkdir()
    (tmp_path / "account").mkdir()
    (tmp_path / "work").touch()
    assert cover(1000) == {".kube", "account", "work"}


@pytest.mark.parametrize("uid", [0, 1000])
def test_an_unreadable_home_is_an_error_if_the_program_runs_as_another_user(monkeypatch, cover, uid) -> None:
    with pytest.raises(PermissionError) if uid else nullcontext(), monkeypatch.context() as patch:
        patch.setattr(Path, "stat", MagicMock(side_effect=PermissionError))
        assert cover(uid) == set()
