"""Which requests a webhook or an admission policy is for: operations, resources, selectors of labels. Pure."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from control.api import selectors
from protos.k8s.admissionregistration_v1_pb2 import RuleWithOperations

EXEMPT = "admissionregistration.k8s.io"
"""Nothing intercepts writes of this group, so that a broken webhook can always be removed."""


@dataclass(frozen=True)
class Resource:
    """The resource that a request is about. ``subresource`` may be empty."""

    group: str
    version: str
    plural: str
    subresource: str = ""
    namespaced: bool = True


def concerns(rules: Iterable[RuleWithOperations], operation: str, resource: Resource) -> bool:
    """Whether any rule is for an operation (CREATE, UPDATE, DELETE, CONNECT) on a resource."""
    return any(_concerns(rule, operation, resource) for rule in rules)


def _concerns(rule: RuleWithOperations, operation: str, resource: Resource) -> bool:
    scope = "Namespaced" if resource.namespaced else "Cluster"
    return (
        _has(rule.operations, operation)
        and _has(rule.rule.apiGroups, resource.group)
        and _has(rule.rule.apiVersions, resource.version)
        and rule.rule.scope in ("", "*", scope)
        and any(_names(pattern, resource) for pattern in rule.rule.resources)
    )


def _has(wanted: Iterable[str], value: str) -> bool:
    return any(each in ("*", value) for each in wanted)


def _names(pattern: str, resource: Resource) -> bool:
    """``pods``, ``pods/log``, ``pods/*``, ``*/scale``; ``*`` is everything but subresources, ``*/*`` everything."""
    if pattern == "*/*":
        return True
    plural, slash, subresource = pattern.partition("/")
    if plural not in ("*", resource.plural):
        return False
    return subresource in ("*", resource.subresource) if slash else not resource.subresource


def selects(hook: Any, objects: Iterable[Any], namespace_labels: Mapping[str, str] | None) -> bool:
    """Whether the selectors of a webhook or policy choose a request.

    ``objects`` are the new and the old object: one of them must match. ``namespace_labels`` are None for objects that
    are in no namespace, which every ``namespaceSelector`` chooses.
    """
    if namespace_labels is not None and not _chooses(hook.namespaceSelector, namespace_labels):
        return False
    return any(_chooses(hook.objectSelector, obj.metadata.labels) for obj in objects) or _is_open(hook.objectSelector)


def _chooses(selector: Any, labels: Mapping[str, str]) -> bool:
    return _is_open(selector) or selectors.from_message(selector).matches(labels)


def _is_open(selector: Any) -> bool:
    return not selector.matchLabels and not selector.matchExpressions
