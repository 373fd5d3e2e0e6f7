"""Serialize write decisions that depend on other objects, such as IP allocation and quota checks.

Within one API server, a lock blocks other writers until the object is stored. To protect against other API servers,
each decision also returns transaction preconditions (a :class:`Basis`). If a precondition fails, the write is retried.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from knarr.control.api.admission.quotas import MEASURED
from knarr.control.api.kind import Kind, load
from knarr.control.api.meta import ApiObject
from knarr.control.apiserver.admission import admission
from knarr.control.apiserver.admission.chain import DYNAMIC_ADMISSION_KINDS, has_webhooks_or_policies
from knarr.control.apiserver.admission.webhooks import MUTATING, VALIDATING
from knarr.control.apiserver.auth.authorization import reauthorize
from knarr.control.apiserver.objects.reader import FRESH_S
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.preconditions import NOTHING, Basis, Outdated
from knarr.control.apiserver.store.storage import Storage, Stored
from knarr.protos.k8s.core_v1_pb2 import ResourceQuota

if TYPE_CHECKING:
    from knarr.control.apiserver.objects.allocation import Server

RULES = frozenset({*DYNAMIC_ADMISSION_KINDS, *admission.ADMISSION_INPUTS} - {admission.NAMESPACES})
"""The kinds that configure authorization and admission. A write is retried if such an object changes concurrently."""
RULES_TABLE = "rules"


class Decisions:
    """Makes allocation and quota decisions for writes, and returns the transaction preconditions that protect them."""

    def __init__(
        self, server: Server, storage: Storage, feed: Feed, enforces_quotas: bool, counts_quotas: bool
    ) -> None:
        self._server = server
        self._storage = storage
        self._feed = feed
        self._enforces_quotas = enforces_quotas
        self._counts_quotas = counts_quotas
        self._allocation_locks = defaultdict[Kind, asyncio.Lock](asyncio.Lock)
        self._quotas = asyncio.Lock()

    def admission_basis(self, kind: Kind, subresource: str = "") -> Basis:
        """Return the precondition that the authorization and admission configuration is unchanged.

        For a write to that configuration itself, return an operation that marks the configuration as changed. A
        write to a ServiceCIDR or an IPAddress also makes any Service that is being allocated an address start again.
        """
        if kind.native in ("ServiceCIDR", "IPAddress") and not subresource:
            return Basis({RULES_TABLE: self._feed.revision}, written=("services",))
        if kind not in RULES or subresource == "status":
            return Basis({RULES_TABLE: self._feed.revision})
        return Basis(written=(RULES_TABLE,))

    def namespace_basis(self, kind: Kind, namespace: str) -> Basis:
        """Return the precondition that a new object's namespace has not been changed or deleted."""
        key = admission.NAMESPACES.registry_prefix + namespace
        cached = self._feed.cache(admission.NAMESPACES).get(key) if kind.namespaced else None
        return NOTHING if cached is None else Basis(unchanged={key: int(cached.metadata.resourceVersion)})

    async def prepare_retry(self, err: Outdated) -> None:
        """Prepare to retry a write. Raises Forbidden if its user has lost the permission in the meantime."""
        await self._feed.reach(err.revision, FRESH_S)
        reauthorize(self._feed)

    @asynccontextmanager
    async def allocate_shared(self, kind: Kind, new: ApiObject, old: ApiObject | None) -> AsyncIterator[Basis]:
        """Allocate shared values, such as cluster IPs, for ``new``.

        Hold the allocation lock while the caller stores the object.
        """
        if not kind.settlement or not _is_contested(kind, new, old):
            yield NOTHING
            return
        async with self._allocation_locks[kind]:
            seen = await self._wait_for_caches()
            companions = await load(kind.settlement)(self._server, new, old)
            yield Basis({kind.plural: seen}, (kind.plural,), companions=companions)

    @asynccontextmanager
    async def within_quotas(self, kind: Kind, new: Any, old: Any | None) -> AsyncIterator[Basis]:
        """Check ``new`` against the namespace's quotas. Hold the quota lock while the caller stores the object."""
        has_same_usage = old is not None and (kind.native not in MEASURED or new.spec == old.spec)
        namespace = new.metadata.namespace
        if has_same_usage or not self._quotas_in_force(kind, namespace):
            yield NOTHING
            return
        async with self._quotas:
            seen = await self._wait_for_caches()
            admission.check_quotas(kind, new, old, self._quotas_in_force(kind, namespace), self._feed)
            table = f"{admission.QUOTAS.plural}/{namespace}"
            yield Basis({table: seen}, (table,))

    def _quotas_in_force(self, kind: Kind, namespace: str) -> list[ResourceQuota]:
        """Return the quotas to enforce.

        If the quota controller is disabled, quotas without a status are ignored, as in Kubernetes.
        """
        quotas = admission.quotas_for(kind, namespace, self._feed) if self._enforces_quotas else []
        return [quota for quota in quotas if self._counts_quotas or quota.status.hard]

    async def deletion_basis(self, kind: Kind, old: Stored) -> Basis:
        """Return the additional store operations for the transaction that deletes an object."""
        if kind is admission.NAMESPACES:
            return Basis(ended=(f"{admission.QUOTAS.plural}/{old.obj.metadata.name}",))
        if not kind.settlement:
            return NOTHING
        await self._feed.reach(old.revision, FRESH_S)
        return Basis(companions=await load(kind.settlement)(self._server, None, old.obj))

    async def _wait_for_caches(self) -> int:
        """Wait until the caches show every acknowledged write. Returns their revision."""
        await self._feed.reach(await self._storage.revision(), FRESH_S)
        return self._feed.revision


def has_dynamic_admission(kind: Kind, namespace: str, feed: Feed) -> bool:
    """Whether a webhook, a policy or a quota may apply to new objects of a kind."""
    return has_webhooks_or_policies(feed) or bool(admission.quotas_for(kind, namespace, feed))


def has_webhooks(feed: Feed) -> bool:
    """Whether any admission webhook is configured."""
    return bool(len(feed.cache(MUTATING)) or len(feed.cache(VALIDATING)))


def _is_contested(kind: Kind, new: ApiObject, old: ApiObject | None) -> bool:
    """Return whether a write needs a shared value, such as a cluster IP, that other objects may compete for."""
    if not kind.contested:
        return True
    part = load(kind.contested)
    return bool(part(new) != (part(old) if old is not None else ""))
