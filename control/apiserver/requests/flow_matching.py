"""Matches requests to FlowSchemas. Source: the API reference of flowcontrol.apiserver.k8s.io.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from knarr.protos.k8s import flowcontrol_v1_pb2 as flowcontrol

if TYPE_CHECKING:
    from knarr.control.apiserver.identity import User
    from knarr.control.apiserver.requests.request import Attributes

ACCOUNT = "system:serviceaccount:"


def sort_by_precedence(schemas: Iterable[flowcontrol.FlowSchema]) -> list[flowcontrol.FlowSchema]:
    """Sort FlowSchemas into the order in which they are matched against requests."""
    return sorted(schemas, key=lambda schema: (schema.spec.matchingPrecedence, schema.metadata.name))


def matches(schema: flowcontrol.FlowSchema, user: User, attributes: Attributes) -> bool:
    """Whether a rule of the schema covers a request for a resource."""
    return any(
        any(_is_subject(subject, user) for subject in rule.subjects)
        and any(_covers(resource_rule, attributes) for resource_rule in rule.resourceRules)
        for rule in schema.spec.rules
    )


def matches_path(schema: flowcontrol.FlowSchema, user: User, verb: str, path: str) -> bool:
    """Return whether the schema matches a request for a non-resource URL. A trailing ``*`` in a rule is a wildcard."""
    return any(
        any(_is_subject(subject, user) for subject in rule.subjects)
        and not {"*", verb}.isdisjoint(url_rule.verbs)
        and any(url == path or (url.endswith("*") and path.startswith(url[:-1])) for url in url_rule.nonResourceURLs)
        for rule in schema.spec.rules
        for url_rule in rule.nonResourceRules
    )


def _is_subject(subject: flowcontrol.Subject, user: User) -> bool:
    if subject.kind == "User":
        return subject.user.name in ("*", user.name)
    if subject.kind == "Group":
        return subject.group.name == "*" or subject.group.name in user.groups
    namespace, _, name = user.name.removeprefix(ACCOUNT).partition(":")
    account = subject.serviceAccount
    return user.name.startswith(ACCOUNT) and account.namespace == namespace and account.name in ("*", name)


def _covers(rule: flowcontrol.ResourcePolicyRule, attributes: Attributes) -> bool:
    return (
        not {"*", attributes.verb}.isdisjoint(rule.verbs)
        and not {"*", attributes.group}.isdisjoint(rule.apiGroups)
        and not {"*", attributes.resource}.isdisjoint(rule.resources)
        and (not {"*", attributes.namespace}.isdisjoint(rule.namespaces) if attributes.namespace else rule.clusterScope)
    )


def flow_of(schema: flowcontrol.FlowSchema, user: User, attributes: Attributes) -> str:
    """Return the name of the request's flow, which is the schema name plus any user or namespace that the schema groups
    by.
    """
    distinguishers = {"ByUser": user.name, "ByNamespace": attributes.namespace}
    return f"{schema.metadata.name} {distinguishers.get(schema.spec.distinguisherMethod.type, '')}"
