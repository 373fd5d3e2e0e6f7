"""Validation of a pod's tolerations, affinities and topology spread constraints. Source: the Pod API reference."""

from collections.abc import Iterable, Sequence

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.objectmeta import validate_requirement, validate_selector
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.meta_v1_pb2 import LabelSelector

NODE_OPERATORS = enum_of(core.NodeSelectorRequirement, "operator")
EFFECTS = enum_of(core.Taint, "effect")
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"


def validate_tolerations(tolerations: Iterable[core.Toleration], path: str, errors: FieldErrors) -> None:
    """Check each toleration."""
    for index, toleration in enumerate(tolerations):
        _validate_toleration(toleration, f"{path}[{index}]", errors)


def _validate_toleration(toleration: core.Toleration, path: str, errors: FieldErrors) -> None:
    operator = toleration.operator
    if toleration.key:
        errors.invalid_for_each(f"{path}.key", toleration.key, names.qualified(toleration.key))
    elif operator != "Exists":
        detail = 'operator must be Exists when `key` is empty, which means "match all values and all keys"'
        errors.invalid(f"{path}.operator", operator, detail)
    if toleration.HasField("tolerationSeconds") and toleration.effect != "NoExecute":
        detail = "effect must be 'NoExecute' when `tolerationSeconds` is set"
        errors.invalid(f"{path}.effect", toleration.effect, detail)
    if operator in ("", "Equal"):
        problems = names.label_value(toleration.value)
        if problems:
            errors.invalid(f"{path}.operator", toleration.value, ";".join(problems))
    elif operator != "Exists":
        known = enum_of(toleration, "operator")  # the last two need a feature gate
        errors.not_supported(f"{path}.operator", operator, known if operator in known else known[:2], in_order=True)
    elif toleration.value:
        errors.invalid(f"{path}.operator", toleration.value, "value must be empty when `operator` is 'Exists'")
    errors.one_of(f"{path}.effect", toleration.effect, EFFECTS, required=False, in_order=True)


def validate_spread(constraints: Sequence[core.TopologySpreadConstraint], path: str, errors: FieldErrors) -> None:
    """Check topology spread constraints, which must be unique by topology key and action."""
    pairs = [(constraint.topologyKey, constraint.whenUnsatisfiable) for constraint in constraints]
    for index, constraint in enumerate(constraints):
        at = f"{path}[{index}]"
        if constraint.maxSkew <= 0:
            errors.invalid(f"{at}.maxSkew", constraint.maxSkew, "must be greater than zero")
        if not constraint.topologyKey:
            errors.required(f"{at}.topologyKey", "can not be empty")
        errors.enum(at, constraint, "whenUnsatisfiable")
        if pairs[index] in pairs[index + 1 :]:
            pair = f"{{{constraint.topologyKey}, {constraint.whenUnsatisfiable}}}"
            errors.duplicate(f"{at}.{{topologyKey, whenUnsatisfiable}}", pair)
        _validate_domains(constraint, f"{at}.minDomains", errors)
        for name in ("nodeAffinityPolicy", "nodeTaintsPolicy"):
            errors.enum(at, constraint, name)
        _validate_label_keys(constraint, at, errors)
        validate_selector(constraint.labelSelector, f"{at}.labelSelector", errors)


def _validate_domains(constraint: core.TopologySpreadConstraint, path: str, errors: FieldErrors) -> None:
    if not constraint.HasField("minDomains"):
        return
    if constraint.minDomains <= 0:
        errors.invalid(path, constraint.minDomains, "must be greater than zero")
    if constraint.whenUnsatisfiable != "DoNotSchedule":
        action = constraint.whenUnsatisfiable
        detail = f"can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}"
        errors.invalid(path, constraint.minDomains, detail)


def _validate_label_keys(
    term: core.TopologySpreadConstraint | core.PodAffinityTerm, path: str, errors: FieldErrors
) -> None:
    """Check ``matchLabelKeys`` and ``mismatchLabelKeys``, whose values come from the pod's own labels."""
    mismatched = term.mismatchLabelKeys if isinstance(term, core.PodAffinityTerm) else []
    for name, keys in (("matchLabelKeys", term.matchLabelKeys), ("mismatchLabelKeys", mismatched)):
        if keys and not term.HasField("labelSelector"):
            errors.forbidden(f"{path}.{name}", "must not be specified when labelSelector is not set")
            continue
        for index, key in enumerate(keys):
            errors.invalid_for_each(f"{path}.{name}[{index}]", key, names.qualified(key))
    _validate_selected_twice(term.matchLabelKeys, term.labelSelector, path, errors)
    for index, key in enumerate(term.matchLabelKeys):
        if key in mismatched:
            errors.invalid(
                f"{path}.matchLabelKeys[{index}]", key, "exists in both matchLabelKeys and mismatchLabelKeys"
            )


