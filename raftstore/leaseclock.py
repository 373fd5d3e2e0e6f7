"""Expires leases. Only the leader does this, by proposing a revocation through the Raft log."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from knarr.concurrency.tasks import TaskGroup
from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore import limits
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import EtcdError, LeaseNotFound, NotLeader
from knarr.raftstore.lease import Deadlines, Lessor, due_checkpoints

log = logging.getLogger(__name__)


class LeaseClock:
    """Tracks lease expiry times and revokes expired leases while this member is the leader."""

    def __init__(self, lessor: Lessor, propose_locally: Callable[[Kind, Any], Awaitable[Any]]) -> None:
        """Create a stopped clock.

        ``propose_locally`` must propose a command without forwarding it to another leader.
        """
        self._lessor = lessor
        self._propose_locally = propose_locally
        self._deadlines = Deadlines()
        self._checkpointed: set[int] = set()
        """Leases with a proposed checkpoint that may not have been applied yet."""
        self._changed = asyncio.Event()
        self.runs = False

    def start(self, grace_s: float) -> None:
        """Start the lease timers after this member has become the leader.

        Each lease gets its last checkpointed TTL, or else its full TTL, plus ``grace_s``.
        """
        now = _now()
        for lease in self._lessor.leases.values():
            self._deadlines.renew(lease.id, (lease.remaining_s or lease.ttl_s) + grace_s, now)
        self.runs = True
        self._changed.set()

    def stop(self) -> None:
        """Stop the lease timers after this member has lost leadership."""
        self.runs = False
        self._deadlines.clear()
        self._checkpointed.clear()

    def note(self, kind: Kind, outcome: Any, request: Any) -> None:
        """Start or remove a lease's timer if the applied command granted or revoked the lease."""
        if kind is Kind.LEASE_GRANT and self.runs:
            self._deadlines.renew(outcome.ID, outcome.TTL, _now())
            self._changed.set()
        elif kind is Kind.LEASE_REVOKE:
            self._deadlines.forget(request.ID)

    # -- for clients ---------------------------------------------------------------------------------------------

    def renew(self, id: int) -> int:
        """Renew a lease for its full TTL, and return that TTL in seconds.

        Raises NotLeader, or LeaseNotFound if the lease has expired.
        """
        lease = self._lessor.get(id)
        self.remaining_s(id)
        self._deadlines.renew(id, lease.ttl_s, _now())
        return lease.ttl_s

    def remaining_s(self, id: int) -> float:
        """Return the seconds until a lease expires.

        Raises NotLeader on a follower, and LeaseNotFound if the lease is unknown or has expired.
        """
        if not self.runs:
            raise NotLeader("leases are timed by the leader")
        remaining_s = self._deadlines.remaining_s(id, _now())
        if remaining_s <= 0:
            raise LeaseNotFound(f"lease {id:x} has expired")
        return remaining_s

    def has_checkpoint(self, id: int) -> bool:
        """Return whether a shortened TTL was replicated or proposed for the lease. Raises LeaseNotFound."""
        return bool(self._lessor.get(id).remaining_s) or id in self._checkpointed

    def by_expiry(self) -> list[int]:
        """Lease ids in order of expiry."""
        return self._deadlines.by_expiry()

    # -- running -------------------------------------------------------------------------------------------------

    async def expire_repeatedly(self) -> None:
        """Propose a revocation for every expired lease, until canceled."""
        while True:
            self._changed.clear()
            try:
                async with asyncio.timeout_at(self._deadlines.next_expiry()):
                    await self._changed.wait()
            except TimeoutError:
                pass
            expired = self._deadlines.expired(_now())
            for start in range(0, len(expired), limits.LEASE_REVOCATIONS_MAX):
                async with TaskGroup() as tasks:
                    for id in expired[start : start + limits.LEASE_REVOCATIONS_MAX]:
                        tasks.create_task(self._revoke(id), name="lease-revocation")

    async def _revoke(self, id: int) -> None:
        if not self._is_expired(id):
            return  # leadership changed while earlier leases were being revoked
        try:
            # Never forwarded: a new leader may have renewed the lease.
            await self._propose_locally(Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=id))
            log.info("revoked an expired lease", extra={"lease": f"{id:x}"})
        except LeaseNotFound:
            pass  # its owner has revoked it
        except EtcdError as err:
            log.warning("cannot revoke an expired lease", extra={"lease": f"{id:x}", "cause": str(err)})
            if self._is_expired(id):
                self._deadlines.postpone(id, 1.0, _now())

    def _is_expired(self, id: int) -> bool:
        try:
            return self._deadlines.remaining_s(id, _now()) <= 0
        except LeaseNotFound:
            return False

    async def checkpoint_repeatedly(self) -> None:
        """Checkpoint the leases at regular intervals, until canceled."""
        while True:
            await asyncio.sleep(limits.LEASE_CHECKPOINT_INTERVAL_S)
            await self.checkpoint()

    async def checkpoint(self) -> None:
        """Replicate the remaining TTL of long leases, so that a new leader does not restart their full TTL."""
        leases = list(self._lessor.leases.values())
        for start in range(0, len(leases), limits.LEASE_CHECKPOINTS_MAX):
            batch = leases[start : start + limits.LEASE_CHECKPOINTS_MAX]
            due = due_checkpoints(batch, self._deadlines, _now())  # computed now: leases may have been renewed
            if due:
                await self._propose_checkpoints(due)

    async def _propose_checkpoints(self, due: list[pb.LeaseCheckpoint]) -> None:
        ids = {checkpoint.ID for checkpoint in due}
        self._checkpointed |= ids
        try:
            await self._propose_locally(Kind.LEASE_CHECKPOINT, pb.LeaseCheckpointRequest(checkpoints=due))
            self._checkpointed -= ids
        except EtcdError as err:
            log.info("cannot checkpoint leases", extra={"cause": str(err)})


def _now() -> float:
    return asyncio.get_running_loop().time()
