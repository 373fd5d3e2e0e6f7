"""The diff between a writable layer and its image."""

import os
import stat
from pathlib import Path

import pytest
from support.abilities import require_root

from knarr.cri_runtime.images.layers.changes import changes_in, visible


@pytest.mark.root
def test_changes_of_a_layer(tmp_path: Path) -> None:
    require_root()
    lower, upper = tmp_path / "lower", tmp_path / "upper"
    for path in ("etc/old", "etc/gone", "dir/hidden", "dir/again", "dir/sub/old"):
        (lower / path).parent.mkdir(parents=True, exist_ok=True)
        (lower / path).write_text("")
    for path in ("etc/old", "etc/new", "dir/again", "dir/sub/new", "etc/hosts"):
        (upper / path).parent.mkdir(parents=True, exist_ok=True)
        (upper / path).write_text("")
    os.mknod(upper / "etc/gone", stat.S_IFCHR | 0o600, os.makedev(0, 0))
    os.setxattr(upper / "dir", "trusted.overlay.opaque", b"y")
    differences = changes_in(upper, [lower], ())
    assert differences == [
        *(("C", "/dir"), ("D", "/dir/hidden"), ("C", "/dir/again")),
        *(("C", "/dir/sub"), ("D", "/dir/sub/old"), ("A", "/dir/sub/new")),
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


@pytest.mark.root
def test_an_opaque_directory_in_the_image_hides_lower_files_at_any_depth(tmp_path: Path) -> None:
    for path in ("base/app/lib/old", "top/app/lib/new", "upper/app/lib/old", "upper/app/lib/new"):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text("")
    require_root()
    os.setxattr(tmp_path / "top/app", "trusted.overlay.opaque", b"y")
    differences = changes_in(tmp_path / "upper", [tmp_path / "top", tmp_path / "base"], ())
    assert differences == [("C", "/app"), ("C", "/app/lib"), ("C", "/app/lib/new"), ("A", "/app/lib/old")]
