"""Decide what depends on other objects: free addresses and ports, names, the room in a quota.

Each decision comes with its :class:`Basis`. Within one apiserver a lock keeps the others waiting until the object is
stored; between apiservers the transaction fails, and the registry decides again.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from control.api.kind import Kind, load
from control.api.quotas import MEASURED
from control.apiserver.admission import admission, policies
from control.apiserver.admission.webhooks import MUTATING, VALIDATING
from control.apiserver.auth.authorization import authorize_again
from control.apiserver.objects.reading import FRESH_S
from control.apiserver.store.basis import NOTHING, Basis, Outdated
from control.apiserver.store.feed import Feed
from control.apiserver.store.storage import Storage, Stored

JUDGES = (MUTATING, VALIDATING, *policies.MUTATING, *policies.VALIDATING)
"""Kinds whose objects name the requests that they judge."""
RULES = frozenset({*JUDGES, *admission.DECIDING} - {admission.NAMESPACES})
"""Kinds whose objects decide on writes of others. A write is decided again if one has changed at another server."""
RULES_TABLE = "rules"


class Decisions:
    """The decisions of one apiserver. ``server`` is what the settlements of kinds get as their first argument."""

    def __init__(self, server: Any, storage: Storage, feed: Feed) -> None:
        self._server, self._storage, self._feed = server, storage, feed
        self._settling = defaultdict[Kind, asyncio.Lock](asyncio.Lock)
        self._quotas = asyncio.Lock()

    def admitted(self, kind: Kind, subresource: str = "") -> Basis:
        """The basis of authorization and admission: the rules, which a write of ``kind`` may change."""
        if kind not in RULES or subresource == "status":
            return Basis({RULES_TABLE: self._feed.revision})
        return Basis(written=(RULES_TABLE,))

    def placed(self, kind: Kind, namespace: str) -> Basis:
        """The further basis of a new object: its namespace, which must not have ended."""
        key = admission.NAMESPACES.registry_prefix + namespace
        known = self._feed.cache(admission.NAMESPACES).get(key) if kind.namespaced else None
        return NOTHING if known is None else Basis(unchanged={key: int(known.metadata.resourceVersion)})

    async def again(self, err: Outdated) -> None:
        """Prepare to decide a write again. Raises Forbidden if its user has lost the right to it meanwhile."""
        await self._feed.reach(err.revision, FRESH_S)
        authorize_again(self._feed)

    @asynccontextmanager
    async def settled(self, kind: Kind, new: Any, old: Any | None) -> AsyncIterator[Basis]:
        """Set what depends on other objects of the kind, which do not change until the caller has stored ``new``."""
        if not kind.settlement or not _is_contested(kind, new, old):
            yield NOTHING
            return
        async with self._settling[kind]:
            seen = await self._caught_up()
            companions = await load(kind.settlement)(self._server, new, old)
            yield Basis({kind.plural: seen}, (kind.plural,), companions=companions)

    @asynccontextmanager
    async def within_quotas(self, kind: Kind, new: Any, old: Any | None) -> AsyncIterator[Basis]:
        """Check the quotas of the namespace. No other object grows until the caller has stored ``new``."""
        is_as_big = old is not None and (kind.native not in MEASURED or new.spec == old.spec)
        namespace = new.metadata.namespace
        if is_as_big or not admission.quotas_for(kind, namespace, self._feed):
            yield NOTHING
            return
        async with self._quotas:
            seen = await self._caught_up()
            admission.check_quotas(kind, new, old, self._feed)
            table = f"{admission.QUOTAS.plural}/{namespace}"
            yield Basis({table: seen}, (table,))

    async def leaving(self, kind: Kind, old: Stored) -> Basis:
        """The operations that accompany the deletion of an object."""
        if kind is admission.NAMESPACES:
            return Basis(ended=(f"{admission.QUOTAS.plural}/{old.obj.metadata.name}",))
        if not kind.settlement:
            return NOTHING
        await self._feed.reach(old.revision, FRESH_S)
        return Basis(companions=await load(kind.settlement)(self._server, None, old.obj))

    async def _caught_up(self) -> int:
        """Wait until the caches show every write that was answered. Returns the revision that they show."""
        await self._feed.reach(await self._storage.revision(), FRESH_S)
        return self._feed.revision


def is_judged(kind: Kind, namespace: str, feed: Feed) -> bool:
    """Whether a webhook, a policy or a quota may have a say in new objects of a kind."""
    return any(len(feed.cache(each)) for each in JUDGES) or bool(admission.quotas_for(kind, namespace, feed))


def _is_contested(kind: Kind, new: Any, old: Any | None) -> bool:
    """Whether a write asks for something that others may want."""
    if not kind.contested:
        return True
    part = load(kind.contested)
    return bool(part(new) != (part(old) if old is not None else ""))
