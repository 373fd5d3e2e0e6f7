"""Validation of resource names and quantities: requests and limits of containers, quotas, capacities."""

from collections.abc import Iterable
from fractions import Fraction

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.formats import quantity
from knarr.control.api.pods.resources import HUGE_PAGES
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.resource_pb2 import Quantity

CONTAINER_RESOURCES = frozenset({"cpu", "memory", "ephemeral-storage"})
POD_RESOURCES = frozenset({"cpu", "memory", "limits.cpu", "limits.memory", "requests.cpu", "requests.memory"})
SERVICES = frozenset({"services", "services.loadbalancers", "services.nodeports"})
COUNTS = SERVICES | {
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
}
"""Quota entries that count objects or ports, so their amounts are integers."""
DISK = frozenset({"limits.ephemeral-storage", "requests.ephemeral-storage", "requests.storage"})
QUOTA_RESOURCES = COUNTS | CONTAINER_RESOURCES | POD_RESOURCES | DISK
"""The resources that a quota can limit, besides huge pages and names with a domain or ``count/`` prefix."""


def validate_resource(name: str, path: str, purpose: str, errors: FieldErrors) -> None:
    """Validate a resource name. ``purpose`` is "for quota", "for containers", "for pods", or "" for any use."""
    problems = names.qualified(name)
    if purpose == "for pods":
        if not problems and "/" not in name and name != "storage" and not is_for_quotas(name):
            problems.append("must be a standard resource type or fully qualified")
        elif not problems and name not in ("cpu", "memory") and not name.startswith(HUGE_PAGES):
            errors.not_supported(path, name, ("cpu", HUGE_PAGES, "memory"))
    elif "/" in name:
        if purpose == "for containers" and not is_native(name) and not is_extended(name):
            problems.append("doesn't follow extended resource name standard")
    else:
        if not problems and name != "storage" and not is_for_quotas(name):
            problems.append("must be a standard resource type or fully qualified")
        if not {"for quota": is_for_quotas, "for containers": _is_for_containers}.get(purpose, bool)(name):
            problems.append(f"must be a standard resource {purpose}")
    errors.invalid_for_each(path, name, problems)


def validate_amount(name: str, amount: Quantity, path: str, errors: FieldErrors) -> Fraction:
    """Check that an amount is not negative, and is an integer for an indivisible resource. Returns the value."""
    value = value_of(amount, path, errors)
    if value < 0:
        errors.invalid(path, amount.string, "must be greater than or equal to 0")
    if value.denominator != 1 and (name in COUNTS or is_extended(name)):
        errors.invalid(path, amount.string, "must be an integer")
    return value


def validate_positive(amount: Quantity, path: str, errors: FieldErrors) -> bool:
    """Check that a quantity is greater than zero, and return True if it is."""
    is_positive = value_of(amount, path, errors) > 0
    if not is_positive:
        errors.invalid(path, amount.string or "0", "must be greater than zero")
    return is_positive


def value_of(amount: Quantity, path: str, errors: FieldErrors) -> Fraction:
    """Parse a quantity. If it is invalid, report an error and return 0."""
    try:
        return quantity.parse(amount.string or "0")
    except quantity.QuantityError as err:
        errors.invalid(path, amount.string, str(err))
        return Fraction(0)


def is_for_quotas(name: str) -> bool:
    """Whether a name without a domain is a resource that a quota can limit."""
    return name in QUOTA_RESOURCES or name.removeprefix("requests.").startswith(HUGE_PAGES)


def _is_for_containers(name: str) -> bool:
    return name in CONTAINER_RESOURCES or name.startswith(HUGE_PAGES)


def is_native(name: str) -> bool:
    """Return whether a resource name is built into Kubernetes, rather than defined by a third party."""
    return "/" not in name or "kubernetes.io/" in name


def is_extended(name: str) -> bool:
    """Whether this is an extended resource, such as a device, which comes only in whole units."""
    return not is_native(name) and not name.startswith("requests.") and not names.qualified(f"requests.{name}")


def can_be_overcommitted(name: str) -> bool:
    """Whether a container may use more of the resource than it requests."""
    return is_native(name) and not name.startswith(HUGE_PAGES)


# -- requests and limits -----------------------------------------------------------------------------------------


def validate_requirements(
    resources: core.ResourceRequirements,
    path: str,
    errors: FieldErrors,
    claims: frozenset[str] = frozenset(),
    purpose: str = "for containers",
) -> None:
    """Check names and amounts, and that no request exceeds its limit. ``claims`` are the pod's resource claims."""
    for name, amount in sorted(resources.limits.items()):
        at = f"{path}.limits[{name}]"
        validate_resource(name, at, purpose, errors)
        validate_amount(name, amount, at, errors)
        _validate_pages(name, amount, at, errors)
    for name, amount in sorted(resources.requests.items()):
        at = f"{path}.requests[{name}]"
        validate_resource(name, at, purpose, errors)
        validate_amount(name, amount, at, errors)
        _validate_request(name, resources, path, errors)
        _validate_pages(name, amount, at, errors)
    requested = {*resources.limits, *resources.requests}
    if any(name.startswith(HUGE_PAGES) for name in requested) and not requested & {"cpu", "memory"}:
        errors.forbidden(path, "HugePages require cpu or memory")
    _validate_claims(resources.claims, f"{path}.claims", claims, errors)


def _validate_request(name: str, resources: core.ResourceRequirements, path: str, errors: FieldErrors) -> None:
    ignored = FieldErrors()
    request = resources.requests[name]
    at = f"{path}.requests"
    request_value = value_of(request, at, ignored)
    if name not in resources.limits:
        if not can_be_overcommitted(name):
            errors.required(f"{path}.limits", "Limit must be set for non overcommitable resources")
        return
    limit = resources.limits[name]
    limit_value = value_of(limit, at, ignored)
    if request_value != limit_value and not can_be_overcommitted(name):
        errors.invalid(at, request.string, f"must be equal to {name} limit of {limit.string}")
    elif request_value > limit_value:
        errors.invalid(at, request.string, f"must be less than or equal to {name} limit of {limit.string}")


def _validate_pages(name: str, amount: Quantity, path: str, errors: FieldErrors) -> None:
    """Check that a huge page amount is a multiple of the page size."""
    if not name.startswith(HUGE_PAGES):
        return
    ignored = FieldErrors()
    size = value_of(Quantity(string=name.removeprefix(HUGE_PAGES)), path, ignored)
    if size <= 0 or size.denominator != 1 or value_of(amount, path, ignored) % size:
        errors.invalid(path, amount.string, f"{amount.string} is not positive integer multiple of {name}")


def _validate_claims(
    claims: Iterable[core.ResourceClaim], path: str, known: frozenset[str], errors: FieldErrors
) -> None:
    seen: set[str] = set()
    for index, claim in enumerate(claims):
        at = f"{path}[{index}]"
        key = f"{claim.name}/{claim.request}" if claim.request else claim.name
        if not claim.name:
            errors.required(at)
            continue
        if claim.request and claim.name not in seen:
            errors.invalid_for_each(f"{at}.request", claim.request, names.dns_label(claim.request))
        if claim.name in seen or key in seen:
            errors.duplicate(at, claim.name if claim.name in seen else key)
        elif not claim.request and any(other.startswith(f"{claim.name}/") for other in seen):
            errors.duplicate(at, claim.name)
        seen.add(key)
        if claim.name not in known:
            suffix = f": {', '.join(sorted(known))}" if known else " which is empty"
            errors.not_found(at, claim.name, f"must be one of the names in pod.spec.resourceClaims{suffix}")
