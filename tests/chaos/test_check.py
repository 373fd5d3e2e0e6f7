"""The checks detect each kind of violation in an otherwise valid history."""

import copy
from collections.abc import Callable

import pytest
from chaos.check import violations
from chaos.history import Event, History, LeaseLife, Op, Segment


def valid_history() -> History:
    """Two clients, one key, three writes, and one deletion by lease expiry. The watchers received every event."""
    ops = [
        Op(0, "put", "c/0", 0.0, written="a", returned=1.0, revision=2),
        Op(1, "get", "c/0", 1.5, returned=1.8, revision=2, result="a"),
        Op(1, "cas", "c/0", 2.0, written="b", expected="a", returned=3.0, revision=3, result="a"),
        Op(0, "cas", "c/0", 2.1, written="x", expected="a", returned=3.1, revision=3, result="b", effective=False),
        Op(0, "put", "c/0", 4.0, written="lost"),
        Op(1, "get", "c/0", 6.0, returned=7.0, revision=4, result="b"),
        Op(0, "local", "c/0", 6.0, returned=7.0, revision=2, result="a"),
        Op(0, "put", "c/0", 10.0, written="c", returned=11.0, revision=6),
        Op(1, "get", "c/0", 12.0, returned=13.0, revision=6, result="c"),
    ]
    batches = [
        [Event(2, "c/0", "a"), Event(3, "c/0", "b")],
        [Event(4, "l/0", "1")],
        [Event(5, "l/0", None)],
        [Event(6, "c/0", "c")],
    ]
    return History(
        ops=ops,
        watchers={"w0": [Segment(2, batches, [(2, 4)])], "w1": [Segment(2, copy.deepcopy(batches))]},
        leases={"l/0": LeaseLife("l/0", 2, until=9.0, ended=9.5)},
        hashes={"m0": (7, -1, 6), "m1": (7, -1, 6)},
        final={"m0": {"c/0": ("c", 6)}, "m1": {"c/0": ("c", 6)}},
        revision=6,
    )


def test_a_valid_history_has_no_violations() -> None:
    assert violations(valid_history()) == []


def stale_read(history: History) -> None:
    history.ops[8].revision = 2
    history.ops[8].result = "a"


def wrong_value(history: History) -> None:
    history.ops[8].result = "b"


def lost_write(history: History) -> None:
    history.ops[4].returned = 5.0
    history.ops[4].revision = 4


def late_cas(history: History) -> None:
    history.ops[2].expected = history.ops[2].result = "z"


def both_won(history: History) -> None:
    history.ops[3].effective = True
    history.ops[3].result = "a"


def write_done_twice(history: History) -> None:
    for segments in history.watchers.values():
        segments[0].responses[-1][0] = Event(6, "c/0", "b")


def value_from_nowhere(history: History) -> None:
    for segments in history.watchers.values():
        segments[0].responses.append([Event(7, "c/0", "?")])
    history.revision = 7
    history.final = {}


def deletion_from_nowhere(history: History) -> None:
    for segments in history.watchers.values():
        segments[0].responses.append([Event(7, "c/0", None)])
    history.revision = 7
    history.final = {}


def event_lost(history: History) -> None:
    history.watchers["w1"][0].responses.pop(1)


def event_delivered_twice(history: History) -> None:
    history.watchers["w1"][0].responses.append([Event(6, "c/0", "c")])


def events_out_of_order(history: History) -> None:
    history.watchers["w1"][0].responses[0].reverse()


def watchers_differ(history: History) -> None:
    history.watchers["w1"][0].responses[0][1] = Event(3, "c/0", "y")


def event_lost_by_all(history: History) -> None:
    for segments in history.watchers.values():
        segments[0].responses.pop(1)


def progress_ahead(history: History) -> None:
    history.watchers["w0"][0].promises.append((3, 6))


def early_lease(history: History) -> None:
    history.leases["l/0"].ended = 8.9


def different_hashes(history: History) -> None:
    history.hashes["m1"] = (8, -1, 6)


def different_data(history: History) -> None:
    history.final["m1"] = {"c/0": ("b", 3)}


@pytest.mark.parametrize(
    ("spoil", "sentence"),
    [
        (stale_read, "stale:"),
        (wrong_value, "the key was 'c'"),
        (lost_write, "acknowledged write is not in the history"),
        (late_cas, "cas succeeded over 'a'"),
        (both_won, "acknowledged write is not in the history"),
        (write_done_twice, "one write was done twice"),
        (value_from_nowhere, "a value that nobody wrote"),
        (deletion_from_nowhere, "a deletion that nobody asked for"),
        (event_lost, "never delivered"),
        (event_delivered_twice, "delivered twice"),
        (events_out_of_order, "out of order"),
        (watchers_differ, "to one watcher"),
        (event_lost_by_all, "no watcher ever saw 1 revisions"),
        (progress_ahead, "got a progress notification for 6, then "),
        (early_lease, "0.100 s early"),
        (different_hashes, "members hash differently"),
        (different_data, "m1 holds 'b' for c/0"),
    ],
    ids=lambda value: value.__name__ if callable(value) else "",
)
def test_a_violation_is_detected(spoil: Callable[[History], None], sentence: str) -> None:
    history = valid_history()
    spoil(history)
    assert any(sentence in problem for problem in violations(history)), violations(history)


@pytest.mark.parametrize("spoil", [stale_read, wrong_value, both_won])
def test_the_search_needs_no_revisions(spoil: Callable[[History], None]) -> None:
    history = valid_history()
    spoil(history)
    assert any("no order explains" in problem for problem in violations(history))
