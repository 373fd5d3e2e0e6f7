"""Expire events after an hour, or earlier if there are too many, because the API server keeps them in memory.

Events written within the same half minute share an etcd lease. Revoking a lease deletes its events.
"""

import asyncio
from collections import deque
from dataclasses import dataclass

from knarr.control.apiserver.store.storage import Storage

TTL_S = 3600
REUSE_S = 30.0
EVENTS_MAX = 10_000
"""The number of events above which the oldest are deleted early. This many events take about 10 MiB.

An API server deletes only events that it has written since it started.
"""
WRITES_PER_LEASE = 250


@dataclass
class _Lease:
    id: int
    granted_at: float
    writes: int = 0


class EventLeases:
    """Manages the etcd leases that make stored events expire."""

    def __init__(self, storage: Storage, ttl_s: int = TTL_S, reuse_s: float = REUSE_S) -> None:
        self._storage = storage
        self._ttl_s = ttl_s
        self._reuse_s = reuse_s
        self._leases: deque[_Lease] = deque()
        self._rotating = asyncio.Lock()

    async def lease(self, stored: int = 0) -> int:
        """Return the ID of the lease to attach to an event. ``stored`` is the current number of events."""
        async with self._rotating:
            now = asyncio.get_running_loop().time()
            newest = self._leases[-1] if self._leases else None
            if newest is None or now - newest.granted_at > self._reuse_s or newest.writes >= WRITES_PER_LEASE:
                await self._trim(now, stored)
                newest = _Lease(await self._storage.grant_lease(self._ttl_s + int(self._reuse_s)), now)
                self._leases.append(newest)
            newest.writes += 1
            return newest.id

    async def _trim(self, now: float, stored: int) -> None:
        """Forget expired leases, and revoke the oldest ones while there are too many events."""
        while self._leases and now - self._leases[0].granted_at > self._ttl_s + self._reuse_s:
            self._leases.popleft()
        excess = min(stored, sum(lease.writes for lease in self._leases)) - EVENTS_MAX
        while excess > 0:
            await self._storage.revoke_lease(self._leases[0].id)
            excess -= self._leases.popleft().writes
