"""A store opens at once, whatever a killed process left."""

import threading
from pathlib import Path

import pytest

from cri_runtime.images.content import cleanup
from cri_runtime.images.content.blobs import BlobStore
from knarr.linux.trees import remove_tree


def test_a_store_opens_before_what_was_left_is_removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for place in ("ingest/broken-off/d", "ingest.gone-0123/d"):  # by a build, and by the removal of such
        (tmp_path / place).mkdir(parents=True)
        (tmp_path / place / "f").write_text("x")
    opened, removed = threading.Event(), threading.Semaphore(0)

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
