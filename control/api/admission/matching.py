"""Match requests against the rules and label selectors of a webhook or admission policy.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from knarr.control.api.formats import selectors
from knarr.protos.k8s.admissionregistration_v1_pb2 import (
    MatchResources,
    MutatingWebhook,
    RuleWithOperations,
    ValidatingWebhook,
)

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s.meta_v1_pb2 import LabelSelector

EXEMPT = "admissionregistration.k8s.io"
"""The API group that is exempt from webhooks and policies, so that a broken webhook can always be removed."""


@dataclass(frozen=True)
class Resource:
    """The resource that a request targets. ``subresource`` may be empty."""

    group: str
    version: str
    plural: str
    subresource: str = ""
    namespaced: bool = True


def matches_rules(rules: Iterable[RuleWithOperations], operation: str, resource: Resource) -> bool:
    """Whether any rule matches an operation (CREATE, UPDATE, DELETE, CONNECT) on a resource."""
    return any(_matches_rule(rule, operation, resource) for rule in rules)


def _matches_rule(rule: RuleWithOperations, operation: str, resource: Resource) -> bool:
    scope = "Namespaced" if resource.namespaced else "Cluster"
    return (
        _matches_value(rule.operations, operation)
        and _matches_value(rule.rule.apiGroups, resource.group)
        and _matches_value(rule.rule.apiVersions, resource.version)
        and rule.rule.scope in ("", "*", scope)
        and any(_matches_resource(pattern, resource) for pattern in rule.rule.resources)
    )


def _matches_value(patterns: Iterable[str], value: str) -> bool:
    return any(pattern in ("*", value) for pattern in patterns)


def _matches_resource(pattern: str, resource: Resource) -> bool:
    """Return whether a pattern such as ``pods``, ``pods/log`` or ``*/scale`` matches the resource.

    ``*`` matches no subresources, whereas ``*/*`` matches everything.
    """
    if pattern == "*/*":
        return True
    plural, slash, subresource = pattern.partition("/")
    if plural not in ("*", resource.plural):
        return False
    return subresource in ("*", resource.subresource) if slash else not resource.subresource


def matches_selectors(
    hook: ValidatingWebhook | MutatingWebhook | MatchResources,
    objects: Iterable[ApiObject],
    namespace_labels: Mapping[str, str] | None,
) -> bool:
    """Whether the selectors of a webhook or policy match a request.

    ``objects`` are the new and the old object: one of them must match. ``namespace_labels`` is None for cluster-scoped
    objects, which match every ``namespaceSelector``.
    """
    if namespace_labels is not None and not _matches_labels(hook.namespaceSelector, namespace_labels):
        return False
    return any(_matches_labels(hook.objectSelector, obj.metadata.labels) for obj in objects) or _is_empty(
        hook.objectSelector
    )


def _matches_labels(selector: LabelSelector, labels: Mapping[str, str]) -> bool:
    return _is_empty(selector) or selectors.from_message(selector).matches(labels)


def _is_empty(selector: LabelSelector) -> bool:
    return not selector.matchLabels and not selector.matchExpressions
