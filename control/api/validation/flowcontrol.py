"""Validation of flow schemas and priority levels. Source: Kubernetes' page "API Priority and Fairness"."""

import math
import re
from collections.abc import Sequence

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.protos.k8s import flowcontrol_v1_pb2 as flowcontrol

EXEMPT = "exempt"
PRECEDENCE_MAX = 10000
QUEUES_MAX = 10_000_000
HASH_BITS_MAX = 60
VERBS = frozenset({"get", "list", "create", "update", "delete", "deletecollection", "patch", "watch", "proxy"})
URL_ERRORS = {
    r"^\Z": "must not be empty",
    "^[^/]": "must start with slash",
    " ": "must not contain white-space",
    "//": "must not contain double slash",
    r"[^/]\*|\*(?!\Z)": "wildcard can only do suffix matching",
}
EMPTY_LIST_ERRORS = {
    "verbs": "verbs must contain at least one value",
    "nonResourceURLs": "nonResourceURLs must contain at least one value",
    "apiGroups": "resource rules must supply at least one api group",
    "resources": "resource rules must supply at least one resource",
}
SUBJECTS = {"User": "user", "Group": "group", "ServiceAccount": "serviceAccount"}


def validate_flow_schema(schema: flowcontrol.FlowSchema, errors: FieldErrors) -> None:
    """Check the precedence, the priority level, and the rules."""
    spec = schema.spec
    if spec.matchingPrecedence < 1:
        errors.invalid("spec.matchingPrecedence", spec.matchingPrecedence, "must be a positive value")
    if spec.matchingPrecedence > PRECEDENCE_MAX:
        errors.invalid("spec.matchingPrecedence", spec.matchingPrecedence, f"must not be greater than {PRECEDENCE_MAX}")
    if spec.matchingPrecedence == 1 and schema.metadata.name != EXEMPT:
        errors.invalid("spec.matchingPrecedence", 1, f"only the schema named {EXEMPT!r} may have matchingPrecedence 1")
    method = spec.distinguisherMethod
    if spec.HasField("distinguisherMethod") and method.type not in (types := enum_of(method, "type")):
        errors.not_supported("spec.distinguisherMethod.type", method, types)
    level = spec.priorityLevelConfiguration.name
    if not level:
        errors.required("spec.priorityLevelConfiguration.name", "must reference a priority level")
    else:
        errors.invalid_for_each("spec.priorityLevelConfiguration.name", level, names.dns_subdomain(level))
    for index, rule in enumerate(spec.rules):
        _validate_rule(rule, f"spec.rules[{index}]", errors)


def _validate_rule(rule: flowcontrol.PolicyRulesWithSubjects, path: str, errors: FieldErrors) -> None:
    if not rule.subjects:
        errors.required(f"{path}.subjects", "subjects must contain at least one value")
    for index, subject in enumerate(rule.subjects):
        _validate_subject(subject, f"{path}.subjects[{index}]", errors)
    if not rule.resourceRules and not rule.nonResourceRules:
        errors.required(path, "at least one of resourceRules and nonResourceRules has to be non-empty")
    for index, resources in enumerate(rule.resourceRules):
        at = f"{path}.resourceRules[{index}]"
        _validate_verbs(resources.verbs, f"{at}.verbs", errors)
        for number, namespace in enumerate(() if "*" in resources.namespaces else resources.namespaces):
            for problem in names.dns_label(namespace):
                errors.invalid(
                    f"{at}.namespaces[{number}]",
                    namespace,
                    f"each member of this list must be '*' or a DNS-1123 label; {problem}",
                )
        for name in ("apiGroups", "resources"):
            _validate_list(getattr(resources, name), f"{at}.{name}", errors)
        if resources.namespaces:
            _validate_list(resources.namespaces, f"{at}.namespaces", errors)
        elif not resources.clusterScope:
            errors.required(
                f"{at}.namespaces", "resource rules that are not cluster scoped must supply at least one namespace"
            )
    for index, urls in enumerate(rule.nonResourceRules):
        at = f"{path}.nonResourceRules[{index}]"
        _validate_verbs(urls.verbs, f"{at}.verbs", errors)
        _validate_list(urls.nonResourceURLs, f"{at}.nonResourceURLs", errors)
        for number, url in enumerate(urls.nonResourceURLs):
            problems = [text for pattern, text in URL_ERRORS.items() if url != "*" and re.search(pattern, url)]
            errors.invalid_for_each(f"{at}.nonResourceURLs[{number}]", url, problems[:1])


