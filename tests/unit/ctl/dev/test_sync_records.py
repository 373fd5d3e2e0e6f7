"""A later run corrects the files that were synced into a container, and no others."""

import os
import shutil
from dataclasses import replace

import pytest

from knarr.cri_runtime.engine.streams.archives import remove_paths
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.projects.engine.sync_records import SyncRecord
from knarr.ctl.projects.watch import overlay
from knarr.ctl.projects.watch.index import Index
from knarr.ctl.projects.watch.overlay import Overlay, deleted_paths, find_corrections
from knarr.ctl.projects.watch.rules import Rule
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held


@pytest.fixture
def rule(tmp_path):
    (tmp_path / "state/containers/id").mkdir(parents=True)
    (tmp_path / "project").mkdir()
    return Rule("web", "sync", tmp_path / "project", "/app")


def record_of(rule):
    return SyncRecord(Layout(rule.path.parent / "state"), "id", rule.path)


def save(rule, *names):
    """Create files, and return the entries that sync them."""
    index = Index(rule)
    synced = Overlay()
    for name in names:
        (rule.path / name).parent.mkdir(exist_ok=True)
        (rule.path / name).write_text("synced")
    for change in index.update(rule.path):
        synced.add(change)
    return synced.entries


def test_only_the_synced_files_that_have_changed_are_corrected(rule):
    with record_of(rule).adding(save(rule, "same", "edited", "old/deleted")):
        pass
    (rule.path / "edited").write_text("reverted")
    (rule.path / "unsynced").write_text("")
    shutil.rmtree(rule.path / "old")
    corrections, matched = find_corrections(record_of(rule).read(), [replace(rule, target="/other"), rule])
    assert (corrections.keys(), matched) == ({"/app/edited", "/app/old", "/app/old/deleted"}, [rule])
    assert (deleted_paths(corrections, False), deleted_paths(corrections, True)) == (["/app/old/deleted"], ["/app/old"])


def test_an_interrupted_sync_is_repeated_despite_a_damaged_line(rule):
    entries = save(rule, "page")
    (rule.path.parent / "state/containers/id/synced.jsonl").write_text('{"version": 1, "entr')
    with pytest.raises(KeyboardInterrupt), record_of(rule).adding(entries):
        raise KeyboardInterrupt
    assert find_corrections(record_of(rule).read(), [rule])[0] == entries


def test_the_files_of_a_moved_project_are_not_deleted(rule):
    with record_of(rule).adding(save(rule, "page")):
        pass
    moved = replace(rule, path=rule.path.rename(rule.path.with_name("moved")))
    assert record_of(moved).read()["/app/page"].source == moved.path / "page"
    assert find_corrections(record_of(moved).read(), [moved]) == ({}, [])


def test_an_unreadable_file_is_not_deleted(rule, monkeypatch):
    def deny(path, has_stable_inode):
        raise PermissionError

    entries = save(rule, "page")
    monkeypatch.setattr(overlay, "read_stamp", deny)
    assert find_corrections(entries, [rule]) == ({}, [])


@pytest.mark.parametrize("is_in_image", [False, True])
def test_a_file_that_is_now_ignored_is_only_made_equal_to_the_image(rule, is_in_image):
    entries = save(replace(rule, context=rule.path if is_in_image else None), "secret")
    (rule.path / "secret").write_text("changed")
    corrections, matched = find_corrections(entries, [replace(rule, ignore=("secret",))])
    assert (bool(corrections), matched) == (is_in_image, [])


def test_the_engine_removes_nothing_recursively_or_outside_the_container(tmp_path):
    root = tmp_path / "root"
    for name in ("root/app/page", "root/app/upload", "root/old/page", "root/data/row", "outside/page"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    (root / "link").symlink_to(tmp_path / "outside")
    with Held(os.open(root, O_PATH)) as descriptor:
        remove_paths(descriptor, ["/app/page", "/old/page", "/data", "/link/page", "/missing/page"], ["/app", "/old"])
    left = {str(path.relative_to(tmp_path)) for path in tmp_path.glob("*/*/*") if "link" not in path.parts}
    assert left == {"root/app/upload", "root/data/row"} and not (root / "old").exists()
    assert (tmp_path / "outside/page").exists()
