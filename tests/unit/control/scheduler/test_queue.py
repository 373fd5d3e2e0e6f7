"""The order of the scheduler's queue, and its backoff."""

from knarr.control.scheduler.queue import RETRY_AFTER_S, Queue


def keys(queue: Queue, now: float) -> list[str]:
    popped = []
    while (entry := queue.pop(now)) is not None:
        popped.append(entry.key)
    return popped


def test_priority_then_age() -> None:
    queue = Queue()
    queue.add("old", 0, 1.0)
    queue.add("new", 0, 2.0)
    queue.add("important", 10, 3.0)
    assert keys(queue, 4.0) == ["important", "old", "new"]


def test_unschedulable_pod_waits_for_a_relevant_change() -> None:
    queue = Queue()
    queue.add("p", 0, 0.0)
    assert keys(queue, 0.0) == ["p"]
    queue.rest("p", {"NodeResourcesFit"}, 0.0)
    assert keys(queue, 100.0) == []
    queue.wake(["taints"], 100.0)
    assert keys(queue, 100.0) == []
    queue.wake(["NodeResourcesFit"], 100.0)
    assert keys(queue, 100.0) == ["p"]


def test_back_off_begins_after_three_retries_and_doubles_to_ten_seconds() -> None:
    queue = Queue()
    now = 0.0
    waits = []
    queue.add("p", 0, now)
    for _ in range(3):
        assert keys(queue, now) == ["p"]
        queue.rest("p", {"NodeReady"}, now)
        queue.wake(["NodeReady"], now)
    for _ in range(6):
        assert keys(queue, now) == ["p"]
        queue.rest("p", {"NodeResourcesFit"}, now)
        queue.wake(["NodeResourcesFit"], now)
        due = queue.next_at()
        assert due is not None
        waits.append(due - now)
        now = due
    assert waits == [1.0, 2.0, 4.0, 8.0, 10.0, 10.0]


def test_change_during_a_scheduling_attempt_is_not_lost() -> None:
    queue = Queue()
    queue.add("p", 0, 0.0)
    queue.pop(0.0)
    queue.wake(["NodeResourcesFit"], 0.5)
    queue.rest("p", {"NodeResourcesFit"}, 1.0)
    assert keys(queue, 1.0) == ["p"]


def test_an_error_is_not_retried_at_once() -> None:
    queue = Queue()
    queue.add("p", 0, 0.0)
    queue.pop(0.0)
    queue.rest("p", (), 0.0)
    queue.wake(["*"], 0.0)
    assert keys(queue, 0.9) == []
    assert keys(queue, 1.0) == ["p"]


def test_every_pod_is_eventually_retried() -> None:
    queue = Queue()
    queue.add("p", 0, 0.0)
    queue.pop(0.0)
    queue.rest("p", {"NodeResourcesFit"}, 0.0)
    assert keys(queue, RETRY_AFTER_S) == ["p"]


def test_changed_pod_is_tried_at_once_and_removed_pod_never() -> None:
    queue = Queue()
    for key in ("changed", "gone"):
        queue.add(key, 0, 0.0)
    keys(queue, 0.0)
    for key in ("changed", "gone"):
        queue.rest(key, {"NodeResourcesFit"}, 0.0)
    queue.add("changed", 0, 0.1)
    queue.remove("gone")
    assert keys(queue, 1000.0) == ["changed"]
    assert len(queue) == 1


def test_back_off_stays_at_ten_seconds_after_thousands_of_attempts() -> None:
    queue = Queue()
    queue.add("p", 0, 0.0)
    for now in range(0, 20_000, 10):
        assert keys(queue, now) == ["p"]
        queue.rest("p", (), now)
    assert queue.next_at() == 20_000


def test_a_pod_does_not_inherit_the_turn_of_a_deleted_pod_with_its_name() -> None:
    queue = Queue()
    queue.add("p", 10, 0.0)
    queue.remove("p")
    queue.add("older", 0, 1.0)
    queue.add("p", 0, 2.0)
    assert keys(queue, 2.0) == ["older", "p"]
