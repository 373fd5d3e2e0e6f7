"""What the program of ``ctl intercept`` can see and change of the host's files."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from knarr.ctl.intercept import mounts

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
