"""Validation of roles and role bindings. Source: the RBAC API reference."""

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.objectmeta import validate_selector
from knarr.protos.k8s import rbac_v1_pb2 as rbac

GROUP = "rbac.authorization.k8s.io"
SUBJECTS = enum_of(rbac.Subject, "kind")


def validate_role(role: rbac.Role | rbac.ClusterRole, errors: FieldErrors) -> None:
    """Check that each RBAC rule has verbs and resources. A ClusterRole's rule may have non-resource URLs instead."""
    for index, rule in enumerate(role.rules):
        path = f"rules[{index}]"
        if not rule.verbs:
            errors.required(f"{path}.verbs")
        if rule.nonResourceURLs:
            _validate_urls(rule, isinstance(role, rbac.Role), f"{path}.nonResourceURLs", errors)
            continue
        if not rule.apiGroups:
            errors.required(f"{path}.apiGroups", "resource rules must supply at least one api group")
        if not rule.resources:
            errors.required(f"{path}.resources", "resource rules must supply at least one resource")
    if isinstance(role, rbac.ClusterRole) and role.HasField("aggregationRule"):
        _validate_aggregation(role.aggregationRule, "aggregationRule.clusterRoleSelectors", errors)


def _validate_aggregation(rule: rbac.AggregationRule, path: str, errors: FieldErrors) -> None:
    if not rule.clusterRoleSelectors:
        errors.required(path, "at least one clusterRoleSelector required if aggregationRule is non-nil")
    for index, selector in enumerate(rule.clusterRoleSelectors):
        known = len(errors.causes)
        validate_selector(selector, f"{path}[{index}]", errors)
        if len(errors.causes) > known:
            errors.invalid(f"{path}[{index}]", NULL, "invalid label selector.")


def _validate_urls(rule: rbac.PolicyRule, namespaced: bool, path: str, errors: FieldErrors) -> None:
    urls = list(rule.nonResourceURLs)
    if namespaced:
        errors.invalid(path, urls, "namespaced rules cannot apply to non-resource URLs")
    if rule.apiGroups or rule.resources or rule.resourceNames:
        errors.invalid(path, urls, "rules cannot apply to both regular resources and non-resource URLs")


def validate_binding(binding: rbac.RoleBinding | rbac.ClusterRoleBinding, errors: FieldErrors) -> None:
    """Check the reference to the role, and the subjects."""
    role = binding.roleRef
    is_namespaced = isinstance(binding, rbac.RoleBinding)
    kinds = ("Role", "ClusterRole") if is_namespaced else ("ClusterRole",)
    if role.apiGroup != GROUP:
        errors.not_supported("roleRef.apiGroup", role.apiGroup, (GROUP,))
    if role.kind not in kinds:
        errors.not_supported("roleRef.kind", role.kind, kinds, in_order=True)
    if not role.name:
        errors.required("roleRef.name")
    else:
        errors.invalid_for_each("roleRef.name", role.name, names.path_segment(role.name))
    for index, subject in enumerate(binding.subjects):
        _validate_subject(subject, f"subjects[{index}]", is_namespaced, errors)


def _validate_subject(subject: rbac.Subject, path: str, is_namespaced: bool, errors: FieldErrors) -> None:
    if not subject.name:
        errors.required(f"{path}.name")
    if subject.kind not in SUBJECTS:
        errors.not_supported(f"{path}.kind", subject.kind, SUBJECTS, in_order=True)
    elif subject.kind != "ServiceAccount":
        if subject.apiGroup != GROUP:
            errors.not_supported(f"{path}.apiGroup", subject.apiGroup, (GROUP,))
    else:
        if subject.name:
            errors.invalid_for_each(f"{path}.name", subject.name, names.dns_subdomain(subject.name))
        if subject.apiGroup:
            errors.not_supported(f"{path}.apiGroup", subject.apiGroup, ("",))
        if not subject.namespace and not is_namespaced:
            errors.required(f"{path}.namespace")


def validate_binding_update(
    new: rbac.RoleBinding | rbac.ClusterRoleBinding,
    old: rbac.RoleBinding | rbac.ClusterRoleBinding,
    errors: FieldErrors,
) -> None:
    """Forbid changes to ``roleRef``, so that a binding cannot be switched to a role that the user may not grant."""
    errors.immutable("roleRef", new.roleRef, old.roleRef)
