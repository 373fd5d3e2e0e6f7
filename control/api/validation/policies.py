"""Validation of admission policies and their bindings."""

from knarr.control.api.cel.checker import Scope
from knarr.control.api.cel.declarations import MUTATION, policy_scope, validate_expression, with_variables
from knarr.control.api.cel.values import RESERVED
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.objectmeta import validate_selector
from knarr.control.api.validation.webhooks import OPERATIONS, validate_conditions, validate_rules
from knarr.protos.k8s import admissionregistration_v1_pb2 as admission

ACTIONS = enum_of(admission.ValidatingAdmissionPolicyBindingSpec, "validationActions")
MUTATING_OPERATIONS = {*OPERATIONS} - {"DELETE"}
PATCHES = {"ApplyConfiguration": "applyConfiguration", "JSONPatch": "jsonPatch"}


def validate_validating_policy(policy: admission.ValidatingAdmissionPolicy, errors: FieldErrors) -> None:
    """Check the match constraints, and every expression."""
    spec = policy.spec
    scope = _validate_policy(spec, policy_scope(spec), errors)
    if not spec.validations and not spec.auditAnnotations:
        for name in ("validations", "auditAnnotations"):
            errors.required(f"spec.{name}", "validations or auditAnnotations must contain at least one item")
    for index, rule in enumerate(spec.validations):
        path = f"spec.validations[{index}]"
        validate_expression(rule.Expression, "condition", scope, f"{path}.expression", errors)
        if rule.messageExpression:
            validate_expression(rule.messageExpression, "message", scope, f"{path}.messageExpression", errors)
        if "\n" in rule.message.strip():
            errors.invalid(f"{path}.message", rule.message, "must not contain line breaks")
        errors.enum(path, rule, "reason")
    keys: set[str] = set()
    for index, annotation in enumerate(spec.auditAnnotations):
        path = f"spec.auditAnnotations[{index}]"
        if policy.metadata.name:
            errors.name(f"{path}.key", f"{policy.metadata.name}/{annotation.key}", names.qualified)
        else:
            errors.invalid(f"{path}.key", annotation.key, "requires metadata.name be non-empty")
        if annotation.key in keys:
            errors.duplicate(f"{path}.key", annotation.key)
        keys.add(annotation.key)
        validate_expression(annotation.valueExpression, "annotation", scope, f"{path}.valueExpression", errors)


def validate_mutating_policy(policy: admission.MutatingAdmissionPolicy, errors: FieldErrors) -> None:
    """Check the match constraints, and every mutation."""
    spec = policy.spec
    scope = _validate_policy(spec, policy_scope(spec) | MUTATION, errors)
    errors.one_of("spec.reinvocationPolicy", spec.reinvocationPolicy, enum_of(spec, "reinvocationPolicy"))
    if not spec.mutations:
        errors.required("spec.mutations", "mutations must contain at least one item")
    _validate_mutating_operations(spec.matchConstraints, "spec.matchConstraints", errors)
    for index, mutation in enumerate(spec.mutations):
        path = f"spec.mutations[{index}]"
        errors.one_of(f"{path}.patchType", mutation.patchType, [*PATCHES])
        for type_, member in PATCHES.items() if mutation.patchType in PATCHES else ():
            at = f"{path}.{member}"
            condition = f"be specified when patchType is {mutation.patchType}"
            if type_ != mutation.patchType:
                if mutation.HasField(member):
                    errors.invalid(at, f"{{{member}}}", f"must not {condition}")
            elif mutation.HasField(member):
                validate_expression(getattr(mutation, member).expression, member, scope, f"{at}.expression", errors)
            else:
                errors.required(at, f"must {condition}")


def _validate_mutating_operations(match: admission.MatchResources, path: str, errors: FieldErrors) -> None:
    operations = {name for rule in match.resourceRules for name in rule.ruleWithOperations.operations}
    for operation in sorted(operations - MUTATING_OPERATIONS):
        errors.not_supported(f"{path}.resourceRules.operations", operation, MUTATING_OPERATIONS)


