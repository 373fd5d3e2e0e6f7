"""Validation of API services."""

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.protos.k8s.apiregistration_v1_pb2 import APIService

GROUP_PRIORITY_MAX, VERSION_PRIORITY_MAX = 20000, 1000


def validate_api_service(service: APIService, errors: FieldErrors) -> None:
    """Check that the name matches the group and version, and check the priorities and the backing service."""
    spec = service.spec
    expected = f"{service.spec.version}.{service.spec.group}"
    if service.metadata.name not in ("", expected):
        errors.invalid("metadata.name", service.metadata.name, f'must be `spec.version+"."+spec.group`: "{expected}"')
    if spec.group or spec.version != "v1":
        errors.name(
            "spec.group",
            spec.group,
            names.dns_subdomain,
            "only v1 may have an empty group and it better be legacy kube",
        )
    errors.invalid_for_each("spec.version", spec.version, names.dns_1035(spec.version))
    for name, value, maximum in (
        ("groupPriorityMinimum", spec.groupPriorityMinimum, GROUP_PRIORITY_MAX),
        ("versionPriority", spec.versionPriority, VERSION_PRIORITY_MAX),
    ):
        if not 0 < value <= maximum:
            errors.invalid(f"spec.{name}", value, f"must be positive and less than {maximum}")
    if not spec.HasField("service"):
        if spec.caBundle or spec.insecureSkipTLSVerify:
            errors.invalid("spec.caBundle", None, "local APIServices may not have a caBundle or skip verification")
        return
    for name in ("name", "namespace"):
        if not getattr(spec.service, name):
            errors.required(f"spec.service.{name}")
    for problem in names.port(spec.service.port):
        errors.invalid("spec.service.port", spec.service.port, f"port is not valid: {problem}")
    if spec.insecureSkipTLSVerify and spec.caBundle:
        errors.invalid("spec.insecureSkipTLSVerify", True, "may not be true if caBundle is present")
