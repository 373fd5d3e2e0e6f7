"""Compares the data hashes of store members to detect corruption. This module is pure (it does no I/O)."""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple


class Report(NamedTuple):
    """One member's response to HashKV."""

    member_id: int
    revision: int
    compact_revision: int
    hash: int


def suspects(reports: Iterable[Report]) -> set[int]:
    """Return the IDs of the members whose hash differs from the majority's.

    Only members with the same revision and compaction revision are compared. If their hashes differ and no hash has a
    majority, all of them are returned.
    """
    by_range: dict[tuple[int, int], list[Report]] = {}
    for report in reports:
        by_range.setdefault((report.revision, report.compact_revision), []).append(report)
    suspects: set[int] = set()
    for group in by_range.values():
        votes = Counter(report.hash for report in group)
        if len(votes) > 1:
            winner, count = votes.most_common(1)[0]
            majority_hash = winner if 2 * count > len(group) else None
            suspects |= {report.member_id for report in group if report.hash != majority_hash}
    return suspects