def _validate_subject(subject: flowcontrol.Subject, path: str, errors: FieldErrors) -> None:
    if subject.kind not in SUBJECTS:
        errors.not_supported(f"{path}.kind", subject.kind, SUBJECTS)
        return
    for kind, name in SUBJECTS.items():
        if subject.HasField(name) and kind != subject.kind:
            errors.forbidden(f"{path}.{name}", f"{name} is forbidden when subject kind is not {kind!r}")
        elif kind == subject.kind and not subject.HasField(name):
            errors.required(f"{path}.{name}", f"{name} is required when subject kind is {kind!r}")
        elif kind == subject.kind and not getattr(subject, name).name:
            errors.required(f"{path}.{name}.name")
    if subject.kind == "ServiceAccount" and subject.HasField("serviceAccount"):
        account = subject.serviceAccount
        at = f"{path}.serviceAccount"
        errors.name(f"{at}.namespace", account.namespace, names.dns_label, "must specify namespace for service account")
        if account.name not in ("", "*"):
            errors.name(f"{at}.name", account.name, names.dns_subdomain)


def _validate_verbs(verbs: Sequence[str], path: str, errors: FieldErrors) -> None:
    _validate_list(verbs, path, errors)
    if "*" not in verbs and not VERBS.issuperset(verbs):
        errors.not_supported(path, [*verbs], VERBS)


def _validate_list(values: Sequence[str], path: str, errors: FieldErrors) -> None:
    """Check that a list is not empty, and that ``*`` is not combined with other values."""
    if not values:
        errors.required(path, EMPTY_LIST_ERRORS[path.rpartition(".")[2]])
    elif "*" in values and len(values) > 1:
        errors.invalid(path, [*values], "if '*' is present, must not specify other values")


def validate_priority_level(level: flowcontrol.PriorityLevelConfiguration, errors: FieldErrors) -> None:
    """Validate a PriorityLevelConfiguration's type, concurrency shares and queuing settings."""
    spec = level.spec
    is_exempt = level.metadata.name == EXEMPT
    errors.one_of("spec.type", spec.type, enum_of(spec, "type"))
    if (spec.type == "Exempt") != is_exempt:
        errors.invalid("spec.type", spec.type, f"must be 'Exempt' if and only if `name` is {EXEMPT!r}")
    for type_, name in (("Exempt", "exempt"), ("Limited", "limited")):
        if spec.type != type_ and spec.HasField(name):
            errors.forbidden(f"spec.{name}", "")
        elif spec.HasField(name):
            share = spec.limited if name == "limited" else spec.exempt
            if (shares := share.nominalConcurrencyShares) < 0:
                errors.invalid(f"spec.{name}.nominalConcurrencyShares", shares, "must be a non-negative integer")
            if not 0 <= share.lendablePercent <= 100:
                errors.invalid(
                    f"spec.{name}.lendablePercent", share.lendablePercent, "must be between 0 and 100, inclusive"
                )
    if spec.type == "Limited" and not spec.HasField("limited"):
        errors.required("spec.limited")
    elif spec.type == "Limited":
        if (percent := spec.limited.borrowingLimitPercent) < 0:
            errors.invalid(
                "spec.limited.borrowingLimitPercent", percent, "if specified, must be a non-negative integer"
            )
        _validate_response(spec.limited.limitResponse, "spec.limited.limitResponse", errors)


def _validate_response(response: flowcontrol.LimitResponse, path: str, errors: FieldErrors) -> None:
    errors.one_of(f"{path}.type", response.type, enum_of(response, "type"))
    if response.type != "Queue" and response.HasField("queuing"):
        errors.forbidden(f"{path}.queuing", "")
    if response.type != "Queue":
        return
    if not response.HasField("queuing"):
        errors.required(f"{path}.queuing")
        return
    queuing = response.queuing
    for name in ("queues", "handSize", "queueLengthLimit"):
        if getattr(queuing, name) < 1:
            errors.invalid(f"{path}.queuing.{name}", getattr(queuing, name), "must be positive")
    if queuing.queues > QUEUES_MAX:
        errors.invalid(f"{path}.queuing.queues", queuing.queues, f"must not be greater than {QUEUES_MAX}")
    if queuing.handSize > queuing.queues:
        message = f"should not be greater than queues ({queuing.queues})"
        errors.invalid(f"{path}.queuing.handSize", queuing.handSize, message)
    elif queuing.handSize > 0 and math.log2(queuing.queues) * queuing.handSize > HASH_BITS_MAX:
        bits = f"required entropy bits of deckSize {queuing.queues} and handSize {queuing.handSize}"
        errors.invalid(
            f"{path}.queuing.handSize", queuing.handSize, f"{bits} should not be greater than {HASH_BITS_MAX}"
        )
