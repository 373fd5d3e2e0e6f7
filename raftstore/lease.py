"""The replicated state of leases, and the expiry times that the leader tracks for them.

``Lessor`` is the same on every member, because only applied log entries change it. ``Deadlines`` is local to the
leader, and its callers pass in the time. A lease never expires early, because a new leader restarts it with its full
TTL, or with the remaining TTL from its last checkpoint.
"""

import heapq
from collections.abc import Iterable
from dataclasses import dataclass, field

from knarr.protos.etcd.rpc_pb2 import LeaseCheckpoint
from knarr.raftstore.errors import LeaseExists, LeaseNotFound
from knarr.raftstore.limits import LEASE_CHECKPOINT_INTERVAL_S
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.mvcc.store import Store, Write

_FACT = b"lease/"


@dataclass
class Lease:
    """A granted lease."""

    id: int
    ttl_s: int
    remaining_s: int = 0
    """The remaining TTL that was last replicated, from which a new leader resumes. Zero means the full TTL."""
    keys: set[bytes] = field(default_factory=set)


class Lessor:
    """All leases and the keys attached to them."""

    def __init__(self, backend: Backend, store: Store) -> None:
        """Load the leases from ``backend``, and the keys attached to them from ``store``."""
        self._backend = backend
        self._store = store
        self.reload()

    def reload(self) -> None:
        """Load the leases again after the database has been replaced. Reload the store first."""
        self.leases: dict[int, Lease] = {}
        self._lease_of: dict[bytes, int] = {}
        for name, value in self._backend.stored_facts(_FACT).items():
            id = int(name.removeprefix(_FACT), 16)
            ttl_s, *remaining_s = map(int, value.split())
            self.leases[id] = Lease(id, ttl_s, remaining_s[0] if remaining_s else 0)
        if self.leases:
            for kv in self._store.live():
                self.attach(kv.key, kv.lease)

    def exists(self, lease: int) -> bool:
        """Whether the lease is granted."""
        return lease in self.leases

    def get(self, id: int) -> Lease:
        """Return the lease. Raises LeaseNotFound."""
        lease = self.leases.get(id)
        if lease is None:
            raise LeaseNotFound(f"lease {id:x} does not exist")
        return lease

    def grant(self, id: int, ttl_s: int) -> Lease:
        """Add a lease. Raises LeaseExists."""
        if id in self.leases:
            raise LeaseExists(f"lease {id:x} exists")
        lease = self.leases[id] = Lease(id, ttl_s)
        self._backend.set_fact(_fact(id), b"%d" % ttl_s)
        return lease

    def note_remaining(self, id: int, remaining_s: int) -> None:
        """Record a lease's remaining TTL, where 0 means the full TTL. Do nothing if the lease no longer exists."""
        lease = self.leases.get(id)
        if lease is not None:
            lease.remaining_s = remaining_s
            self._backend.set_fact(_fact(id), b"%d %d" % (lease.ttl_s, remaining_s))

    def revoke(self, id: int, write: Write) -> None:
        """Remove a lease and delete its keys in key order. Raises LeaseNotFound."""
        lease = self.get(id)
        for key in sorted(lease.keys):
            write.delete_range(key, b"")
            del self._lease_of[key]
        del self.leases[id]
        self._backend.set_fact(_fact(id), b"")

    def attach(self, key: bytes, lease: int) -> None:
        """Move ``key`` from its previous lease to ``lease``. If ``lease`` is 0, only detach the key."""
        former = self._lease_of.pop(key, 0)
        if former:
            self.leases[former].keys.discard(key)
        if lease and lease in self.leases:
            self.leases[lease].keys.add(key)
            self._lease_of[key] = lease


def _fact(id: int) -> bytes:
    return _FACT + b"%016x" % id


class Deadlines:
    """The expiry times of leases. The caller reads the clock and passes the time in seconds."""

    def __init__(self) -> None:
        self._expiries: dict[int, float] = {}
        self._pending_revocation: set[int] = set()
        """Expired leases whose revocation must be tried again."""
        # Entries that differ from _expiries are stale and skipped.
        self._heap: list[tuple[float, int]] = []

    def renew(self, id: int, ttl_s: float, now: float) -> None:
        """Set the lease to expire ``ttl_s`` after ``now``."""
        self._pending_revocation.discard(id)
        self._set_expiry(id, now + ttl_s)

    def postpone(self, id: int, delay_s: float, now: float) -> None:
        """Schedule an expired lease to be reported again after ``delay_s``, so that its revocation is retried.

        The lease still counts as expired in the meantime, because the earlier revocation may yet be applied.
        """
        self._pending_revocation.add(id)
        self._set_expiry(id, now + delay_s)

    def _set_expiry(self, id: int, end: float) -> None:
        self._expiries[id] = end
        heapq.heappush(self._heap, (end, id))
        if len(self._heap) > 2 * len(self._expiries) + 64:
            self._heap = [(end, lease) for lease, end in self._expiries.items()]
            heapq.heapify(self._heap)

    def forget(self, id: int) -> None:
        """Remove a revoked lease."""
        self._expiries.pop(id, None)
        self._pending_revocation.discard(id)

    def clear(self) -> None:
        """Forget all expiry times. This is called when the member loses leadership."""
        self._expiries.clear()
        self._pending_revocation.clear()
        self._heap.clear()

    def remaining_s(self, id: int, now: float) -> float:
        """Return the seconds until a lease expires, which is at most 0 if it has expired. Raises LeaseNotFound."""
        if id not in self._expiries:
            raise LeaseNotFound(f"lease {id:x} does not exist")
        return self._expiries[id] - now if id not in self._pending_revocation else 0.0

    def expired(self, now: float) -> list[int]:
        """Return the IDs of the leases that have expired by ``now``, and that no earlier call has returned."""
        expired_ids = []
        while self._heap and self._heap[0][0] <= now:
            end, id = heapq.heappop(self._heap)
            if self._expiries.get(id) == end:
                expired_ids.append(id)
        return expired_ids

    def next_expiry(self) -> float | None:
        """Return the time at which the next lease expires, or None if no expiry is scheduled."""
        while self._heap and self._expiries.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def by_expiry(self) -> list[int]:
        """Lease ids in order of expiry."""
        return sorted(self._expiries, key=lambda id: (self._expiries[id], id))


def due_checkpoints(leases: Iterable[Lease], deadlines: Deadlines, now: float) -> list[LeaseCheckpoint]:
    """Return a checkpoint of the remaining TTL for each live lease whose TTL exceeds the checkpoint interval."""
    due = []
    for lease in leases:
        if lease.ttl_s > LEASE_CHECKPOINT_INTERVAL_S:
            try:
                remaining_s = int(deadlines.remaining_s(lease.id, now))
            except LeaseNotFound:
                continue  # this member is not the leader
            if remaining_s > 0:
                due.append(LeaseCheckpoint(ID=lease.id, remaining_TTL=remaining_s))
    return due
