"""Validation of admission policies and their bindings."""

from typing import Any

from control.api.cel.checker import Scope
from control.api.cel.declarations import MUTATION, policy_scope, validate_expression, with_variables
from control.api.cel.values import RESERVED
from control.api.validation import names
from control.api.validation.faults import Faults
from control.api.validation.objectmeta import validate_selector
from control.api.validation.webhooks import validate_conditions, validate_rules
from protos.k8s import admissionregistration_v1_pb2 as admission

REASONS = ("Forbidden", "Invalid", "RequestEntityTooLarge", "Unauthorized")
ACTIONS = ("Audit", "Deny", "Warn")
PATCHES = ("ApplyConfiguration", "JSONPatch")


def validate_validating_policy(policy: admission.ValidatingAdmissionPolicy, faults: Faults) -> None:
    """Check the match constraints, and every expression."""
    spec = policy.spec
    scope = _validate_policy(spec, policy_scope(spec), faults)
    if not spec.validations and not spec.auditAnnotations:
        faults.required("spec.validations", "validations or auditAnnotations must be specified")
    for index, rule in enumerate(spec.validations):
        path = f"spec.validations[{index}]"
        validate_expression(rule.Expression, "condition", scope, f"{path}.expression", faults)
        if rule.messageExpression:
            validate_expression(rule.messageExpression, "message", scope, f"{path}.messageExpression", faults)
        faults.one_of(f"{path}.reason", rule.reason, REASONS, required=False)
    keys: set[str] = set()
    for index, annotation in enumerate(spec.auditAnnotations):
        path = f"spec.auditAnnotations[{index}]"
        faults.unique_name(f"{path}.key", annotation.key, names.qualified, keys)
        validate_expression(annotation.valueExpression, "annotation", scope, f"{path}.valueExpression", faults)


def validate_mutating_policy(policy: admission.MutatingAdmissionPolicy, faults: Faults) -> None:
    """Check the match constraints, and every mutation."""
    spec = policy.spec
    scope = _validate_policy(spec, policy_scope(spec) | MUTATION, faults)
    faults.one_of("spec.reinvocationPolicy", spec.reinvocationPolicy, ("Never", "IfNeeded"))
    if not spec.mutations:
        faults.required("spec.mutations")
    for index, mutation in enumerate(spec.mutations):
        path = f"spec.mutations[{index}]"
        faults.one_of(f"{path}.patchType", mutation.patchType, PATCHES)
        member = "jsonPatch" if mutation.patchType == "JSONPatch" else "applyConfiguration"
        validate_expression(getattr(mutation, member).expression, member, scope, f"{path}.{member}.expression", faults)


def _validate_policy(spec: Any, scope: Scope, faults: Faults) -> Scope:
    """Returns ``scope`` with the variables of the policy."""
    if not spec.matchConstraints.resourceRules:
        faults.required("spec.matchConstraints.resourceRules")
    _validate_match(spec.matchConstraints, "spec.matchConstraints", faults)
    faults.one_of("spec.failurePolicy", spec.failurePolicy, ("Fail", "Ignore"))
    if spec.HasField("paramKind") and not (spec.paramKind.kind and spec.paramKind.apiVersion):
        faults.required("spec.paramKind", "kind and apiVersion are required")
    seen: set[str] = set()
    for index, variable in enumerate(spec.variables):
        path = f"spec.variables[{index}]"
        if not (variable.Name.isidentifier() and variable.Name.isascii()) or variable.Name in RESERVED:
            faults.invalid(f"{path}.name", variable.Name, "name is not a valid CEL identifier")
        if variable.Name in seen:
            faults.duplicate(f"{path}.name", variable.Name)
        seen.add(variable.Name)
    scope = with_variables(scope, spec.variables, faults)
    validate_conditions(spec.matchConditions, "spec.matchConditions", faults, scope)
    return scope


def _validate_match(match: Any, path: str, faults: Faults) -> None:
    for name in ("resourceRules", "excludeResourceRules"):
        validate_rules([rule.ruleWithOperations for rule in getattr(match, name)], f"{path}.{name}", faults)
    for name in ("namespaceSelector", "objectSelector"):
        validate_selector(getattr(match, name), f"{path}.{name}", faults)


def validate_binding(binding: Any, faults: Faults) -> None:
    """Check the policy name, the parameter reference and the match resources."""
    spec = binding.spec
    if spec.policyName:
        faults.each_invalid("spec.policyName", spec.policyName, names.dns_subdomain(spec.policyName))
    else:
        faults.required("spec.policyName")
    if spec.HasField("paramRef"):
        if bool(spec.paramRef.name) == spec.paramRef.HasField("selector"):
            faults.required("spec.paramRef", "one of name or selector must be specified")
        faults.one_of("spec.paramRef.parameterNotFoundAction", spec.paramRef.parameterNotFoundAction, ("Allow", "Deny"))
    if spec.HasField("matchResources"):
        _validate_match(spec.matchResources, "spec.matchResources", faults)


def validate_validating_binding(binding: admission.ValidatingAdmissionPolicyBinding, faults: Faults) -> None:
    """Check the binding, including its validation actions."""
    validate_binding(binding, faults)
    actions = binding.spec.validationActions
    if not actions:
        faults.required("spec.validationActions")
    for index, action in enumerate(actions):
        faults.one_of(f"spec.validationActions[{index}]", action, ACTIONS)
        if action in actions[:index]:
            faults.duplicate(f"spec.validationActions[{index}]", action)
    if {"Deny", "Warn"} <= set(actions):
        faults.invalid("spec.validationActions", list(actions), "must not contain both Deny and Warn")
