"""Find members whose data differs. Pure; the caller collects the hashes and raises the alarms."""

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
    """Members whose hash differs from that of the majority of members with the same revision range.

    If hashes differ and none has a majority, all members of the group are suspects. Members with different ranges (one
    is behind, or has compacted later) cannot be compared; the next round may cover them.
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
