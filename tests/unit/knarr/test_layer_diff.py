"""The diff between a writable layer and its image."""

import os
import stat
from pathlib import Path

import pytest

from knarr.linux.layer_diff import changes, visible


@pytest.mark.root
def test_changes_of_a_layer(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        pytest.skip("needs root")
    lower, upper = tmp_path / "lower", tmp_path / "upper"
    for path in ("etc/old", "etc/gone", "dir/hidden", "dir/again"):
        (lower / path).parent.mkdir(parents=True, exist_ok=True)
        (lower / path).write_text("")
    for path in ("etc/old", "etc/new", "dir/again", "etc/hosts"):
        (upper / path).parent.mkdir(parents=True, exist_ok=True)
        (upper / path).write_text("")
    os.mknod(upper / "etc/gone", stat.S_IFCHR | 0o600, os.makedev(0, 0))
    os.setxattr(upper / "dir", "trusted.overlay.opaque", b"y")
    differences = list(changes(upper, [lower]))
    assert differences == [
        *(("C", "/dir"), ("D", "/dir/hidden"), ("A", "/dir/again")),
        *(("C", "/etc"), ("D", "/etc/gone"), ("A", "/etc/hosts"), ("A", "/etc/new"), ("C", "/etc/old")),
    ]
    assert ("A", "/etc/hosts") not in visible(differences, {"/etc/hosts"})
    assert visible([("C", "/etc"), ("A", "/etc/hosts")], {"/etc/hosts"}) == []


def test_directories_created_for_a_mount_are_not_changes() -> None:
    differences = [
        ("A", "/deep"),
        ("A", "/deep/er"),
        ("A", "/deep/er/x"),
        ("C", "/srv"),
        ("A", "/srv/f"),
        ("A", "/srv/own"),
    ]
    assert visible(differences, {"/deep/er/x", "/srv/f"}) == [("C", "/srv"), ("A", "/srv/own")]
    assert visible([("C", "/a"), ("D", "/a/gone"), ("A", "/a/mnt")], {"/a/mnt"}) == [("C", "/a"), ("D", "/a/gone")]
