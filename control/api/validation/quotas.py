"""Validation of resource quotas and limit ranges. Source: Kubernetes, core/validation."""

from collections.abc import Iterable, Mapping, Sequence
from fractions import Fraction

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.control.api.checks.go_format import go_json
from knarr.control.api.validation.resources import (
    POD_RESOURCES,
    can_be_overcommitted,
    is_for_quotas,
    validate_amount,
    validate_resource,
    value_of,
)
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.resource_pb2 import Quantity

COUNTED = POD_RESOURCES | {"pods"}
SCOPES: dict[str, frozenset[str]] = {
    "BestEffort": frozenset({"pods"}),
    "CrossNamespacePodAffinity": COUNTED,
    "NotBestEffort": COUNTED,
    "NotTerminating": COUNTED,
    "PriorityClass": COUNTED,
    "Terminating": COUNTED,
    "VolumeAttributesClass": frozenset({"persistentvolumeclaims", "requests.storage"}),
}
"""Maps each quota scope to the standard resources that can be limited within that scope."""
OPPOSITES = ({"BestEffort", "NotBestEffort"}, {"Terminating", "NotTerminating"})
VALUED = ("PriorityClass", "VolumeAttributesClass")
"""The quota scopes that can be selected by value. All other scopes support only the Exists operator."""
ONLY_EXISTS = (
    "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, "
    "ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity"
)

LIMIT_TYPES = ("Container", "PersistentVolumeClaim", "Pod")
ORDER = (
    ("min", "max", "min", "min value {} is greater than max value {}"),
    ("min", "defaultRequest", "defaultRequest", "min value {} is greater than default request value {}"),
    ("defaultRequest", "max", "defaultRequest", "default request value {} is greater than max value {}"),
    ("defaultRequest", "default", "defaultRequest", "default request value {} is greater than default limit value {}"),
    ("min", "default", "default", "min value {} is greater than default value {}"),
    ("default", "max", "default", "default value {} is greater than max value {}"),
)
"""The ordering rules for a LimitRange item, as (smaller field, larger field, field to report, error message)."""

Amounts = dict[str, Fraction]


def validate_quota(quota: core.ResourceQuota, errors: FieldErrors) -> None:
    """Validate a ResourceQuota's resource names, amounts and scopes."""
    spec, status = quota.spec, quota.status
    _validate_amounts(spec.hard, "spec.hard", errors)
    _validate_scopes(spec.scopes, spec.hard, errors)
    for condition in spec.scopeSelector.matchExpressions:
        _validate_condition(condition, spec, "spec.scopeSelector.matchExpressions", errors)
    _validate_opposites(
        [condition.scopeName for condition in spec.scopeSelector.matchExpressions],
        [*spec.scopes] or NULL,
        "spec.scopeSelector.matchExpressions",
        errors,
    )
    _validate_amounts(status.hard, "status.hard", errors)
    _validate_amounts(status.used, "status.used", errors)


def _validate_amounts(amounts: Mapping[str, Quantity], path: str, errors: FieldErrors) -> None:
    for name, amount in sorted(amounts.items()):
        validate_resource(name, f"{path}[{name}]", "for quota", errors)
        validate_amount(name, amount, f"{path}[{name}]", errors)


def validate_quota_update(new: core.ResourceQuota, old: core.ResourceQuota, errors: FieldErrors) -> None:
    """Forbid changes to a ResourceQuota's scopes."""
    if set(new.spec.scopes) != set(old.spec.scopes):
        errors.invalid("spec.scopes", list(new.spec.scopes) or NULL, "field is immutable")


def _validate_scopes(scopes: Sequence[str], hard: Iterable[str], errors: FieldErrors) -> None:
    path = "spec.scopes"
    value = [*scopes]
    for scope in scopes:
        if scope not in SCOPES:
            errors.invalid(path, value, "unsupported scope")
        for _ in _out_of_scope(scope, hard):
            errors.invalid(path, value, "unsupported scope applied to resource")
    _validate_opposites(scopes, value, path, errors)


def _out_of_scope(scope: str, hard: Iterable[str]) -> list[str]:
    """The resources in ``hard`` that cannot be limited within this scope."""
    return [name for name in hard if scope in SCOPES and is_for_quotas(name) and name not in SCOPES[scope]]


def _validate_opposites(scopes: Iterable[str], value: object, path: str, errors: FieldErrors) -> None:
    for pair in OPPOSITES:
        if pair <= {*scopes}:
            errors.invalid(path, value, "conflicting scopes")


