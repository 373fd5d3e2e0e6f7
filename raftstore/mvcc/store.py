"""The multi-version key-value store, which can be read at any revision that has not been compacted.

It follows etcd v3's rules. An empty store is at revision 1. All changes in one write share the next revision, and a
write that changes nothing does not create one. A key's ``create_revision`` is the revision at which it was last
created. Its ``version`` starts at 1 and increases with each put.
"""

from collections.abc import Iterator
from itertools import groupby
from typing import NamedTuple

from knarr.protos.etcd.kv_pb2 import KeyValue
from knarr.raftstore.errors import Compacted, FutureRevision
from knarr.raftstore.mvcc import digest
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.mvcc.index import KeyIndex
from knarr.raftstore.mvcc.revision import Rev, is_tombstone, main_of, pack

COMPACTION_STEP = 1000
"""The maximum number of keys to examine, and of records to remove, in one compaction step (a few milliseconds)."""

_INDEX_SCAN_KEYS_MAX = 8192
_INDEX_SCAN_REVISIONS_MAX = 8192
"""The most revisions to look up through the key index when reading history. Above this, all records are scanned."""

_FACT_REVISION = b"mvcc/revision"
_FACT_COMPACTED = b"mvcc/compacted"


class Event(NamedTuple):
    """A change to one key. For a deletion, ``kv`` contains only the key and its mod_revision."""

    kv: KeyValue
    prev: KeyValue | None
    deleted: bool


class Store:
    """Keys and their history, stored in a Backend. Not thread-safe."""

    def __init__(self, backend: Backend) -> None:
        """Build the index from the backend's records."""
        self.backend = backend
        self.reload()

    def reload(self) -> None:
        """Rebuild the index after the backend's database has been replaced."""
        backend = self.backend
        self.index = KeyIndex()
        facts = backend.stored_facts(b"mvcc/")
        self.revision = int(facts.get(_FACT_REVISION, b"1"))
        self.compact_revision = int(facts.get(_FACT_COMPACTED, b"-1"))  # -1: nothing compacted yet
        self._compactable_keys: list[bytes] = []
        """Keys that the current compaction has not examined yet."""
        self._dead: list[Rev] = []
        """The compacted revisions that still have to be removed from the database and from its checksum."""
        self.digest = 0
        for rev, record in backend.history(Rev(0)):
            self.index.add(KeyValue.FromString(record).key, rev)
            self.digest = digest.plus(self.digest, rev, record)

    # -- reading -------------------------------------------------------------------------------------------------

    def check_revision(self, revision: int) -> None:
        """Raise FutureRevision or Compacted unless ``revision`` can be read. 0 and below mean the current revision."""
        if revision > self.revision:
            raise FutureRevision(f"revision {revision} is ahead of {self.revision}")
        if 0 < revision < self.compact_revision:
            raise Compacted(compact_revision=self.compact_revision)

    def find(self, key: bytes, range_end: bytes, revision: int = 0) -> list[Rev]:
        """Return the record revisions of the keys in an etcd range, as of ``revision`` (by default the latest)."""
        at = revision if revision > 0 else None
        if not range_end:
            rev = self.index.get(key, at)
            return [] if rev is None else [rev]
        return self.index.range(key, None if range_end == b"\0" else range_end, at)

    def load(self, rev: Rev) -> KeyValue:
        """The key-value pair that a revision wrote."""
        return KeyValue.FromString(self.backend.record(rev))

    def get(self, key: bytes, revision: int = 0) -> KeyValue | None:
        """Return a key's KeyValue as of ``revision`` (by default the latest), or None if it did not exist."""
        rev = self.index.get(key, revision if revision > 0 else None)
        return None if rev is None else KeyValue.FromString(self.backend.record(rev))

    def live(self) -> Iterator[KeyValue]:
        """All current key-value pairs, in key order."""
        return map(self.load, self.index.range(b"", None))

    def hash_at(self, revision: int) -> int:
        """Return a 32-bit checksum of the uncompacted history up to ``revision``. This is fast for recent revisions."""
        self.finish_compaction()
        value = self.digest
        for rev, record in self.backend.history(pack(revision + 1)):
            if self.index.has(KeyValue.FromString(record).key, rev):
                value = digest.minus(value, rev, record)
        return digest.fold(value)

    def history(self, start_revision: int, start: bytes, end: bytes | None) -> Iterator[tuple[int, list[Event]]]:
        """Yield the revisions since ``start_revision``, each with its events for the keys in ``[start, end)``.

        The event list may be empty. An event includes the previous value unless that was compacted. Do not write to the
        store while iterating.
        """
        for main, group in groupby(self._pairs(start_revision, start, end), key=lambda pair: main_of(pair[0])):
            yield main, [self._event(rev, kv) for rev, kv in group if start <= kv.key and (end is None or kv.key < end)]

    def _pairs(self, start_revision: int, start: bytes, end: bytes | None) -> Iterator[tuple[Rev, KeyValue]]:
        if self.index.at_most(start, end) <= _INDEX_SCAN_KEYS_MAX:
            revs = self.index.since(start, end, start_revision, _INDEX_SCAN_REVISIONS_MAX)
            if revs is not None:
                return ((rev, self.load(rev)) for rev in revs)
        return ((rev, KeyValue.FromString(record)) for rev, record in self.backend.history(pack(start_revision)))

    def _event(self, rev: Rev, kv: KeyValue) -> Event:
        deleted = is_tombstone(rev)
        if deleted:
            kv.mod_revision = main_of(rev)
        prev = None if not deleted and kv.version == 1 else self.get(kv.key, main_of(rev) - 1)
        return Event(kv, prev, deleted)

    # -- writing -------------------------------------------------------------------------------------------------

    def write(self) -> Write:
        """Begin a write transaction. Call its ``end`` method before beginning another one."""
        return Write(self)

    def compact(self, revision: int) -> None:
        """Remove the history before ``revision``. Raises Compacted or FutureRevision."""
        self.begin_compaction(revision)
        self.finish_compaction()

    def begin_compaction(self, revision: int) -> None:
        """Make history before ``revision`` unreadable. Raises Compacted or FutureRevision.

        ``compact_some`` then removes it step by step. The compaction must finish before the next checkpoint, so that
        the database never holds half of one.
        """
        if revision <= self.compact_revision:
            raise Compacted(compact_revision=self.compact_revision)
        if revision > self.revision:
            raise FutureRevision(f"revision {revision} is ahead of {self.revision}")
        self.compact_revision = revision
        self.backend.set_fact(_FACT_COMPACTED, b"%d" % revision)
        self._compactable_keys = self.index.compactable_keys()

    def compact_some(self) -> bool:
        """Perform one compaction step, and return whether more work remains. Writes are allowed between steps."""
        if not self._dead:
            self._dead = self.index.compact(self.compact_revision, self._compactable_keys[-COMPACTION_STEP:])
            del self._compactable_keys[-COMPACTION_STEP:]
        dead = self._dead[-COMPACTION_STEP:]
        del self._dead[-COMPACTION_STEP:]
        for rev in dead:
            self.digest = digest.minus(self.digest, rev, self.backend.record(rev))
        self.backend.discard(dead)
        return bool(self._dead or self._compactable_keys)

    def finish_compaction(self) -> None:
        """Remove the rest of the compacted history."""
        while self.compact_some():
            pass

    def jump(self, revisions: int) -> None:
        """Raise the revision by ``revisions`` without writing anything, and compact everything before it."""
        self.revision += revisions
        self.compact(self.revision)

    def note_revision(self) -> None:
        """Save the current revision with the next checkpoint. It cannot always be derived from the newest record."""
        self.backend.set_fact(_FACT_REVISION, b"%d" % self.revision)


