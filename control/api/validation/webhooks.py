"""Validation of webhook configurations."""

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.checks.string_formats import parse_url
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.objectmeta import validate_selector
from knarr.protos.k8s.admissionregistration_v1_pb2 import (
    MatchCondition,
    MutatingWebhook,
    MutatingWebhookConfiguration,
    RuleWithOperations,
    ValidatingWebhookConfiguration,
)
lazy from knarr.control.api.cel.declarations import ADMISSION, validate_expression

if TYPE_CHECKING:
    from knarr.control.api.cel.checker import Scope

OPERATIONS = enum_of(RuleWithOperations, "operations")
REVIEWS = ("v1", "v1beta1")
TIMEOUT_S_MAX = 30
CONDITIONS_MAX = 64


def validate_validating_webhooks(configuration: ValidatingWebhookConfiguration, errors: FieldErrors) -> None:
    """Check every webhook."""
    _validate_webhooks(configuration.Webhooks, errors)


def validate_mutating_webhooks(configuration: MutatingWebhookConfiguration, errors: FieldErrors) -> None:
    """Check every webhook, including its reinvocation policy."""
    _validate_webhooks(configuration.Webhooks, errors)


def _validate_webhooks(hooks: Iterable[Any], errors: FieldErrors) -> None:
    seen: set[str] = set()
    for index, hook in enumerate(hooks):
        path = f"webhooks[{index}]"
        _validate_name(hook.name, f"{path}.name", errors)
        validate_rules(hook.rules, f"{path}.rules", errors)
        errors.enum(path, hook, "failurePolicy")
        errors.enum(path, hook, "matchPolicy")
        if not hook.HasField("sideEffects"):
            errors.required(f"{path}.sideEffects", "must specify one of None, NoneOnDryRun")
        elif hook.sideEffects not in ("None", "NoneOnDryRun"):
            errors.not_supported(f"{path}.sideEffects", hook.sideEffects, ("None", "NoneOnDryRun"))
        if not 1 <= hook.timeoutSeconds <= TIMEOUT_S_MAX:
            detail = f"the timeout value must be between 1 and {TIMEOUT_S_MAX} seconds"
            errors.invalid(f"{path}.timeoutSeconds", hook.timeoutSeconds, detail)
        for name in ("namespaceSelector", "objectSelector"):
            validate_selector(getattr(hook, name), f"{path}.{name}", errors)
        if isinstance(hook, MutatingWebhook):
            errors.enum(path, hook, "reinvocationPolicy")
        validate_client(hook.clientConfig, f"{path}.clientConfig", errors)
        validate_conditions(hook.matchConditions, f"{path}.matchConditions", errors)
        validate_review_versions(hook.admissionReviewVersions, f"{path}.admissionReviewVersions", errors)
        if hook.name and hook.name in seen:
            errors.duplicate(f"{path}.name", hook.name)
        seen.add(hook.name)


def _validate_name(name: str, path: str, errors: FieldErrors) -> None:
    if not name:
        errors.required(path)
    elif problems := [*names.dns_subdomain(name)]:
        errors.invalid(path, name, ",".join(problems))
    elif name.count(".") < 2:
        errors.invalid(path, name, "should be a domain with at least three segments separated by dots")


def validate_review_versions(versions: Sequence[str], path: str, errors: FieldErrors) -> None:
    """Validate the list of AdmissionReview or ConversionReview versions that a webhook accepts."""
    if not versions:
        errors.required(path, f"must specify one of {', '.join(REVIEWS)}")
        return
    for index, version in enumerate(versions):
        is_duplicate = version in versions[:index]
        errors.invalid_for_each(
            f"{path}[{index}]", version, ["duplicate version"] if is_duplicate else names.dns_1035(version)
        )
    if not {*versions} & {*REVIEWS}:
        errors.invalid(path, [*versions], f"must include at least one of {', '.join(REVIEWS)}")


def validate_client(client: Any, path: str, errors: FieldErrors) -> None:
    """Validate the ``clientConfig`` of an admission or conversion webhook."""
    if client.HasField("url") == client.HasField("service"):
        errors.required(path, "exactly one of url or service is required")
    elif client.HasField("url"):
        _validate_url(client.url, f"{path}.url", errors)
    else:
        for name in ("name", "namespace"):
            if not getattr(client.service, name):
                errors.required(f"{path}.service.{name}")
        port = client.service.port
        if not 1 <= port <= 65535:
            message = "port is not valid: must be between 1 and 65535, inclusive"
            errors.invalid(f"{path}.service.port", port, message)
        errors.invalid_for_each(f"{path}.service.path", client.service.path, _path_errors(client.service.path))


