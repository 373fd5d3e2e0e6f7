"""The journal, which records the time and author of writes, because etcd records neither.

Entries are buffered in memory and stored in a batch every few seconds, so a crash loses only the last few seconds. Each
batch's key contains a checkpoint (a ``Mark``) that pairs a revision with a time. All API servers share the journal. A
server sees its own writes immediately, and other servers' writes after they are flushed.

Checkpoints also use a monotonic clock, so that "ten minutes ago" is correct even if the system clock was changed.
"""

import asyncio
import json
import logging
import time
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from operator import attrgetter
from typing import NamedTuple

from knarr.control.api.kind import Kind
from knarr.control.apiserver.identity import LOCAL, User
from knarr.raftstore.client import Client, prefix_end
from knarr.raftstore.client import errors as etcd_errors

log = logging.getLogger(__name__)

PREFIX = b"/registry/.journal/"
"""The key prefix of the journal. It is under /registry/, so that journal writes advance the caches' revision."""

FLUSH_S = 2.0
"""How long entries are buffered before they are stored, in seconds."""

MARK_S = 60.0
"""The number of seconds between time checkpoints when there are no journal entries to store."""

FINAL_FLUSH_S = 1.0
"""Timeout for the last flush at shutdown, in seconds."""

OVERLAP = 2000
"""The number of past revisions to scan again for journal batches that another API server stored late."""

BATCH = 1000
"""The maximum number of journal entries per key, since etcd limits the size of values."""
NAME_MAX = 128
"""How many characters of a user's or program's name are recorded."""

PAGE = 2000
UNRECORDED_KINDS = ("Lease", "Event")
"""Kinds whose writes are not recorded. They are the majority of all writes, and their authors are of no interest."""


class Mark(NamedTuple):
    """A checkpoint that pairs a store revision with a Unix time and with the cluster's age in seconds (``up_s``)."""

    revision: int
    time_s: float
    up_s: float


class Entry(NamedTuple):
    """The journal entry of one write.

    ``request_s`` is the duration of the request until the write was stored. ``commit_s`` is the time spent in the
    store.
    """

    revision: int
    time_s: float
    key: str
    verb: str
    user: str
    program: str
    trace_id: str
    request_s: float
    commit_s: float


@dataclass(frozen=True)
class Author:
    """The author of the current request."""

    user: User = LOCAL
    part: str = ""
    started_at: float = 0.0


trace_id: ContextVar[str] = ContextVar("trace_id", default="")
"""The W3C trace id that came with the current request."""

_author: ContextVar[Author | None] = ContextVar("author", default=None)


def set_author(user: User, part: str = "") -> None:
    """Set the author of the following writes in this task, and the part of the object that they change."""
    _author.set(Author(user, part, time.monotonic()))


def trace_of(header: str) -> str:
    """Extract the trace ID from a W3C ``traceparent`` header, or return "" if the header is invalid."""
    parts = header.split("-")
    is_valid = (
        len(parts) >= 4 and len(parts[1]) == 32 and not parts[1].strip("0123456789abcdef") and parts[1].strip("0")
    )
    return parts[1] if is_valid else ""


@dataclass
class Clock:
    """Measures the seconds since the cluster first started, using the monotonic clock while this process runs."""

    now: Callable[[], float] = time.time
    monotonic: Callable[[], float] = time.monotonic
    _base: float = 0.0
    _started_at: float = field(init=False)

    def __post_init__(self) -> None:
        self._started_at = self.monotonic()

    def resume(self, last: Mark) -> None:
        """Resume from the last stored checkpoint, adding the downtime according to the system clock."""
        # The system clock may have been set back.
        self._base = last.up_s + max(0.0, self.now() - last.time_s)
        self._started_at = self.monotonic()

    def up_s(self) -> float:
        """Return the number of seconds since the cluster first started."""
        return self._base + self.monotonic() - self._started_at