class Write:
    """A write transaction, which holds the changes made by one request.

    All changes share one store revision, and reads within the request see the request's earlier changes.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._main = store.revision + 1
        self.events: list[Event] = []

    def put(self, key: bytes, value: bytes, lease: int) -> KeyValue | None:
        """Set a key's value. Return the previous KeyValue, or None if the key is new."""
        main = self._main
        prev = self._store.get(key)
        kv = KeyValue(key=key, value=value, lease=lease, mod_revision=main)
        if prev is None:
            kv.create_revision = main
            kv.version = 1
        else:
            kv.create_revision = prev.create_revision
            kv.version = prev.version + 1
        self._add(pack(main, len(self.events)), key, kv.SerializeToString())
        self.events.append(Event(kv, prev, False))
        return prev

    def delete_range(self, key: bytes, range_end: bytes) -> list[KeyValue]:
        """Delete the keys in a range, and return their previous KeyValues in key order."""
        records = [self._store.load(rev) for rev in self._store.find(key, range_end)]
        for prev in records:
            self._delete(prev)
        return records

    def end(self) -> list[Event]:
        """Finish the write, which moves the store to the new revision if anything changed. Returns the events."""
        if self.events:
            self._store.revision = self._main
        return self.events

    @property
    def revision(self) -> int:
        """The new revision if this write has changed anything so far, and otherwise the store's current revision."""
        return self._main if self.events else self._store.revision

    def _delete(self, prev: KeyValue) -> None:
        rev = pack(self._main, len(self.events), tombstone=True)
        self._add(rev, prev.key, KeyValue(key=prev.key).SerializeToString())
        self.events.append(Event(KeyValue(key=prev.key, mod_revision=self._main), prev, True))

    def _add(self, rev: Rev, key: bytes, record: bytes) -> None:
        store = self._store
        store.backend.append(rev, record)
        store.index.add(key, rev)
        store.digest = digest.plus(store.digest, rev, record)
