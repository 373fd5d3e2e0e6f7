"""The objects that a user may read, as explanations see them: now from the caches, or at a revision from the store."""

import time
from collections.abc import Sequence
from typing import Any

from control.api import errors
from control.api.kind import Kind
from control.api.kinds import by_name
from control.apiserver.auth.authorization import Attributes, is_allowed
from control.apiserver.objects.reading import select
from control.apiserver.objects.registry import Registry
from control.apiserver.store.identity import AUTHENTICATED, User
from control.apiserver.store.storage import prefix_of
from control.insight.world import World

PLACING = ("nodes", "pods", "namespaces", "persistentvolumeclaims", "persistentvolumes", "storageclasses")
"""The kinds that decide where a pod runs."""


def _sees(registry: Registry, user: User, kind: Kind, namespace: str) -> bool:
    """Nodes see nothing. Explanations may run in a thread, and only the event loop may ask the graph of nodes."""
    return not user.node and is_allowed(user, Attributes.of("list", kind, namespace), registry.feed)


def present(registry: Registry, user: User | None) -> World:
    """The cluster as it is. Without a user it has every object, which no answer may show."""

    def read(kind: Kind, namespace: str) -> Sequence[Any] | None:
        if user is not None and not _sees(registry, user, kind, namespace):
            return None
        return [entry.obj for entry in registry.feed.cache(kind).items(prefix_of(kind, namespace))]

    def allows(account: str, verb: str, group: str, resource: str, namespace: str) -> bool:
        """Only those who may ask for the rights of others learn that a service account has one."""
        review = Attributes("create", "subjectaccessreviews", "authorization.k8s.io", "")
        groups = (AUTHENTICATED, "system:serviceaccounts", f"system:serviceaccounts:{account.split(':')[2]}")
        if user is not None and not is_allowed(user, review, registry.feed):
            return False
        return is_allowed(User(account, groups), Attributes(verb, resource, group, namespace), registry.feed)

    return World(read, time.time(), registry.feed.kinds, allows)


async def past(registry: Registry, user: User, revision: int, then: float) -> World | None:
    """The objects that decided where pods run, at a revision; None if the store no longer has it."""
    known: dict[Kind, Sequence[Any] | None] = {}
    try:
        for plural in PLACING:
            kind = by_name(plural)
            sees = _sees(registry, user, kind, "")
            known[kind] = (
                (await registry.list(select(kind, "", "", ""), 0, "", str(revision), "Exact")).items if sees else None
            )
    except errors.Expired:
        return None

    def read(kind: Kind, namespace: str) -> Sequence[Any] | None:
        objects = known.get(kind)
        return (
            objects if objects is None or not namespace else [o for o in objects if o.metadata.namespace == namespace]
        )

    return World(read, then)
