"""Controller expectations: the creations and deletions that were requested but not observed in the cache yet.

Without them, a controller that creates three pods and syncs again before the watch shows them would create three more.
Creations are counted, because a pod may be created and deleted between two syncs; deletions are tracked by uid, because
a pod is deleted only once. An expectation that is not met within ``TIMEOUT_S`` expires, so that a missed event does not
block a controller forever.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

TIMEOUT_S = 300.0


@dataclass
class _Pending:
    creations: int = 0
    deletions: set[str] = field(default_factory=set)
    since: float = 0.0


class Expectations:
    """Pending expectations, by the key of the object that owns the pods."""

    def __init__(self) -> None:
        self._pending: dict[str, _Pending] = {}

    def expect(self, key: str, creations: int, deletions: Iterable[str], now: float) -> None:
        """Record the creations and deletions that are about to be requested, replacing any earlier expectations."""
        self._pending[key] = _Pending(creations, set(deletions), now)

    def created(self, key: str, count: int = 1) -> None:
        """Record that a creation was seen, or has failed."""
        entry = self._pending.get(key)
        if entry is not None:
            entry.creations = max(0, entry.creations - count)

    def deleted(self, key: str, uid: str) -> None:
        """Record that a deletion was seen, or has failed."""
        entry = self._pending.get(key)
        if entry is not None:
            entry.deletions.discard(uid)

    def awaiting_deletion(self, uid: str) -> list[str]:
        """Return the keys of the owners that wait to see the deletion of a pod."""
        return [key for key, entry in self._pending.items() if uid in entry.deletions]

    def is_satisfied(self, key: str, now: float) -> bool:
        """Whether all expected creations and deletions were seen or have timed out, so the cache can be trusted."""
        entry = self._pending.get(key)
        return entry is None or (not entry.creations and not entry.deletions) or now - entry.since > TIMEOUT_S

    def expires_at(self, key: str) -> float:
        """Return the time after which an owner's outstanding expectations are ignored."""
        return self._pending[key].since + TIMEOUT_S

    def forget(self, key: str) -> None:
        """Drop the expectations of an owner that is gone."""
        self._pending.pop(key, None)
