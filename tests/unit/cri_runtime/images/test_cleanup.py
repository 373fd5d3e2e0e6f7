"""A store opens immediately, regardless of what a killed process left behind."""

import threading
from pathlib import Path

import pytest

from knarr.cri_runtime.images.content import cleanup
from knarr.cri_runtime.images.content.blobs import BlobStore
from knarr.linux.directories import remove_tree


def test_a_store_opens_before_leftovers_are_removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for leftover in ("ingest/broken-off/d", "ingest.gone-0123/d"):  # left by a build, and by an interrupted cleanup
        (tmp_path / leftover).mkdir(parents=True)
        (tmp_path / leftover / "f").write_text("x")
    opened = threading.Event()
    removed = threading.Semaphore(0)

    def remove(path: Path) -> None:
        assert opened.wait(30)
        remove_tree(path)
        removed.release()

    monkeypatch.setattr(cleanup, "remove_tree", remove)
    blobs = BlobStore(tmp_path)
    assert not list((tmp_path / "ingest").iterdir())
    digest = blobs.put(b"new")
    opened.set()
    assert removed.acquire(timeout=30) and removed.acquire(timeout=30)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["blobs", "ingest", "partial"]
    assert blobs.read(digest) == b"new"