def _validate_url(url: str, path: str, errors: FieldErrors) -> None:
    form = "; desired format: https://host[/path]"
    try:
        parts = parse_url(url)
    except ValueError as err:
        errors.required(path, f"url must be a valid URL: {err}{form}")
        return
    if parts.scheme != "https":
        errors.invalid(path, parts.scheme, f"'https' is the only allowed URL scheme{form}")
    user, _, host = parts.netloc.rpartition("@")
    if not host:
        errors.invalid(path, host, f"host must be specified{form}")
    for value, message in (
        (user, "user information is not permitted in the URL"),
        (parts.fragment, "fragments are not permitted in the URL"),
        (parts.query, "query parameters are not permitted in the URL"),
    ):
        if value:
            errors.invalid(path, value, message)


def _path_errors(path: str) -> Iterator[str]:
    if path in ("", "/"):
        return
    if not path.startswith("/"):
        yield "must start with a '/'"
    for index, step in enumerate(path[1:].removesuffix("/").split("/")):
        if not step:
            yield f"segment[{index}] may not be empty"
        else:
            yield from (f"segment[{index}]: {problem}" for problem in names.dns_subdomain(step))


def validate_rules(rules: Iterable[RuleWithOperations], path: str, errors: FieldErrors) -> None:
    """Check the rules that select the requests for a webhook or policy."""
    for index, entry in enumerate(rules):
        at = f"{path}[{index}]"
        rule = entry.rule
        _validate_wildcard_list(entry.operations, f"{at}.operations", "operations", errors)
        for number, operation in enumerate(entry.operations):
            if operation not in OPERATIONS:
                errors.not_supported(f"{at}.operations[{number}]", operation, OPERATIONS)
        _validate_wildcard_list(rule.apiGroups, f"{at}.apiGroups", "API groups", errors)
        _validate_wildcard_list(rule.apiVersions, f"{at}.apiVersions", "API versions", errors)
        for name in ("apiVersions", "resources"):
            if name == "resources" and not rule.resources:
                errors.required(f"{at}.resources")
            for number, value in enumerate(getattr(rule, name)):
                if not value:
                    errors.required(f"{at}.{name}[{number}]")
        _validate_subresources(rule.resources, f"{at}.resources", errors)
        if "*/*" in rule.resources and len(rule.resources) > 1:
            message = "if '*/*' is present, must not specify other resources"
            errors.invalid(f"{at}.resources", [*rule.resources], message)
        if "*" in rule.resources and any(value and "/" not in value and value != "*" for value in rule.resources):
            message = "if '*' is present, must not specify other resources without subresources"
            errors.invalid(f"{at}.resources", [*rule.resources], message)
        errors.enum(at, rule, "scope")


def _validate_subresources(resources: Sequence[str], path: str, errors: FieldErrors) -> None:
    """Reject subresource entries that an earlier wildcard, such as ``pods/*``, already covers."""
    seen = set()
    for index, value in enumerate(resources):
        resource, slash, subresource = value.partition("/")
        for wildcard in (f"{resource}/*", f"*/{subresource}"):
            if slash and wildcard in seen:
                errors.invalid(f"{path}[{index}]", value, f"if '{wildcard}' is present, must not specify {value}")
        seen.add(value)


def _validate_wildcard_list(values: Sequence[str], path: str, label: str, errors: FieldErrors) -> None:
    if not values:
        errors.required(path)
    elif "*" in values and len(values) > 1:
        errors.invalid(path, [*values], f"if '*' is present, must not specify other {label}")


def validate_conditions(
    conditions: Iterable[MatchCondition], path: str, errors: FieldErrors, scope: Scope | None = None
) -> None:
    """Check that match conditions have unique names and valid CEL expressions.

    ``scope`` declares the available CEL variables, and defaults to the variables for webhooks.
    """
    conditions = [*conditions]
    seen = set[str]()
    if len(conditions) > CONDITIONS_MAX:
        errors.too_many(path, len(conditions), CONDITIONS_MAX)
    for index, condition in enumerate(conditions):
        at = f"{path}[{index}]"
        expression = condition.expression.strip()
        if not expression:
            errors.required(f"{at}.expression")
        else:
            validate_expression(expression, "condition", scope or ADMISSION, f"{at}.expression", errors)
        if condition.name:
            errors.invalid_for_each(f"{at}.name", condition.name, names.qualified(condition.name))
        else:
            errors.required(f"{at}.name")
        if condition.name and condition.name in seen:
            errors.duplicate(f"{at}.name", condition.name)
        seen.add(condition.name)
