"""Leader election with a coordination Lease.

Candidates do not compare timestamps across hosts. A candidate takes over a lease that has been unchanged for the lease
duration, as measured by its own monotonic clock. A leader that cannot renew within ``renew_deadline_s`` stops before
the lease expires. The leader's client also calls :meth:`LeaderElector.check` before each request, so a former leader
cannot write after its process or host wakes from suspension.

Source: client-go tools/leaderelection.
"""

import asyncio
import contextlib
import hashlib
import logging
import random
import socket
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Any

from knarr.concurrency import progress
from knarr.concurrency.cancellation import keep_cancellation
from knarr.concurrency.clock import until_tick
from knarr.concurrency.tasks import TaskSet, background
from knarr.control.api import errors, meta
from knarr.control.api.formats import times
from knarr.control.client.client import Client
from knarr.installation import portable
from knarr.protos.k8s.coordination_v1_pb2 import Lease

log = logging.getLogger(__name__)

LEASE_S = 15
RENEW_DEADLINE_S = 10.0
RETRY_S = 2.0
RENEW_AT = 0.5
"""The lease renewal interval as a fraction of ``renew_deadline_s``. Renewals dominate the load of an idle cluster."""
QUICK = 0.05
"""The fraction of the renewal period below which a lease renewal counts as fast.

After a slow renewal, the next renewal starts earlier.
"""


def identity_of(listen: str) -> str:
    """The identity of the process that serves on ``listen``: hostname, address, and a fingerprint of the host.

    The identity survives a restart, so a killed process reacquires its own lease immediately. Hosts often share a
    hostname and always share the loopback address, so the fingerprint covers the boot ID and the network namespace.
    """
    fingerprint = hashlib.sha256(portable.network_id().encode()).hexdigest()[:8]
    return f"{socket.gethostname()}_{listen}_{fingerprint}"


def _now() -> float:
    """Seconds since boot, including the time during which the host was suspended."""
    return portable.uptime_s()


