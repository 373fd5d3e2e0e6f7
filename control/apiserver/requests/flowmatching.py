"""Which FlowSchema a request belongs to. Pure. Source: the API reference of flowcontrol.apiserver.k8s.io."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from protos.k8s import flowcontrol_v1_pb2 as flowcontrol

if TYPE_CHECKING:
    from control.apiserver.requests.request import Attributes
    from control.apiserver.store.identity import User

ACCOUNT = "system:serviceaccount:"


def ordered(schemas: Iterable[flowcontrol.FlowSchema]) -> list[flowcontrol.FlowSchema]:
    """The schemas in the order in which they are asked."""
    return sorted(schemas, key=lambda each: (each.spec.matchingPrecedence, each.metadata.name))


def matches(schema: flowcontrol.FlowSchema, user: "User", about: "Attributes") -> bool:
    """Whether a rule of the schema covers a request for a resource."""
    return any(
        any(_is_subject(subject, user) for subject in rule.subjects)
        and any(_covers(each, about) for each in rule.resourceRules)
        for rule in schema.spec.rules
    )


def matches_path(schema: flowcontrol.FlowSchema, user: "User", verb: str, path: str) -> bool:
    """The same for a path that leads to no object. A URL of a rule that ends with ``*`` is a prefix."""
    return any(
        any(_is_subject(subject, user) for subject in rule.subjects)
        and not {"*", verb}.isdisjoint(each.verbs)
        and any(url == path or (url.endswith("*") and path.startswith(url[:-1])) for url in each.nonResourceURLs)
        for rule in schema.spec.rules
        for each in rule.nonResourceRules
    )


def _is_subject(subject: flowcontrol.Subject, user: "User") -> bool:
    if subject.kind == "User":
        return subject.user.name in ("*", user.name)
    if subject.kind == "Group":
        return subject.group.name == "*" or subject.group.name in user.groups
    namespace, _, name = user.name.removeprefix(ACCOUNT).partition(":")
    account = subject.serviceAccount
    return user.name.startswith(ACCOUNT) and account.namespace == namespace and account.name in ("*", name)


def _covers(rule: flowcontrol.ResourcePolicyRule, about: "Attributes") -> bool:
    return (
        not {"*", about.verb}.isdisjoint(rule.verbs)
        and not {"*", about.group}.isdisjoint(rule.apiGroups)
        and not {"*", about.resource}.isdisjoint(rule.resources)
        and (not {"*", about.namespace}.isdisjoint(rule.namespaces) if about.namespace else rule.clusterScope)
    )


def flow_of(schema: flowcontrol.FlowSchema, user: "User", about: "Attributes") -> str:
    """The flow within the schema: requests of one flow wait for each other, not for those of others."""
    by = {"ByUser": user.name, "ByNamespace": about.namespace}
    return f"{schema.metadata.name} {by.get(schema.spec.distinguisherMethod.type, '')}"