def _validate_selected_twice(keys: Sequence[str], selector: LabelSelector, path: str, errors: FieldErrors) -> None:
    seen = {*selector.matchLabels}
    for condition in selector.matchExpressions:
        if condition.key in keys and condition.key in seen:
            message = "exists in both matchLabelKeys and labelSelector"
            errors.invalid(f"{path}[{[*keys].index(condition.key)}]", condition.key, message)
        seen.add(condition.key)


def validate_affinity(affinity: core.Affinity, path: str, errors: FieldErrors) -> None:
    """Check node affinity, pod affinity and pod anti-affinity."""
    nodes = affinity.nodeAffinity
    at = f"{path}.nodeAffinity"
    if nodes.HasField(REQUIRED):
        validate_node_selector(nodes.requiredDuringSchedulingIgnoredDuringExecution, f"{at}.{REQUIRED}", errors)
    for index, preferred in enumerate(nodes.preferredDuringSchedulingIgnoredDuringExecution):
        _validate_weight(preferred.weight, f"{at}.{PREFERRED}[{index}]", errors)
        _validate_node_term(preferred.preference, f"{at}.{PREFERRED}[{index}].preference", errors, any_values=True)
    _validate_pod_affinity(affinity.podAffinity, f"{path}.podAffinity", errors)
    _validate_pod_affinity(affinity.podAntiAffinity, f"{path}.podAntiAffinity", errors)


def validate_node_selector(selector: core.NodeSelector, path: str, errors: FieldErrors) -> None:
    """Check each term of a selector. At least one term is required."""
    if not selector.nodeSelectorTerms:
        errors.required(f"{path}.nodeSelectorTerms", "must have at least one node selector term")
    for index, term in enumerate(selector.nodeSelectorTerms):
        _validate_node_term(term, f"{path}.nodeSelectorTerms[{index}]", errors)


def _validate_node_term(term: core.NodeSelectorTerm, path: str, errors: FieldErrors, any_values: bool = False) -> None:
    for index, condition in enumerate(term.matchExpressions):
        validate_requirement(condition, f"{path}.matchExpressions[{index}]", NODE_OPERATORS, errors, any_values)
    for index, condition in enumerate(term.matchFields):
        at = f"{path}.matchFields[{index}]"
        if condition.operator not in ("In", "NotIn"):
            errors.invalid(f"{at}.operator", condition.operator, "not a valid selector operator")
        elif len(condition.values) != 1:
            message = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector"
            errors.required(f"{at}.values", message)
        if condition.key != "metadata.name":
            errors.invalid(f"{at}.key", condition.key, "not a valid field selector key")
            continue
        for number, value in enumerate(condition.values):
            errors.invalid_for_each(f"{at}.values[{number}]", value, names.dns_subdomain(value))


def _validate_pod_affinity(affinity: core.PodAffinity | core.PodAntiAffinity, path: str, errors: FieldErrors) -> None:
    for index, term in enumerate(affinity.requiredDuringSchedulingIgnoredDuringExecution):
        _validate_pod_term(term, f"{path}.{REQUIRED}[{index}]", errors)
    for index, preferred in enumerate(affinity.preferredDuringSchedulingIgnoredDuringExecution):
        at = f"{path}.{PREFERRED}[{index}]"
        _validate_weight(preferred.weight, at, errors)
        _validate_pod_term(preferred.podAffinityTerm, f"{at}.podAffinityTerm", errors)


def _validate_pod_term(term: core.PodAffinityTerm, path: str, errors: FieldErrors) -> None:
    for name in ("labelSelector", "namespaceSelector"):
        validate_selector(getattr(term, name), f"{path}.{name}", errors)
    for namespace in term.namespaces:
        errors.invalid_for_each(f"{path}.namespace", namespace, names.dns_label(namespace))
    _validate_label_keys(term, path, errors)
    if not term.topologyKey:
        errors.required(f"{path}.topologyKey", "can not be empty")
    errors.invalid_for_each(f"{path}.topologyKey", term.topologyKey, names.qualified(term.topologyKey))


def _validate_weight(weight: int, path: str, errors: FieldErrors) -> None:
    if not 1 <= weight <= 100:
        errors.invalid(f"{path}.weight", weight, "must be in the range 1-100")