class LeaderElector:
    """Runs one coroutine while ``identity`` holds the Lease ``namespace/name``.

    Invariant: retry_s < renew_deadline_s < lease_s.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        identity: str,
        namespace: str = "kube-system",
        lease_s: int = LEASE_S,
        renew_deadline_s: float = RENEW_DEADLINE_S,
        retry_s: float = RETRY_S,
    ) -> None:
        if not retry_s < renew_deadline_s < lease_s:
            raise ValueError("leader election needs retry_s < renew_deadline_s < lease_s")
        self._client = client
        self._name = name
        self.identity = identity
        self._namespace = namespace
        self._lease_s = lease_s
        self._renew_deadline_s = renew_deadline_s
        self._retry_s = retry_s
        self._observed: tuple[str, str] | None = None
        self._observed_at = 0.0
        self._renewed_at = float("-inf")
        self._freed = asyncio.Event()
        self._held: Lease | None = None
        """The lease as this candidate last wrote it, or None if it must be read from the server first."""
        self.is_leader = False
        self._step = progress.Step("leader election", follows_calls=False)
        """A progress marker that advances whenever a lease update is tried, even if the server does not respond."""

    def check(self) -> None:
        """Raise Unavailable unless the lease was renewed recently. The leader's client calls it before each request."""
        if _now() - self._renewed_at > self._renew_deadline_s:
            raise errors.Unavailable(f"{self.identity} no longer holds the lease {self._name}: it must not act")

    async def run(self, lead: Callable[[], Awaitable[Any]]) -> None:
        """Wait for the lease, and run ``lead()`` while holding it. Start over after losing it, until canceled.

        ``lead`` is canceled when the lease is lost. When ``lead`` returns, the lease is released and this method
        returns; exceptions of ``lead`` are raised here. Cancellation releases the lease, so that a successor need not
        wait.
        """
        with self._step:
            await self._campaign(lead)

    async def _campaign(self, lead: Callable[[], Awaitable[Any]]) -> None:
        while True:
            await self._acquire()
            log.info("became leader", extra={"lease": self._name, "identity": self.identity})
            try:
                self.is_leader = True
                if await self._lead(lead):
                    return
            finally:
                self.is_leader = False
                await self._release()
            log.warning("lost leadership", extra={"lease": self._name, "identity": self.identity})

    async def _lead(self, lead: Callable[[], Awaitable[Any]]) -> bool:
        """Run ``lead()`` while renewing the lease. Return True if it finished, or False if the lease was lost first."""

        async def work() -> None:
            await lead()

        async with TaskSet() as tasks:
            working = tasks.submit(work(), name=f"lead-{self._name}")
            renewing = tasks.submit(self._renew_until_lost(), name=f"renew-{self._name}")
            try:
                await asyncio.wait([working, renewing], return_when=asyncio.FIRST_COMPLETED)
                await (working if working.done() else renewing)
                return working.done()
            finally:
                self._renewed_at = float("-inf")  # before the work is canceled

    async def _acquire(self) -> None:
        """Try to acquire the lease periodically, and immediately when the leader releases it."""
        async with background(self._watch()):
            while not await self._attempt():
                self._freed.clear()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._retry_s * random.uniform(1.0, 1.2)):
                        await self._freed.wait()

    async def _watch(self) -> None:
        """Set ``_freed`` whenever the lease has no holder."""
        field = f"metadata.name={self._name}"
        while True:
            with contextlib.suppress(errors.ApiError), keep_cancellation():
                async with aclosing(self._client.watch(Lease, self._namespace, field_selector=field)) as events:
                    async for event in events:
                        if event.type != "BOOKMARK" and not event.object.spec.holderIdentity:
                            self._freed.set()
            await asyncio.sleep(self._retry_s)

    async def _renew_until_lost(self) -> None:
        """Renew the lease until another candidate holds it, or renewal has failed for ``renew_deadline_s``."""
        loop = asyncio.get_running_loop()
        renewed_at = loop.time()
        pause_s = self._renew_deadline_s * RENEW_AT
        with contextlib.suppress(TimeoutError):
            while True:
                async with asyncio.timeout_at(renewed_at + self._renew_deadline_s):  # a late response does not count
                    await asyncio.sleep(pause_s)
                    tried_at = loop.time()
                    renewed = await self._attempt()
                if renewed:
                    # The slower the server responds, the earlier the next renewal must start.
                    elapsed_s = loop.time() - tried_at
                    renewed_at = tried_at
                    period_s = self._renew_deadline_s * RENEW_AT
                    if elapsed_s < period_s * QUICK:  # the store can then write all leases to its disk together
                        pause_s = until_tick(period_s, tried_at) - elapsed_s
                    else:
                        pause_s = period_s - 2 * elapsed_s
                    continue
                pause_s = self._retry_s
                if self._observed is not None and self._observed[0] not in ("", self.identity):
                    return

    async def _attempt(self) -> bool:
        """Try once to acquire or renew the lease, and return whether that succeeded."""
        self._step.advance(next_in_s=self._renew_deadline_s)
        tried_at = _now()
        try:
            async with asyncio.timeout(self._renew_deadline_s / 2):
                if await self._try_acquire_or_renew():
                    self._renewed_at = tried_at
                    return True
                return False
        except (errors.ApiError, TimeoutError) as err:
            log.debug("lease attempt failed", extra={"lease": self._name, "cause": str(err)})
            return False

    async def _try_acquire_or_renew(self) -> bool:
        held, self._held = self._held, None
        if held is not None:
            with contextlib.suppress(errors.Conflict, errors.NotFound):  # another process has written it: reread it
                self._hold(await self._client.update(self._with_holder(held, taken_over=False)))
                return True
        lease = await self._read()
        if lease is None:
            self._hold(await self._client.create(self._with_holder(Lease(), taken_over=True)))
            return True
        self._observe(lease)
        is_holder = lease.spec.holderIdentity == self.identity
        if not is_holder and not self._is_expired(lease):
            return False
        self._hold(await self._client.update(self._with_holder(lease, taken_over=not is_holder)))
        return True

    def _hold(self, lease: Lease) -> None:
        self._observe(lease)
        self._held = lease

    async def _read(self) -> Lease | None:
        try:
            return await self._client.get(Lease, self._name, namespace=self._namespace)
        except errors.NotFound:
            return None

    def _observe(self, lease: Lease) -> None:
        seen = (lease.spec.holderIdentity, lease.metadata.resourceVersion)
        if seen != self._observed:
            self._observed = seen
            self._observed_at = asyncio.get_running_loop().time()

    def _is_expired(self, lease: Lease) -> bool:
        if not lease.spec.holderIdentity:
            return True
        age_s = asyncio.get_running_loop().time() - self._observed_at
        return age_s > (lease.spec.leaseDurationSeconds or self._lease_s)

    def _with_holder(self, lease: Lease, taken_over: bool) -> Lease:
        """A copy of the lease with this candidate as its holder, renewed now."""
        claimed: Lease = meta.copy_of(lease)
        claimed.metadata.name, claimed.metadata.namespace = self._name, self._namespace
        spec = claimed.spec
        now = times.now_micro()
        if taken_over:
            spec.acquireTime.CopyFrom(now)
            spec.leaseTransitions += 1 if lease.spec.holderIdentity else 0
        spec.holderIdentity = self.identity
        spec.leaseDurationSeconds = self._lease_s
        spec.renewTime.CopyFrom(now)
        return claimed

    async def _release(self) -> None:
        """Release the lease if this candidate still holds it. If the server does not respond, the lease expires."""
        self._held = None
        try:
            async with asyncio.timeout(self._retry_s):
                lease = await self._read()
                if lease is not None and lease.spec.holderIdentity == self.identity:
                    lease.spec.holderIdentity = ""
                    lease.spec.leaseDurationSeconds = 1
                    await self._client.update(lease)
        except (errors.ApiError, TimeoutError) as err:
            log.info("could not release the lease", extra={"lease": self._name, "cause": str(err)})