class Journal:
    """Records the time and author of writes, and converts between store revisions and times."""

    def __init__(self, etcd: Client, clock: Clock | None = None) -> None:
        self._etcd = etcd
        self._clock = clock or Clock()
        self._marks: list[Mark] = []
        self._read_to = 0
        self._pending: list[Entry] = []
        self._has_pending = asyncio.Event()

    # -- writing -------------------------------------------------------------------------------------------------

    def note(self, kind: Kind, key: str, revision: int, verb: str, commit_s: float) -> None:
        """Record a write that the store has confirmed."""
        if kind.native in UNRECORDED_KINDS:
            return
        author = _author.get() or Author()
        request_s = time.monotonic() - author.started_at if author.started_at else commit_s
        verb = f"{verb} {author.part}" if author.part and verb == "update" else verb
        identity = (author.user.name[:NAME_MAX], author.user.program[:NAME_MAX], trace_id.get())
        times = (round(request_s, 6), round(commit_s, 6))
        self._pending.append(Entry(revision, round(self._clock.now(), 6), key, verb, *identity, *times))
        self._has_pending.set()

    async def run(self) -> None:
        """Load the stored checkpoints, then flush new entries until canceled."""
        while True:
            try:
                await self.load()
                break
            except etcd_errors.EtcdError as err:
                log.warning("cannot read the journal yet", extra={"cause": str(err)})
                await asyncio.sleep(FLUSH_S)
        try:
            while True:
                await self.flush()
                try:
                    async with asyncio.timeout(MARK_S):
                        await self._has_pending.wait()
                except TimeoutError:
                    continue
                await asyncio.sleep(FLUSH_S)
        finally:
            with suppress(TimeoutError):
                async with asyncio.timeout(FINAL_FLUSH_S):
                    await self.flush()

    async def load(self) -> None:
        """Load the journal's time checkpoints from the store."""
        start = PREFIX
        more = True
        marks = list[Mark]()
        while more:
            page = await self._etcd.range(start, prefix_end(PREFIX), limit=PAGE, keys_only=True)
            marks += [mark for kv in page.kvs if (mark := _mark_of(kv.key))]
            more = page.more
            start = page.kvs[-1].key + b"\0" if page.kvs else start
        if marks:
            self._clock.resume(marks[-1])
        self._marks = marks
        self._read_to = page.header.revision

    async def _catch_up(self) -> None:
        """Load the checkpoints that other API servers have stored since the last call."""
        start = PREFIX + f"{max(self._read_to - OVERLAP, 0):016x}".encode()
        page = await self._etcd.range(start, prefix_end(PREFIX), keys_only=True)
        self._read_to = page.header.revision
        marks = {mark for kv in page.kvs if (mark := _mark_of(kv.key))}
        first = bisect_left(self._marks, min((mark.revision for mark in marks), default=0), key=_revision)
        if marks - {*self._marks[first:]}:
            self._marks[first:] = sorted({*self._marks[first:], *marks})

    async def flush(self) -> None:
        """Store a time checkpoint together with any pending entries. If the store fails, the entries stay pending."""
        self._has_pending.clear()
        while True:
            part = self._pending[:BATCH]
            try:
                revision = (await self._etcd.range(PREFIX, count_only=True)).header.revision
                mark = Mark(revision, round(self._clock.now(), 3), round(self._clock.up_s(), 3))
                await self._etcd.put(_key_of(mark), json.dumps(part, separators=(",", ":")).encode())
            except etcd_errors.EtcdError as err:
                log.warning("cannot store the journal; trying again", extra={"cause": str(err)})
                return
            del self._pending[: len(part)]
            if mark not in self._marks[-OVERLAP:]:  # a reader may have found it in the store already
                insort(self._marks, mark)
            if not self._pending:
                return

    # -- reading -------------------------------------------------------------------------------------------------

    async def latest(self, limit: int, after: int, matches: Callable[[Entry], bool]) -> list[Entry]:
        """The most recent entries that satisfy ``matches``, newest first."""
        await self._catch_up()
        entries = sorted(filter(matches, self._pending), reverse=True)
        step = 16
        at = len(self._marks)
        while at > 0 and len(entries) < limit and self._marks[at - 1].revision > after:
            marks = self._marks[max(at - step, 0) : at]
            entries += reversed([entry for entry in await self._load_entries(marks) if matches(entry)])
            step = step * 2
            at = at - len(marks)
        return sorted({entry for entry in entries if entry.revision > after}, reverse=True)[:limit]

    async def of(self, revisions: Sequence[int]) -> dict[int, Entry]:
        """Return the journal entries for the given revisions, omitting revisions that have no entry."""
        await self._catch_up()
        by_revision = {entry.revision: entry for entry in self._pending}
        read = set[int]()
        for revision in revisions:
            for at in self._batches_of(revision):
                if revision in by_revision:
                    break
                if at not in read:
                    read.add(at)
                    by_revision.update(
                        {entry.revision: entry for entry in await self._load_entries(self._marks[at : at + 1])}
                    )
        return {revision: by_revision[revision] for revision in revisions if revision in by_revision}

    def _batch_of(self, revision: int) -> int | None:
        """Return the index of the first checkpoint at or after ``revision``, or None if there is none yet."""
        at = bisect_left(self._marks, revision, key=_revision)
        return at if at < len(self._marks) else None

    def _batches_of(self, revision: int) -> Iterator[int]:
        """Yield the indexes of the stored batches that may contain the entry for ``revision``."""
        # There can be several candidates, because each API server flushes its own batches.
        first = self._batch_of(revision)
        for at in range(len(self._marks) if first is None else first, len(self._marks)):
            if self._marks[at].time_s > self._marks[first or 0].time_s + 2 * FLUSH_S:
                return
            yield at

    async def _load_entries(self, marks: Sequence[Mark]) -> list[Entry]:
        """Read the journal entries that are stored under a consecutive range of checkpoints."""
        if not marks:
            return []
        response = await self._etcd.range(_key_of(marks[0]), _key_of(marks[-1]) + b"\0")
        return [entry for kv in response.kvs for entry in _entries(kv.value)]

    def time_of(self, revision: int) -> Mark | None:
        """Return the first checkpoint at or after ``revision``, which approximates its time, or None if there is none
        yet.
        """
        at = self._batch_of(revision)
        return None if at is None else self._marks[at]

    async def ago(self, seconds: float) -> int:
        """Return the store's revision from ``seconds`` ago, or 0 if the journal does not go back that far."""
        target = self._clock.up_s() - seconds
        at = bisect_right(self._marks, target, key=lambda mark: mark.up_s)
        return await self._refine(at, self._clock.now() - seconds)

    async def at(self, time_s: float) -> int:
        """Return the store's revision at a Unix time, or 0 if the journal does not go back that far.

        If the time occurred twice because the clock was set back, the later occurrence is used.
        """
        at = next((at for at in range(len(self._marks), 0, -1) if self._marks[at - 1].time_s <= time_s), 0)
        return await self._refine(at, time_s)

    async def _refine(self, at: int, time_s: float) -> int:
        """Return the latest revision at ``time_s``, searching between the checkpoints with indexes ``at - 1`` and
        ``at``.
        """
        if at == 0:
            return 0
        mark_revision = self._marks[at - 1].revision
        later = await self._load_entries(self._marks[at : at + 1]) if at < len(self._marks) else self._pending
        return max([mark_revision, *(entry.revision for entry in later if entry.time_s <= time_s)])

    # -- retention -----------------------------------------------------------------------------------------------

    def horizon(self, retention_s: float, is_full: bool = False) -> int:
        """Return the revision from ``retention_s`` seconds ago, up to which the store may be compacted.

        If ``is_full`` is true, the retention is limited to half of the recorded history.
        """
        if not self._marks:
            return 0
        now = self._clock.up_s()
        if is_full:
            retention_s = min(retention_s, (now - self._marks[0].up_s) / 2)
        at = bisect_right(self._marks, now - retention_s, key=lambda mark: mark.up_s)
        return self._marks[at - 1].revision if at else 0

    async def forget(self, revision: int) -> None:
        """Delete the journal batches from before ``revision``, always keeping at least one checkpoint."""
        at = min(bisect_left(self._marks, revision, key=_revision), len(self._marks) - 1)
        if at > 0:
            await self._etcd.delete_range(PREFIX, _key_of(self._marks[at]))
            del self._marks[:at]

    @property
    def oldest(self) -> Mark | None:
        """The oldest checkpoint, or None if the journal is empty."""
        return self._marks[0] if self._marks else None


_revision = attrgetter("revision")


def _key_of(mark: Mark) -> bytes:
    """Encode a checkpoint as a storage key. This allows loading all checkpoints without reading any values."""
    return PREFIX + f"{mark.revision:016x}.{mark.time_s:.3f}.{mark.up_s:.3f}".encode()


def _mark_of(key: bytes) -> Mark | None:
    """Parse the checkpoint in a journal key, or return None if the key is malformed."""
    parts = key.removeprefix(PREFIX).decode(errors="replace").split(".")
    try:
        revision, *numbers = parts
        return Mark(int(revision, 16), float(".".join(numbers[:2])), float(".".join(numbers[2:])))
    except ValueError:
        return None


def _entries(value: bytes) -> Iterator[Entry]:
    try:
        for fields in json.loads(value):
            yield Entry(*fields)
    except ValueError, TypeError:
        log.warning("a part of the journal cannot be read")
