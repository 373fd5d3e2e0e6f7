"""The rules that RBAC roles grant to a user, read from the watch caches.

Source: Kubernetes' reference "Using RBAC Authorization".
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache, reduce
from math import prod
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


def allows(rule: rbac.PolicyRule, verb: str, group: str, resource: str, name: str = "") -> bool:
    """Return whether a rule allows a request. ``resource`` has the form ``pods`` or ``pods/log``."""
    return (
        _has(rule.verbs, verb)
        and _has(rule.apiGroups, group)
        and _has_resource(rule, resource)
        and _has_name(rule, name)
    )


def allows_path(rule: rbac.PolicyRule, verb: str, path: str) -> bool:
    """Return whether a rule allows a non-resource URL. The URLs in the rule may end in ``*``."""
    return _has(rule.verbs, verb) and _has_path(rule, path)


def _has(words: Sequence[str], word: str) -> bool:
    return word in words or "*" in words


def _has_resource(rule: rbac.PolicyRule, resource: str) -> bool:
    _, slash, subresource = resource.partition("/")
    return _has(rule.resources, resource) or (bool(slash) and f"*/{subresource}" in rule.resources)


def _has_name(rule: rbac.PolicyRule, name: str) -> bool:
    return not rule.resourceNames or name in rule.resourceNames


def _has_path(rule: rbac.PolicyRule, path: str) -> bool:
    return any(path.startswith(url[:-1]) if url.endswith("*") else url == path for url in rule.nonResourceURLs)


def comparison_cost(held: Sequence[rbac.PolicyRule], requested: rbac.PolicyRule) -> int:
    """Estimate the work of ``covers`` in the worst case, in which it tries every combination of the listed values."""
    lists = requested.verbs, requested.apiGroups, requested.resources, requested.resourceNames
    combinations = prod(len(values) or 1 for values in (*lists, requested.nonResourceURLs))
    return len(held) * (requested.ByteSize() + combinations)


def covers(held: Sequence[rbac.PolicyRule], requested: rbac.PolicyRule) -> bool:
    """Return whether the ``held`` rules allow everything that ``requested`` allows."""

    # A rule with a hundred verbs, groups, resources and names allows 10^8 requests. Each value is therefore mapped to
    # the set of held rules that contain it, and only the few distinct sets are combined.
    def holders(values: Iterable[str], has: Callable[[rbac.PolicyRule, str], bool]) -> set[frozenset[int]]:
        return {frozenset(at for at, rule in enumerate(held) if has(rule, value)) for value in set(values)}

    verbs = holders(requested.verbs, lambda rule, verb: _has(rule.verbs, verb))
    groups = holders(requested.apiGroups, lambda rule, group: _has(rule.apiGroups, group))
    names = holders(requested.resourceNames, _has_name) or holders([""], lambda rule, _: not rule.resourceNames)
    objects = reduce(_intersect, (verbs, groups, holders(requested.resources, _has_resource), names))
    return all(objects) and all(_intersect(verbs, holders(requested.nonResourceURLs, _has_path)))


def _intersect(some: set[frozenset[int]], others: set[frozenset[int]]) -> set[frozenset[int]]:
    return {one & other for one in some for other in others}


def account_of(user: str) -> tuple[str, str]:
    """Split a service account's user name into (namespace, name). Return empty strings for other users."""
    match user.split(":"):
        case ["system", "serviceaccount", namespace, name] if namespace and name:
            return namespace, name
    return "", ""
