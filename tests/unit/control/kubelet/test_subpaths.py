"""Volume subpaths on a real filesystem: they are created and bind-mounted, and cannot escape the volume."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from knarr.control.kubelet.decisions.env import ConfigError
from knarr.control.kubelet.storage.subpaths import bind_subpath, release_subpaths

pytestmark = pytest.mark.root


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    """A volume, with something outside of it."""
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/secret").write_text("secret")
    (tmp_path / "volume").mkdir()
    (tmp_path / "volume").chmod(0o2777)
    return tmp_path / "volume"


@pytest.fixture
def held(tmp_path: Path) -> Iterator[Path]:
    """The directory for bind mount targets."""
    yield tmp_path / "held"
    release_subpaths(tmp_path / "held")
    assert not (tmp_path / "held").exists()


def mounted(path: Path) -> bool:
    return f" {path} " in Path("/proc/self/mountinfo").read_text()


def test_missing_directories_are_created_with_the_mode_of_the_volume(volume: Path, held: Path) -> None:
    bind_subpath(str(volume), "a/./b", held / "main/0")
    assert (volume / "a/b").stat().st_mode & 0o7777 == 0o2777
    (held / "main/0/file").write_text("x")
    assert (volume / "a/b/file").read_text() == "x"


def test_a_file_and_links_that_stay_inside(volume: Path, held: Path) -> None:
    (volume / "real").mkdir()
    (volume / "real/file").write_text("here")
    (volume / "link").symlink_to("real/file")
    bind_subpath(str(volume), "link", held / "main/0")
    assert (held / "main/0").read_text() == "here"


@pytest.mark.parametrize("link", ["../outside", "/", "deep/../../outside"])
@pytest.mark.parametrize("path", ["link", "link/secret", "link/new"])
def test_a_link_out_of_the_volume_is_refused(volume: Path, held: Path, link: str, path: str) -> None:
    (volume / "deep").mkdir()
    (volume / "link").symlink_to(link)
    with pytest.raises(ConfigError, match="leads out of the volume"):
        bind_subpath(str(volume), path, held / "main/0")
    assert not (volume.parent / "outside/new").exists() and not mounted(held / "main/0")


def test_a_bound_sub_path_does_not_follow_a_later_swap(volume: Path, held: Path) -> None:
    (volume / "sub").mkdir()
    bind_subpath(str(volume), "sub", held / "main/0")
    (volume / "sub").rmdir()
    (volume / "sub").symlink_to("../outside")
    assert not list((held / "main/0").iterdir())


def test_rebinding_replaces_the_mount_and_release_deletes_nothing_through_it(volume: Path, held: Path) -> None:
    (volume / "sub").mkdir()
    (volume / "sub/kept").write_text("kept")
    for _ in range(3):
        bind_subpath(str(volume), "sub", held / "main/0")
    bind_subpath(str(volume), "sub/kept", held / "main/1")
    release_subpaths(held)
    assert (volume / "sub/kept").read_text() == "kept"
    assert not mounted(held / "main/0") and not held.exists()


def test_only_existing_paths_of_a_read_only_volume_can_be_bound(held: Path) -> None:
    bind_subpath("/sys", "kernel", held / "main/0")
    with pytest.raises(OSError, match="absent"):
        bind_subpath("/sys", "absent", held / "main/1")
