"""Which files are synced, and when the whole file system is."""

import os
import time
from pathlib import Path

import pytest

from knarr.trees import bulk_sync


@pytest.fixture
def synced(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record the paths passed to fsync, and "syncfs" for each syncfs call."""
    calls: list[str] = []
    monkeypatch.setattr(bulk_sync, "fsync", lambda fd: calls.append(str(Path(f"/proc/self/fd/{fd}").readlink())))
    monkeypatch.setattr(bulk_sync, "syscall", lambda name, *_, **__: name == "syncfs" and calls.append(name))
    return calls


def test_files_and_directories_are_synced_but_no_links_or_special_files(tmp_path: Path, synced: list[str]) -> None:
    (top := tmp_path / "top" / "a").mkdir(parents=True)
    (top / "file").touch()
    (tmp_path / "outside").touch()
    (top / "link").symlink_to(tmp_path / "outside")
    os.mkfifo(top / "fifo")
    bulk_sync.sync_tree(top.parent)
    assert sorted(synced) == [str(top.parent), str(top), str(top / "file")]
    synced.clear()
    bulk_sync.sync_tree(top.parent, time.time_ns() + 3600 * 10**9)
    assert synced == [str(top.parent)]


@pytest.mark.parametrize(("unwritten_bytes", "calls"), [(0, 1), (1 << 30, bulk_sync.MANY_FILES + 1)])
def test_a_large_tree_does_not_wait_for_other_writers(
    tmp_path: Path, synced: list[str], monkeypatch: pytest.MonkeyPatch, unwritten_bytes: int, calls: int
) -> None:
    monkeypatch.setattr(bulk_sync, "_unwritten_bytes", lambda: unwritten_bytes)
    for number in range(bulk_sync.MANY_FILES):
        (tmp_path / str(number)).touch()
    bulk_sync.sync_tree(tmp_path)
    assert (len(synced), "syncfs" in synced) == (calls, not unwritten_bytes)
    synced.clear()
    bulk_sync.sync_counted_tree(tmp_path, bulk_sync.MANY_FILES, 0)
    assert (len(synced), "syncfs" in synced) == (calls, not unwritten_bytes)
