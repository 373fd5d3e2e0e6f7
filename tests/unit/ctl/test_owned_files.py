"""Cleanup removes only what knarr created, and knarr refuses a directory whose files it would overwrite."""

from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from knarr.ctl.admin import backup, down
from knarr.ctl.admin.down import purge_state
from knarr.ctl.lab.lab import Lab
from knarr.ctl.local.host import cleanup
from knarr.ctl.local.state import owned_files, reservations, staging
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import exclusive
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings

SETTINGS_FILE = Layout(Path("/state")).settings.name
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


@pytest.mark.parametrize(("names", "left"), [(["lock"], []), (["lock", "notes"], ["lock", "notes"])])
def test_the_lock_of_an_unfinished_lab_is_removed_only_if_nothing_else_is_there(tmp_path, names, left):
    write(tmp_path, *names)
    Lab(tmp_path).remove()
    assert files_in(tmp_path) == left


def test_a_lab_is_stopped_but_not_deleted_while_something_is_mounted_in_it(tmp_path, monkeypatch):
    write(tmp_path, "a/disk/rows")
    (tmp_path / "lab.json").write_text('{"network": "198.18.0.0/24"}')
    killed = []
    monkeypatch.setattr("knarr.ctl.lab.lab.kill_orphaned_machine", killed.append)
    monkeypatch.setattr(cleanup, "mounts_below", lambda _: [tmp_path / "a/disk"])
    with pytest.raises(LocalClusterError, match="a/disk"):
        Lab(tmp_path).remove()
    assert tmp_path / "a" in killed and "a/disk/rows" in files_in(tmp_path)


@pytest.mark.parametrize("was_up", [False, True])
def test_an_interrupted_purge_of_a_cluster_leaves_a_marker(layout, monkeypatch, was_up):
    layout.state_dir.mkdir()
    if was_up:
        use(layout)
    monkeypatch.setattr(down, "remove_tree", MagicMock(side_effect=InterruptedError))
    with pytest.raises(InterruptedError):
        purge_state(layout)
    assert layout.purging.exists() is was_up


def test_only_the_oldest_automatic_backups_are_deleted(layout, monkeypatch, capsys):
    automatic = [f"auto-{2000 + number}0101-000000Z.tar" for number in range(backup.BACKUPS_MAX)]
    manual = ["auto-1-before-upgrade.tar", "auto-keep.tar", "mine.tar"]
    write(layout.backups, *automatic, *manual)
    monkeypatch.setattr(backup, "_write_archive", lambda context, settings, file, scratch: file.touch())
    backup._write_automatic(SimpleNamespace(layout=layout), None)
    assert {*automatic, *manual} - set(files_in(layout.backups)) == {automatic[0]}
    assert "--full" in capsys.readouterr().err


def test_a_backup_needs_a_file_system_with_permissions_or_consent(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(backup, "_write_archive", lambda context, settings, file, scratch: file.touch())
    monkeypatch.setattr(backup.capacity, "keeps_modes", lambda directory: False)
    file = tmp_path / "backup.tar"
    with pytest.raises(backup.LocalClusterError, match="--allow-readable"):
        backup._write(None, None, file, file, allow_readable=False)
    assert not file.exists()
    backup._write(None, None, file, file, allow_readable=True)
    assert file.exists()


@pytest.mark.parametrize(
    ("staged", "present", "stays"),
    [
        ([SETTINGS_FILE], [], False),
        ([SETTINGS_FILE, "rows"], [], True),  # the restore had not moved it yet
        ([SETTINGS_FILE], [SETTINGS_FILE], True),
        ([], [], True),
    ],
)
def test_a_rollback_removes_only_what_an_incomplete_restore_has_moved(layout, staged, present, stays):
    stage = layout.state_dir / staging.STAGE
    write(stage, staging.JOURNAL, *staged)
    (stage / staging.JOURNAL).write_text("rows\n")
    write(layout.state_dir, "rows", *present)
    staging.roll_back(layout)
    assert (layout.state_dir / "rows").exists() is stays


@pytest.mark.parametrize(("source", "expected"), [("tmpfs", ["/cgroup"]), (cleanup.NO_CGROUPS, [])])
def test_pod_cgroups_are_looked_for_only_in_visible_hierarchies(monkeypatch, source, expected):
    table = [
        SimpleNamespace(source="none", target="/cgroup", filesystem="cgroup2"),
        SimpleNamespace(source=source, target="/other", filesystem="tmpfs"),
    ]
    monkeypatch.setattr(cleanup.procfs, "mounts", lambda: table)
    assert [*map(str, cleanup._hierarchies())] == expected
