"""Automatic compaction policies, and the identification of corrupt members."""

from knarr.raftstore.compactor import ByRevision, Periodic
from knarr.raftstore.corruption import Report, suspects


def test_periodic_keeps_what_is_younger_than_the_retention() -> None:
    policy = Periodic(100.0)
    compactions = {at: revision for at in range(0, 500, 10) if (revision := policy.due(float(at), at + 1))}
    assert compactions
    for at, revision in compactions.items():
        assert revision - 1 <= at - 100
        assert revision - 1 >= at - 120
    assert all(later - earlier >= 95 for earlier, later in zip(compactions, list(compactions)[1:], strict=False))


def test_periodic_does_not_compact_again_without_writes() -> None:
    policy = Periodic(100.0)
    revisions = [policy.due(float(at), 7) for at in range(0, 1000, 10)]
    assert [revision for revision in revisions if revision] == [7]


def test_by_revision_keeps_the_configured_number_of_revisions() -> None:
    policy = ByRevision(100)
    assert [policy.due(0.0, revision) for revision in (50, 101, 102, 300, 300)] == [0, 0, 2, 200, 0]


def test_the_minority_is_suspect() -> None:
    def report(member: int, hash: int, revision: int = 9) -> Report:
        return Report(member, revision, 5, hash)

    assert suspects([report(1, 7), report(2, 7), report(3, 8)]) == {3}
    assert suspects([report(1, 7), report(2, 8)]) == {1, 2}
    assert suspects([report(1, 7), report(2, 8, revision=8)]) == set()
    assert suspects([report(1, 7), report(2, 7)]) == set()
    assert suspects([]) == set()
