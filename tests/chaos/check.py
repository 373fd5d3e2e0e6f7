"""Checks a history against the store's guarantees. Each check returns a list of violations.

Revisions reveal the order in which the store claims to have applied operations, so linearizability needs no search:
the events of all revisions form one sequential history, each response must agree with it at the response's revision,
and a call that began after another had returned must not precede it. ``linearizable_by_search`` does not trust
revisions at all, and checks each key with the simulation's checker.
"""

from bisect import bisect_right
from collections import Counter, defaultdict

from chaos.history import UNKNOWN, Event, History, Op
from sim.raft.linearizability import Operation, is_linearizable

OPS_SEARCHED_MAX = 400


def violations(history: History) -> list[str]:
    """Run all checks."""
    events, problems = reference(history)
    timeline = Timeline(events)
    problems += watches(history, events)
    problems += responses(history.ops, timeline)
    problems += real_time(history.ops)
    problems += outcomes(history.ops, events)
    problems += linearizable_by_search(history.ops)
    problems += leases(history)
    problems += members_agree(history, timeline)
    return problems


class Timeline:
    """The value of each key at each revision."""

    def __init__(self, events: list[Event]) -> None:
        self.by_revision: dict[int, list[Event]] = defaultdict(list)
        self._revisions: dict[str, list[int]] = defaultdict(list)
        self._values: dict[str, list[str | None]] = defaultdict(list)
        for event in events:
            self.by_revision[event.revision].append(event)
            self._revisions[event.key].append(event.revision)
            self._values[event.key].append(event.value)

    def at(self, key: str, revision: int) -> str | None:
        """The value of ``key`` right after ``revision``."""
        place = bisect_right(self._revisions[key], revision)
        return self._values[key][place - 1] if place else None

    @property
    def keys(self) -> list[str]:
        return list(self._revisions)


def reference(history: History) -> tuple[list[Event], list[str]]:
    """Merge the events that all watchers saw, and report contradictions and missing revisions."""
    merged: dict[int, list[Event]] = {}
    problems = []
    for name, segments in history.watchers.items():
        for segment in segments:
            by_revision: dict[int, list[Event]] = defaultdict(list)
            for event in segment.events:
                if event not in by_revision[event.revision]:  # duplicates are detected by ``watches``
                    by_revision[event.revision].append(event)
            for revision, events in by_revision.items():
                if merged.setdefault(revision, events) != events:
                    problems.append(f"revision {revision} is {merged[revision]} to one watcher and {events} to {name}")
    missing = [revision for revision in range(2, history.revision + 1) if revision not in merged]
    if missing:
        problems.append(f"no watcher ever saw {len(missing)} revisions up to {history.revision}: {missing[:10]}")
    return [event for revision in sorted(merged) for event in merged[revision]], problems


def watches(history: History, events: list[Event]) -> list[str]:
    """Each watcher saw every event since its start, in order and once, and progress was never ahead of events."""
    problems = []
    for name, segments in history.watchers.items():
        for segment in segments:
            seen = segment.events
            last = segment.next_revision - 1
            expected = [event for event in events if segment.start <= event.revision <= last]
            if seen != expected:
                problems.append(f"watcher {name} from {segment.start}: {_difference(seen, expected)}")
            for count, revision in segment.promises:
                late = [e for response in segment.responses[count:] for e in response if e.revision <= revision]
                if late:
                    problems.append(f"watcher {name} got a progress notification for {revision}, then {late[0]}")
    return problems


def _difference(seen: list[Event], expected: list[Event]) -> str:
    twice = [event for event, count in Counter(seen).items() if count > 1]
    lost = [event for event in expected if event not in set(seen)]
    if twice:
        return f"delivered twice: {twice[:3]}"
    if lost:
        return f"never delivered, though later ones were: {lost[:3]} ({len(lost)} in all)"
    first = next((pair for pair in zip(seen, expected, strict=False) if pair[0] != pair[1]), (seen[-1:], expected[-1:]))
    return f"out of order: {first[0]} where {first[1]} was due"


