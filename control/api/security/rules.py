"""Decides what RBAC rules allow. This module is pure (it does no I/O)."""

from collections.abc import Callable, Iterable, Sequence
from functools import reduce
from math import prod

from knarr.protos.k8s import rbac_v1_pb2 as rbac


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
