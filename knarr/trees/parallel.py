"""Unpacks many small files on two CPU cores, with the same result as :class:`.Unpacker`.

Most of the time for a small file goes into creating it. Threads cannot share that work, because they would pass the GIL
back and forth at each system call. So the files are collected in batches, and a second process takes as many of those
as it can. Any entry that could be affected by a file that is still pending first waits for all pending files.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from knarr.trees.entry import FILE, HARD_LINK, Entry
from knarr.trees.helper import Batch, Helper
from knarr.trees.tree import Rel
from knarr.trees.unpack import Unpacker

FILES_BEFORE_HELPER = 500
"""How many small files are created before the helper is started. Its start costs about as much CPU time as these."""
_BATCH_BYTES = 64 << 10
"""The size at which a batch is complete, which is also the limit for a small file."""
_BATCH_FILES = 32


class ParallelUnpacker(Unpacker):
    """An unpacker for a directory that no other program changes, and that is discarded after an error."""

    may_start_helper = True

    def unpack(self, entries: Iterable[Entry], scratch: Path | None = None) -> None:
        """Unpack the entries. ``scratch`` is a directory for temporary files. Raises BadArchive, OSError."""
        self._helper: Helper | None = None
        self._small_files = 0
        self._batch: Batch = []
        self._batch_bytes = 0
        self._last_pending: Rel = ()
        """The pending file that sorts last, or ``()`` if no file is pending."""
        try:
            super().unpack(self._until_all_exist(entries), scratch)
        finally:
            if self._helper:
                self._helper.close()

    def _until_all_exist(self, entries: Iterable[Entry]) -> Iterator[Entry]:
        yield from entries
        self._finish_pending()

    def _place(self, path: str) -> Rel:
        rel = super()._place(path)
        # A path that sorts after all pending files, and is not inside one, neither replaces nor contains any of them.
        if not self._last_pending or rel[: len(self._last_pending)] > self._last_pending:
            return rel
        self._finish_pending()
        return super()._place(path)  # a pending file may have replaced a parent

    def _directory(self, path: Rel) -> Rel:
        if self._last_pending and self._maybe_open(path) is None:
            self._finish_pending()
        return super()._directory(path)

    def _link(self, entry: Entry, rel: Rel, target: Rel) -> None:
        self._finish_pending()  # a subclass may have just created the target
        super()._link(entry, rel, target)

    def _create(self, entry: Entry, rel: Rel) -> None:
        if entry.type == HARD_LINK:
            self._finish_pending()
        elif entry.type == FILE and entry.size <= _BATCH_BYTES and not (entry.xattrs or entry.is_sparse):
            if self._helper:
                self._defer(entry, rel)
                return
            self._small_files += 1
            if self._small_files == FILES_BEFORE_HELPER and self.may_start_helper and _has_two_cpus():
                with suppress(OSError):  # the limit of processes is reached, so this process does all the work
                    self._helper = Helper(self._tree, self._keep.is_volume)
        super()._create(entry, rel)

    def _defer(self, entry: Entry, rel: Rel) -> None:
        assert self._helper
        entry.content = [b"".join(entry.content)]
        self._batch.append((rel, entry))
        self._batch_bytes += entry.size
        self._last_pending = rel
        if self._batch_bytes >= _BATCH_BYTES or len(self._batch) == _BATCH_FILES:
            batch = self._take_batch()
            if not self._helper.offer(batch):
                self._create_here(batch)

    def _take_batch(self) -> Batch:
        batch, self._batch = self._batch, []
        self._batch_bytes = 0
        return batch

    def _finish_pending(self) -> None:
        if self._last_pending and self._helper:
            self._last_pending = ()
            self._create_here(self._take_batch())
            self._create_here(self._helper.wait())

    def _create_here(self, batch: Batch) -> None:
        helper, self._helper = self._helper, None  # or else _replace would defer the file again
        try:
            for rel, entry in batch:
                try:
                    self._create_or_replace(entry, rel)
                except OSError as err:
                    self._blame(err, entry)
                    raise
        finally:
            self._helper = helper

    def _create_or_replace(self, entry: Entry, rel: Rel) -> None:
        try:
            self.create_file(entry, rel)
        except FileExistsError:
            self._replace(entry, rel, os.lstat(rel[-1], dir_fd=self._tree.cached_fd(rel[:-1])))


def _has_two_cpus() -> bool:
    return hasattr(os, "sched_getaffinity") and len(os.sched_getaffinity(0)) > 1