def responses(ops: list[Op], timeline: Timeline) -> list[str]:
    """Each response agrees with the events at its revision."""
    problems = []
    for op in ops:
        if op.returned == UNKNOWN:
            continue
        if op.is_write and op.effective:
            recorded = timeline.by_revision.get(op.revision, [])
            if recorded != [Event(op.revision, op.key, op.written)]:
                problems.append(f"acknowledged write is not in the history, which has {recorded} there: {op}")
            elif op.kind == "cas" and timeline.at(op.key, op.revision - 1) != op.expected:
                problems.append(f"cas succeeded over {timeline.at(op.key, op.revision - 1)!r}: {op}")
        elif timeline.at(op.key, op.revision) != op.result:
            problems.append(f"the key was {timeline.at(op.key, op.revision)!r} at that revision: {op}")
    return problems


def real_time(ops: list[Op]) -> list[str]:
    """An operation that began after another had returned is not earlier; a write is later than all that had
    returned."""
    problems = []
    known = [op for op in ops if op.returned != UNKNOWN and op.kind != "local"]
    returns = sorted(known, key=lambda op: op.returned)
    latest: Op | None = None
    at = 0
    for op in sorted(known, key=lambda op: op.invoked):
        while at < len(returns) and returns[at].returned < op.invoked:
            if latest is None or returns[at].revision > latest.revision:
                latest = returns[at]
            at += 1
        if latest is None:
            continue
        writes = op.is_write and op.effective
        if op.revision < latest.revision or (writes and op.revision == latest.revision):
            problems.append(f"stale: {op} began after this had returned: {latest}")
    return problems


def outcomes(ops: list[Op], events: list[Event]) -> list[str]:
    """Every change was caused by exactly one invoked operation; no value is written twice."""
    problems = []
    begun = {op.written: op for op in ops if op.written is not None}
    deletions = Counter(op.key for op in ops if op.kind == "delete" and (op.returned == UNKNOWN or op.effective))
    written: set[str] = set()
    for event in events:
        if not event.key.startswith("c/"):
            continue
        if event.value is None:
            deletions[event.key] -= 1
            if deletions[event.key] < 0:
                problems.append(f"a deletion that nobody asked for, or one done twice: {event}")
        elif event.value in written:
            problems.append(f"one write was done twice: {event}")
        elif event.value not in begun or begun[event.value].key != event.key:
            problems.append(f"a value that nobody wrote: {event}")
        written.add(event.value or "")
    return problems


def linearizable_by_search(ops: list[Op]) -> list[str]:
    """Run the simulation's checker on each key."""
    by_key: dict[str, list[Operation]] = defaultdict(list)
    for op in ops:
        if op.kind == "local":
            continue
        kind = "put" if op.kind == "delete" else op.kind
        by_key[op.key].append(
            Operation(op.key, kind, op.written, op.expected, op.invoked, op.returned, op.result)
            if op.returned != UNKNOWN
            else Operation(op.key, kind, op.written, op.expected, op.invoked)
        )
    return [
        f"no order explains the {len(operations)} operations on {key}"
        for key, operations in by_key.items()
        if len(operations) <= OPS_SEARCHED_MAX and is_linearizable(operations) is False
    ]


def leases(history: History) -> list[str]:
    """No lease expired early."""
    return [
        f"lease of {life.key} (ttl {life.ttl} s) ended {life.until - life.ended:.3f} s early"
        for life in history.leases.values()
        if life.ended < life.until
    ]


def members_agree(history: History, timeline: Timeline) -> list[str]:
    """All members have the same hash, and their data equals the result of applying the events."""
    problems = []
    if len(set(history.hashes.values())) > 1:
        problems.append(f"members hash differently (hash, compacted, revision): {history.hashes}")
    expected = {key: value for key in timeline.keys if (value := timeline.at(key, history.revision)) is not None}
    for name, data in history.final.items():
        actual = {key: value for key, (value, _) in data.items()}
        wrong = sorted(key for key in actual.keys() | expected.keys() if actual.get(key) != expected.get(key))
        if wrong:
            key = wrong[0]
            problems.append(
                f"{name} holds {actual.get(key)!r} for {key}, the events say {expected.get(key)!r} ({len(wrong)} keys)"
            )
    return problems
