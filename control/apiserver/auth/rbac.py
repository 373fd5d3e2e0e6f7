"""The rules that RBAC roles grant to a user, read from the watch caches.

Source: Kubernetes' reference "Using RBAC Authorization".
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from knarr.control.api.formats.selectors import from_message
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.store.cache import Cache
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import key_of, prefix_of
from knarr.protos.k8s import rbac_v1_pb2 as rbac

ROLES = by_name("roles")
CLUSTER_ROLES = by_name("clusterroles")
BINDINGS = by_name("rolebindings")
CLUSTER_BINDINGS = by_name("clusterrolebindings")
KINDS = (ROLES, CLUSTER_ROLES, BINDINGS, CLUSTER_BINDINGS)
Binding = rbac.RoleBinding | rbac.ClusterRoleBinding
ACCOUNT = "system:serviceaccount:{0.namespace}:{0.name}"
COMPARISON_IN_LOOP = 20_000
"""The ``comparison_cost`` above which RBAC rules are compared in a thread, to avoid blocking the event loop."""


def rules_for(user: User, namespace: str, feed: Feed) -> Iterator[rbac.PolicyRule]:
    """Yield the rules that apply to ``user`` in a namespace.

    If ``namespace`` is empty, yield only cluster-wide rules.
    """
    for binding, scope in bindings_of(user, namespace, feed):
        yield from rules_of(binding.roleRef, scope, feed)


def bindings_of(user: User, namespace: str, feed: Feed) -> Iterator[tuple[Binding, str]]:
    """Yield (binding, namespace) for each binding that applies to ``user``.

    The namespace is empty for a ClusterRoleBinding.
    """
    subjects = [("User", user.name), *(("Group", group) for group in user.groups)]
    for kind, scope in ((CLUSTER_BINDINGS, ""), (BINDINGS, namespace))[: 2 if namespace else 1]:
        cache = feed.cache(kind)
        index = _by_subject(cache, prefix_of(kind, scope), cache.changes)
        bindings = {binding.metadata.name: binding for subject in subjects for binding in index.get(subject, ())}
        yield from ((binding, scope) for binding in bindings.values())


@lru_cache(maxsize=128)
def _by_subject(cache: Cache, prefix: str, changes: int) -> dict[tuple[str, str], list[Binding]]:
    """Index bindings by user and group. The ``changes`` argument only serves to invalidate the memoized result.

    The index saves 1 ms per request with 1,000 bindings.
    """
    index: dict[tuple[str, str], list[Binding]] = {}
    for binding in (entry.obj for entry in cache.items(prefix)):
        for subject in binding.subjects:
            key = (subject.kind, subject.name)
            if subject.kind == "ServiceAccount":
                account = rbac.Subject(namespace=subject.namespace or binding.metadata.namespace, name=subject.name)
                key = ("User", ACCOUNT.format(account))
            index.setdefault(key, []).append(binding)
    return index


def role_of(reference: rbac.RoleRef, namespace: str, feed: Feed) -> tuple[Kind, Any | None]:
    """Return the kind of the referenced role and the role itself, which is None if it does not exist."""
    kind = ROLES if reference.kind == "Role" else CLUSTER_ROLES
    return kind, feed.cache(kind).get(key_of(kind, namespace, reference.name))


def rules_of(reference: rbac.RoleRef, namespace: str, feed: Feed) -> Iterator[rbac.PolicyRule]:
    """Yield the rules of the referenced role, including aggregated rules. A missing role has no rules."""
    kind, role = role_of(reference, namespace, feed)
    if role is None:
        return
    yield from role.rules
    if kind is CLUSTER_ROLES and role.HasField("aggregationRule"):
        yield from _aggregated_rules(role, feed)


def _aggregated_rules(role: rbac.ClusterRole, feed: Feed) -> Iterator[rbac.PolicyRule]:
    """The rules of the roles whose labels ``role`` selects."""
    selectors = [from_message(selector) for selector in role.aggregationRule.clusterRoleSelectors]
    for entry in feed.cache(CLUSTER_ROLES).items(CLUSTER_ROLES.registry_prefix):
        if entry.obj.metadata.name != role.metadata.name and any(
            s.matches(entry.obj.metadata.labels) for s in selectors
        ):
            yield from entry.obj.rules


def account_of(user: str) -> tuple[str, str]:
    """Split a service account's user name into (namespace, name). Return empty strings for other users."""
    match user.split(":"):
        case ["system", "serviceaccount", namespace, name] if namespace and name:
            return namespace, name
    return "", ""
