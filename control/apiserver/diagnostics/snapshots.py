"""Snapshots of the objects that a user may read: the current state from the caches, or a past one from the store."""

import time
from collections.abc import Sequence
from typing import Any

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api import errors
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.auth.authorization import is_allowed
from knarr.control.apiserver.identity import AUTHENTICATED, User
from knarr.control.apiserver.objects.reader import select
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.requests.request import Attributes
from knarr.control.apiserver.store.storage import prefix_of
from knarr.control.insight.cluster_view import ClusterView

SCHEDULING_KINDS = ("nodes", "pods", "namespaces", "persistentvolumeclaims", "persistentvolumes", "storageclasses")
"""The kinds whose objects affect where a pod is scheduled."""
SPREAD_KINDS = ("services", "replicationcontrollers", "replicasets", "statefulsets")
"""The kinds that define a pod's default spread constraints. Only objects in the pod's namespace matter."""


def _can_list(registry: Registry, user: User, kind: Kind, namespace: str) -> bool:
    """Return whether a snapshot for ``user`` may include the kind's objects. This is always false for nodes."""
    # Explanations may run in a thread, but the node authorizer's graph may only be used in the event loop.
    return not user.node and is_allowed(user, Attributes.of("list", kind, namespace), registry.feed)


def current_snapshot(registry: Registry, user: User | None) -> ClusterView:
    """Return the current cluster state as visible to ``user``.

    If ``user`` is None, the snapshot is unfiltered and must not be exposed to a client.
    """

    def read(kind: Kind, namespace: str) -> Sequence[Any] | None:
        if user is not None and not _can_list(registry, user, kind, namespace):
            return None
        try:
            cache = registry.feed.cache(kind)
        except errors.NotFound:  # its CRD has just been deleted
            return ()
        objects = [entry.obj for entry in cache.items(prefix_of(kind, namespace))]
        check_budget(len(objects))
        return objects

    def allows(account: str, verb: str, group: str, resource: str, namespace: str) -> bool:
        """Reveal a service account's permissions only to users who may create SubjectAccessReviews."""
        review = Attributes("create", "subjectaccessreviews", "authorization.k8s.io", "")
        groups = (AUTHENTICATED, "system:serviceaccounts", f"system:serviceaccounts:{account.split(':')[2]}")
        if user is not None and not is_allowed(user, review, registry.feed):
            return False
        return is_allowed(User(account, groups), Attributes(verb, resource, group, namespace), registry.feed)

    return ClusterView(read, time.time(), registry.feed.kinds, allows)


async def past_snapshot(
    registry: Registry, user: User, revision: int, then: float, pod_namespace: str
) -> ClusterView | None:
    """Return the scheduling-related objects at a past revision, or None if the revision has been compacted."""
    by_kind: dict[Kind, Sequence[Any] | None] = {}
    try:
        for plural in (*SCHEDULING_KINDS, *SPREAD_KINDS):
            kind = by_name(plural)
            scope = pod_namespace if plural in SPREAD_KINDS else ""
            can_list = _can_list(registry, user, kind, scope)
            by_kind[kind] = (
                (await registry.list(select(kind, scope, "", ""), 0, "", str(revision), "Exact")).items
                if can_list
                else None
            )
    except errors.Expired:
        return None

    def read(kind: Kind, namespace: str) -> Sequence[Any] | None:
        objects = by_kind.get(kind)
        return (
            objects if objects is None or not namespace else [o for o in objects if o.metadata.namespace == namespace]
        )

    return ClusterView(read, then)