def _validate_condition(
    condition: core.ScopedResourceSelectorRequirement, spec: core.ResourceQuotaSpec, path: str, errors: FieldErrors
) -> None:
    operator = condition.operator
    values = [*condition.values]
    if condition.scopeName not in SCOPES:
        errors.invalid(f"{path}.scopeName", condition.scopeName, "unsupported scope")
    for _ in _out_of_scope(condition.scopeName, spec.hard):
        errors.invalid(path, go_json(spec.scopeSelector), "unsupported scope applied to resource")
    if condition.scopeName in SCOPES and condition.scopeName not in VALUED and operator != "Exists":
        errors.invalid(f"{path}.operator", operator, ONLY_EXISTS)
    if operator in ("In", "NotIn"):
        if not values:
            detail = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector"
            errors.required(f"{path}.values", detail)
    elif operator not in ("Exists", "DoesNotExist"):
        errors.invalid(f"{path}.operator", operator, "not a valid selector operator")
    elif values:
        detail = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector"
        errors.invalid(f"{path}.values", values, detail)


def validate_limit_range(limit_range: core.LimitRange, errors: FieldErrors) -> None:
    """Check that each LimitRange item has a unique type, valid resource names and consistent bounds."""
    seen: set[str] = set()
    for index, item in enumerate(limit_range.spec.limits):
        path = f"spec.limits[{index}]"
        problems = names.qualified(item.type)
        if not problems and "/" not in item.type and item.type not in LIMIT_TYPES:
            problems = ["must be a standard limit type or fully qualified"]
        errors.invalid_for_each(f"{path}.type", item.type, problems)
        if item.type in seen:
            errors.duplicate(f"{path}.type", item.type)
        seen.add(item.type)
        _validate_item(item, path, errors)


def _validate_item(item: core.LimitRangeItem, path: str, errors: FieldErrors) -> None:
    amounts: dict[str, Amounts] = {}
    for field in ("max", "min", "default", "defaultRequest", "maxLimitRequestRatio"):
        quantities = getattr(item, field)
        if quantities and item.type == "Pod" and field.startswith("default"):
            errors.forbidden(f"{path}.{field}", "may not be specified when `type` is 'Pod'")
            continue
        for name in quantities:
            purpose = "for containers" if item.type in ("Pod", "Container") else ""
            validate_resource(name, f"{path}.{field}[{name}]", purpose, errors)
        amounts[field] = {name: value_of(amount, path, errors) for name, amount in quantities.items()}
    if item.type == "PersistentVolumeClaim" and "storage" not in {*item.min, *item.max}:
        detail = "either minimum or maximum storage value is required, but neither was provided"
        errors.required(f"{path}.limits", detail)
    _validate_order(item, amounts, path, errors)
    _validate_ratios(item, amounts, path, errors)


def _validate_order(item: core.LimitRangeItem, amounts: Mapping[str, Amounts], path: str, errors: FieldErrors) -> None:
    for lower, upper, field, message in ORDER:
        low, high = amounts.get(lower, {}), amounts.get(upper, {})
        for name in sorted(low.keys() & high.keys()):
            if low[name] > high[name]:
                texts = getattr(item, lower)[name].string, getattr(item, upper)[name].string
                errors.invalid(f"{path}.{field}[{name}]", getattr(item, field)[name].string, message.format(*texts))
    limits, requests = amounts.get("default", {}), amounts.get("defaultRequest", {})
    for name in sorted(limits.keys() & requests.keys()):
        if limits[name] != requests[name] and not can_be_overcommitted(name):
            limit, request = item.default[name].string, item.defaultRequest[name].string
            detail = f"default value {limit} must equal to defaultRequest value {request} in {name}"
            errors.invalid(f"{path}.defaultRequest[{name}]", request, detail)


def _validate_ratios(item: core.LimitRangeItem, amounts: Mapping[str, Amounts], path: str, errors: FieldErrors) -> None:
    for name, ratio in amounts["maxLimitRequestRatio"].items():
        at = f"{path}.maxLimitRequestRatio[{name}]"
        ratio_text = item.maxLimitRequestRatio[name].string
        low, high = amounts["min"].get(name), amounts["max"].get(name)
        if ratio < 1:
            errors.invalid(at, ratio_text, f"ratio {ratio_text} is less than 1")
        if low and high is not None and ratio > high / low:
            errors.invalid(at, ratio_text, f"ratio {ratio_text} is greater than max/min = {float(high / low):f}")
