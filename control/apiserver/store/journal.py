"""The journal: who wrote which object and when, for every revision that the store keeps.

The store has the order of its revisions, but neither their times nor their authors. The journal records each write in
memory, and flushes the entries to the store every few seconds, as one key. A crash loses at most those seconds.

Several API servers share one journal. Each sees its own writes immediately, and those of the others once flushed.

The journal also keeps a monotonic clock (``up_s``), so "ten minutes ago" is correct even if the system clock is
changed.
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
"""Below the watched prefix, like the key of the compaction."""

FLUSH_S = 2.0
"""How long entries are buffered before they are stored, in seconds."""

MARK_S = 60.0
"""How often the time is stored if there are only unrecorded writes, such as those of leases, in seconds."""

FINAL_FLUSH_S = 1.0
"""Timeout for the last flush at shutdown, in seconds."""

OVERLAP = 2000
"""How many revisions are read again: another API server may have stored a mark between them since the last time."""

BATCH = 1000
"""How many writes are stored with one key. The size of a value is limited."""
NAME_MAX = 128
"""How many characters of a user's or program's name are recorded."""

PAGE = 2000
UNRECORDED_KINDS = ("Lease", "Event")
"""Kinds whose writes are not recorded. They are the majority of all writes, and their authors are of no interest."""


class Mark(NamedTuple):
    """The revision that the store had at a time. ``up_s`` is the age of the cluster in seconds."""

    revision: int
    time_s: float
    up_s: float


class Entry(NamedTuple):
    """One write. ``request_s`` is how long its request took until it was durable, ``commit_s`` the store's part."""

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
    """The trace ID of a W3C ``traceparent`` header; "" if the header is invalid."""
    parts = header.split("-")
    is_valid = (
        len(parts) >= 4 and len(parts[1]) == 32 and not parts[1].strip("0123456789abcdef") and parts[1].strip("0")
    )
    return parts[1] if is_valid else ""


@dataclass
class Clock:
    """Seconds since the cluster's first start, by the monotonic clock while this process runs."""

    now: Callable[[], float] = time.time
    monotonic: Callable[[], float] = time.monotonic
    _base: float = 0.0
    _started_at: float = field(init=False)

    def __post_init__(self) -> None:
        self._started_at = self.monotonic()

    def resume(self, last: Mark) -> None:
        """Continue after ``last``. Only the system clock can measure the downtime, and it may have been set back."""
        self._base = last.up_s + max(0.0, self.now() - last.time_s)
        self._started_at = self.monotonic()

    def up_s(self) -> float:
        """The seconds until now."""
        return self._base + self.monotonic() - self._started_at


class Journal:
    """Records writes, and finds the time and author of a revision, and the revision at a time."""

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
        """Load the stored marks, then flush new entries until canceled."""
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
        """Read the marks of earlier processes."""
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
        """Read the marks that other API servers have stored since the last call, in order of revisions."""
        start = PREFIX + f"{max(self._read_to - OVERLAP, 0):016x}".encode()
        page = await self._etcd.range(start, prefix_end(PREFIX), keys_only=True)
        self._read_to = page.header.revision
        marks = {mark for kv in page.kvs if (mark := _mark_of(kv.key))}
        first = bisect_left(self._marks, min((mark.revision for mark in marks), default=0), key=_revision)
        if marks - {*self._marks[first:]}:
            self._marks[first:] = sorted({*self._marks[first:], *marks})

    async def flush(self) -> None:
        """Store the pending entries, or only the time if there are none. Keeps them if the store does not respond."""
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
        """The entries of those revisions that have one."""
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
        """The index of the mark whose key has the entry of a revision; None if it is not stored yet."""
        at = bisect_left(self._marks, revision, key=_revision)
        return at if at < len(self._marks) else None

    def _batches_of(self, revision: int) -> Iterator[int]:
        """The indexes of the marks that may have the entry of a revision: each API server flushes its own batches."""
        first = self._batch_of(revision)
        for at in range(len(self._marks) if first is None else first, len(self._marks)):
            if self._marks[at].time_s > self._marks[first or 0].time_s + 2 * FLUSH_S:
                return
            yield at

    async def _load_entries(self, marks: Sequence[Mark]) -> list[Entry]:
        """The entries that were stored with some consecutive marks."""
        if not marks:
            return []
        response = await self._etcd.range(_key_of(marks[0]), _key_of(marks[-1]) + b"\0")
        return [entry for kv in response.kvs for entry in _entries(kv.value)]

    def time_of(self, revision: int) -> Mark | None:
        """The first mark at or after a revision: the revision is a little older. None if there is none yet."""
        at = self._batch_of(revision)
        return None if at is None else self._marks[at]

    async def ago(self, seconds: float) -> int:
        """The revision that the store had some seconds ago; 0 if that is before the first mark."""
        target = self._clock.up_s() - seconds
        at = bisect_right(self._marks, target, key=lambda mark: mark.up_s)
        return await self._refine(at, self._clock.now() - seconds)

    async def at(self, time_s: float) -> int:
        """The revision that the store had when the system clock showed a time; 0 if that is before the first mark.

        If the clock was set back, it showed some times twice. The later occurrence is used.
        """
        at = next((at for at in range(len(self._marks), 0, -1) if self._marks[at - 1].time_s <= time_s), 0)
        return await self._refine(at, time_s)

    async def _refine(self, at: int, time_s: float) -> int:
        """The last revision at ``time_s``, between the marks ``at`` - 1 and ``at``."""
        if at == 0:
            return 0
        mark_revision = self._marks[at - 1].revision
        later = await self._load_entries(self._marks[at : at + 1]) if at < len(self._marks) else self._pending
        return max([mark_revision, *(entry.revision for entry in later if entry.time_s <= time_s)])

    # -- retention -----------------------------------------------------------------------------------------------

    def horizon(self, retention_s: float, is_full: bool = False) -> int:
        """The revision to compact up to: that of ``retention_s`` ago, or half-way if ``is_full``."""
        if not self._marks:
            return 0
        now = self._clock.up_s()
        if is_full:
            retention_s = min(retention_s, (now - self._marks[0].up_s) / 2)
        at = bisect_right(self._marks, now - retention_s, key=lambda mark: mark.up_s)
        return self._marks[at - 1].revision if at else 0

    async def forget(self, revision: int) -> None:
        """Drop the entries of compacted history, except for the last mark, which has the time of its end."""
        at = min(bisect_left(self._marks, revision, key=_revision), len(self._marks) - 1)
        if at > 0:
            await self._etcd.delete_range(PREFIX, _key_of(self._marks[at]))
            del self._marks[:at]

    @property
    def oldest(self) -> Mark | None:
        """The first moment that is known."""
        return self._marks[0] if self._marks else None


_revision = attrgetter("revision")


def _key_of(mark: Mark) -> bytes:
    """Revision and times are in the key, so that a start reads no values."""
    return PREFIX + f"{mark.revision:016x}.{mark.time_s:.3f}.{mark.up_s:.3f}".encode()


def _mark_of(key: bytes) -> Mark | None:
    """The mark in a key; None if the key is not a mark."""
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
    except (ValueError, TypeError):
        log.warning("a part of the journal cannot be read")