def _validate_policy(
    spec: admission.ValidatingAdmissionPolicySpec | admission.MutatingAdmissionPolicySpec,
    scope: Scope,
    errors: FieldErrors,
) -> Scope:
    """Validate the fields that all admission policies share. Return ``scope`` extended with the policy's variables."""
    if not spec.HasField("matchConstraints"):
        errors.required("spec.matchConstraints")
    elif not spec.matchConstraints.resourceRules:
        errors.required("spec.matchConstraints.resourceRules")
    _validate_match(spec.matchConstraints, "spec.matchConstraints", errors)
    errors.enum("spec", spec, "failurePolicy")
    if spec.HasField("paramKind"):
        errors.name("spec.paramKind.apiVersion", spec.paramKind.apiVersion, _api_version_errors)
        errors.name("spec.paramKind.kind", spec.paramKind.kind, names.kind)
    for index, variable in enumerate(spec.variables):
        path = f"spec.variables[{index}].name"
        if not variable.Name.strip():
            errors.required(path, "name is not specified")
        elif not (variable.Name.isidentifier() and variable.Name.isascii()) or variable.Name in RESERVED:
            errors.invalid(path, variable.Name, "must be a valid CEL identifier")
    scope = with_variables(scope, spec.variables, errors)
    validate_conditions(spec.matchConditions, "spec.matchConditions", errors, scope)
    return scope


def _api_version_errors(text: str) -> list[str]:
    group, _, version = text.rpartition("/")
    problems = names.joined(names.dns_1035(version)) if version else ["version must be specified"]
    return names.joined(names.dns_subdomain(group) if group else []) + problems


def _validate_match(match: admission.MatchResources, path: str, errors: FieldErrors) -> None:
    for name in ("resourceRules", "excludeResourceRules"):
        for index, rule in enumerate(getattr(match, name)):
            at = f"{path}.{name}[{index}].resourceNames"
            errors.unique(at, rule.resourceNames)
            for number, resource in enumerate(rule.resourceNames):
                errors.invalid_for_each(f"{at}[{number}]", resource, names.path_segment(resource))
        validate_rules([rule.ruleWithOperations for rule in getattr(match, name)], f"{path}.{name}", errors)
    errors.enum(path, match, "matchPolicy")
    for name in ("namespaceSelector", "objectSelector"):
        validate_selector(getattr(match, name), f"{path}.{name}", errors)


def validate_binding(
    binding: admission.ValidatingAdmissionPolicyBinding | admission.MutatingAdmissionPolicyBinding, errors: FieldErrors
) -> None:
    """Check the policy name, the parameter reference and the match resources."""
    spec = binding.spec
    if spec.policyName:
        errors.invalid_for_each("spec.policyName", spec.policyName, names.dns_subdomain(spec.policyName))
    else:
        errors.required("spec.policyName")
    if spec.HasField("paramRef"):
        errors.invalid_for_each("spec.paramRef.name", spec.paramRef.name, names.path_segment(spec.paramRef.name))
        validate_selector(spec.paramRef.selector, "spec.paramRef.selector", errors)
        if spec.paramRef.name and spec.paramRef.HasField("selector"):
            for name in ("name", "selector"):
                errors.forbidden(f"spec.paramRef.{name}", "name and selector are mutually exclusive")
        elif not spec.paramRef.name and not spec.paramRef.HasField("selector"):
            errors.required("spec.paramRef", "one of name or selector must be specified")
        errors.one_of(
            "spec.paramRef.parameterNotFoundAction",
            spec.paramRef.parameterNotFoundAction,
            enum_of(spec.paramRef, "parameterNotFoundAction"),
            in_order=True,
        )
    if spec.HasField("matchResources"):
        _validate_match(spec.matchResources, "spec.matchResources", errors)
    if isinstance(binding, admission.MutatingAdmissionPolicyBinding):
        _validate_mutating_operations(spec.matchResources, "spec.matchResources", errors)


def validate_validating_binding(binding: admission.ValidatingAdmissionPolicyBinding, errors: FieldErrors) -> None:
    """Check the binding, including its validation actions."""
    validate_binding(binding, errors)
    actions = binding.spec.validationActions
    if not actions:
        errors.required("spec.validationActions")
    for index, action in enumerate(actions):
        if action not in ACTIONS:
            errors.not_supported(f"spec.validationActions[{index}]", action, ACTIONS)
        if action in actions[:index]:
            errors.duplicate(f"spec.validationActions[{index}]", action)
    if {"Deny", "Warn"} <= set(actions):
        reason = "repeating the same validation failure information in the API response and headers serves no purpose"
        errors.invalid("spec.validationActions", list(actions), f"must not contain both Deny and Warn ({reason})")
