"""Without root, knarr's directories are closed to other accounts, even if they existed before."""

import os
from pathlib import Path

import pytest

from knarr.ctl.lib.defaults import USER_VARIABLE
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.directory import create_state_dir, make_private
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.testkit.keeper import Keeper


@pytest.fixture(autouse=True)
def without_root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(USER_VARIABLE, "4321")


def open_directories(*paths: Path) -> tuple[Path, ...]:
    for path in paths:
        path.mkdir()
        path.chmod(0o775)
    return paths


def modes(*paths: Path) -> list[int]:
    return [path.stat().st_mode & 0o777 for path in paths]


def test_a_new_state_directory_and_its_new_parents_are_private(tmp_path: Path) -> None:
    create_state_dir(tmp_path / "clusters/one")
    assert modes(tmp_path / "clusters", tmp_path / "clusters/one") == [0o700, 0o700]


def test_an_existing_state_directory_is_closed(tmp_path: Path) -> None:
    layout = Layout(tmp_path / "state")
    paths = open_directories(layout.state_dir, layout.run, layout.logs)
    make_private(layout)
    assert modes(*paths) == [0o700] * 3


def test_the_users_own_files_in_a_state_directory_stay_shared(tmp_path: Path) -> None:
    layout = Layout(tmp_path / "state")
    paths = open_directories(layout.state_dir, layout.state_dir / "notes", tmp_path / "shared", layout.run, layout.logs)
    (layout.state_dir / "backups").symlink_to(tmp_path / "shared")
    make_private(layout)
    assert modes(*paths) == [0o775, 0o775, 0o775, 0o700, 0o700]


def test_a_test_cluster_closes_its_own_directory_and_refuses_any_other(tmp_path: Path) -> None:
    [existing] = open_directories(tmp_path / "existing")
    (tmp_path / "link").symlink_to(existing)
    with pytest.raises(CtlError, match="is a link or belongs to another account"):
        Keeper(tmp_path / "link", os.getpid())._create_directory()
    assert modes(existing) == [0o775]
    Keeper(existing, os.getpid())._create_directory()
    assert modes(existing) == [0o700]
