"""Keeps the build cache within its limits, by removing the least recently used records, mounts and contexts.

A layer that belongs to an image takes no space of its own, so its record neither counts nor is removed.
"""

import asyncio
import logging
from collections.abc import Iterable
from typing import NamedTuple

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.build.cache import BuildCache, CacheMounts
from knarr.cri_runtime.build.context_cache import ContextCache
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.storage.store import ImageStore

log = logging.getLogger(__name__)

DEFAULT_BYTES = 10 << 30
ENTRIES_MAX = 2000
"""The maximum number of cache entries. The count is limited because builds and image removals scan all entries."""
_RECORD_BYTES = 4096
"""The disk space of a record's file."""


class Entry(NamedTuple):
    """An item in the build cache that can be evicted. Entries sort by the time of their last use."""

    used_s: float
    name: str
    size_bytes: int


def select_evictions(entries: Iterable[Entry], bytes_max: int) -> set[str]:
    """Return the names of the least recently used entries to evict, so that the cache fits within its limits.

    An entry that is larger than ``bytes_max`` is always evicted, and does not cause older entries to be evicted.
    """
    total = 0
    names = set[str]()
    for index, entry in enumerate(sorted(entries, reverse=True)):
        if entry.size_bytes <= bytes_max:
            total += entry.size_bytes
        if max(total, entry.size_bytes) > bytes_max or index - len(names) >= ENTRIES_MAX:
            names.add(entry.name)
    return names


class CacheLimit:
    """Limits the size of the build cache to ``bytes_max``. A value of 0 means no limit."""

    def __init__(
        self, store: ImageStore, cache: BuildCache, mounts: CacheMounts, contexts: ContextCache, bytes_max: int
    ) -> None:
        self._store = store
        self._cache = cache
        self._mounts = mounts
        self._contexts = contexts
        self.bytes_max = bytes_max
        self._lock = asyncio.Lock()
        self._checked: tuple[int, int, int] | None = None

    async def after_build(self) -> None:
        """Enforce the size limit if the cache may have grown since the last call."""
        if (growth := (self._cache.additions, self._mounts.uses, self._contexts.updated_ns)) != self._checked:
            self._checked = growth
            await self.enforce()

    async def enforce(self) -> int:
        """Evict cache entries until the cache fits its limit, and return the bytes freed. Errors are only logged."""
        if not self.bytes_max:
            return 0
        async with self._lock:
            shared = {layer.chain_id for image in self._store.images() for layer in image.layers}
            try:
                if not (names := select_evictions(await asyncio.to_thread(self._entries, shared), self.bytes_max)):
                    return 0
                await in_thread(self._cache.clear, names)
                freed = await in_thread(self._contexts.clear, names)
                return freed + await in_thread(self._mounts.clear, names) + await self._store.sweep()
            except OSError as err:
                log.warning("cannot limit the build cache", extra={"cause": str(err)})
                return 0

    def _entries(self, shared: set[Digest]) -> list[Entry]:
        entries = [Entry(used_s, name, size) for name, size, used_s in (*self._mounts.sizes(), *self._contexts.sizes())]
        for key, record, used_s in self._cache.records():
            if record.chain_id not in shared:
                snapshot = self._store.snapshots.get(record.chain_id) if record.chain_id else None
                size = (snapshot.size_bytes if snapshot else 0) + (record.layer.size if record.layer else 0)
                entries.append(Entry(used_s, key, size + _RECORD_BYTES))
        return entries
