"""Cleanup removes only what knarr created, and knarr refuses a directory whose files it would overwrite."""

import pytest

from knarr.ctl.admin.down import purge_state
from knarr.ctl.lab.lab import Lab
from knarr.ctl.local.state import owned_files, reservations
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import exclusive
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings

USER_FILES = ["photos/1.jpg", ".profile", "notes.new", "certs.d/example.test/ca.crt", "store.txt"]


def write(directory, *names):
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text("mine")


def files_in(directory):
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file())


@pytest.fixture
def layout(tmp_path, monkeypatch):
    monkeypatch.setattr(reservations, "TABLE", tmp_path / "networks")
    return Layout(tmp_path / "state")


def use(layout):
    with exclusive(layout):
        write_settings(layout, Settings("node", "127.0.0.1"))


def test_purge_keeps_the_users_files_from_before_and_after(layout):
    write(layout.state_dir, *USER_FILES[:3])
    use(layout)
    write(
        layout.state_dir,
        *USER_FILES[3:],
        "pki/ca.key",
        "up.new",
        "0a1b2c.lock",
        f"{owned_files.SCRATCH_PREFIX}x/ca.key",
    )
    assert purge_state(layout) == [".profile", "certs.d", "notes.new", "photos", "store.txt"]
    assert files_in(layout.state_dir) == sorted(USER_FILES)


def test_purge_follows_no_link(layout, tmp_path):
    write(tmp_path, "disk/state/keep", "elsewhere/keep")
    layout.state_dir.symlink_to(tmp_path / "disk/state")
    use(layout)
    layout.volumes.symlink_to(tmp_path / "elsewhere")
    assert purge_state(layout) == ["keep"]
    assert {"disk/state/keep", "elsewhere/keep"} <= {*files_in(tmp_path)}


@pytest.mark.parametrize("name", ["config", "logs/app.log", "run/start.sh", "volumes/db/data", "lock"])
def test_a_directory_with_a_conflicting_name_is_refused(layout, name):
    write(layout.state_dir, name, "other")
    with pytest.raises(LocalClusterError, match=f"contains {name.partition('/')[0]}, which knarr would overwrite"):
        use(layout)
    assert files_in(layout.state_dir) == sorted([name, "other"])


def test_a_prepared_registries_file_is_accepted(layout):
    write(layout.state_dir, "registries.toml")
    use(layout)
    assert layout.settings.exists()


def test_every_path_of_the_layout_is_recognized_as_owned(layout):
    paths = [getattr(layout, name) for name, member in vars(Layout).items() if isinstance(member, property)]
    direct = [path for path in paths if getattr(path, "parent", None) == layout.state_dir]
    assert len(direct) > 15 and [path.name for path in direct if not owned_files.is_owned(path)] == []


def test_removing_a_lab_keeps_other_files(tmp_path):
    write(tmp_path, "a/thesis", "notes")
    Lab(tmp_path).remove()  # there is no lab
    assert files_in(tmp_path) == ["a/thesis", "notes"]
    (tmp_path / "lab.json").write_text('{"network": "198.18.0.0/24"}')
    Lab(tmp_path).remove()
    assert files_in(tmp_path) == ["notes"]


def test_a_new_state_directory_may_have_a_copy_of_an_image_store(tmp_path):
    (tmp_path / "cri/images").mkdir(parents=True)
    (tmp_path / "cri/images/catalog.json").write_text("{}")
    owned_files.check_unused(Layout(tmp_path))
    (tmp_path / "cri/notes.txt").write_text("mine")
    with pytest.raises(LocalClusterError, match="contains cri"):
        owned_files.check_unused(Layout(tmp_path))


def test_only_an_empty_lock_file_shows_that_knarr_has_used_a_directory(layout):
    owned_files.check_unused(layout)  # it does not exist yet
    write(layout.state_dir, "volumes/db/data")
    (layout.state_dir / "config").touch()
    with pytest.raises(LocalClusterError, match="contains config, volumes"):
        owned_files.check_unused(layout)
    layout.lock.touch()
    owned_files.check_unused(layout)
