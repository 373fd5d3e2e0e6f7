"""Validation of CertificateSigningRequests. Source: Kubernetes' reference "Certificates and Certificate Signing"."""

from cryptography import x509

from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.signers import validate_signer
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest, CertificateSigningRequestSpec

APPROVED = "Approved"
DENIED = "Denied"
FAILED = "Failed"
USAGES = enum_of(CertificateSigningRequestSpec, "usages")
LIFETIME_S_MIN = 600


def validate_request(request: CertificateSigningRequest, errors: FieldErrors) -> None:
    """Check the PKCS #10 request, the signer, the usages, and the conditions."""
    spec = request.spec
    if problem := _request_error(spec.request):
        errors.invalid("spec.request", None, problem)
    if not spec.usages:
        errors.required("spec.usages")
    for index, usage in enumerate(spec.usages):
        errors.one_of(f"spec.usages[{index}]", usage, USAGES)
        if usage in spec.usages[:index]:
            errors.duplicate(f"spec.usages[{index}]", usage)
    validate_signer(spec.signerName, "spec.signerName", errors)
    if spec.signerName == "kubernetes.io/legacy-unknown":
        errors.invalid("spec.signerName", spec.signerName, "the legacy signerName is not allowed via this API version")
    if spec.HasField("expirationSeconds") and spec.expirationSeconds < LIFETIME_S_MIN:
        message = f"may not specify a duration less than {LIFETIME_S_MIN} seconds (10 minutes)"
        errors.invalid("spec.expirationSeconds", spec.expirationSeconds, message)
    _validate_conditions(request, errors)
    if request.status.certificate and not _is_certificate(request.status.certificate):
        errors.invalid("status.certificate", None, "must contain one or more PEM blocks, all of type CERTIFICATE")


def _validate_conditions(request: CertificateSigningRequest, errors: FieldErrors) -> None:
    seen: set[str] = set()
    for index, condition in enumerate(request.status.conditions):
        path = f"status.conditions[{index}]"
        if not condition.type:
            errors.required(f"{path}.type")
        is_decision = condition.type in (APPROVED, DENIED, FAILED)
        errors.one_of(f"{path}.status", condition.status, ("True",) if is_decision else enum_of(condition, "status"))
        if condition.type in seen:
            errors.duplicate(f"{path}.type", condition.type)
        seen.add(condition.type)
    if {APPROVED, DENIED} <= seen:
        decisions = [f'conditions[{{"type": "{type_}"}}]' for type_ in (APPROVED, DENIED)]
        message = f"must specify at most one of: `{'`, `'.join(decisions)}`"
        errors.invalid("status.conditions", f"{{{', '.join(decisions)}}}", message)


def validate_request_update(
    new: CertificateSigningRequest, old: CertificateSigningRequest, errors: FieldErrors
) -> None:
    """Forbid removing an Approved, Denied or Failed condition, or changing an issued certificate."""
    remaining = {condition.type for condition in new.status.conditions}
    for condition in old.status.conditions:
        if condition.type in (APPROVED, DENIED, FAILED) and condition.type not in remaining:
            errors.forbidden("status.conditions", f"updates may not remove a condition of type {condition.type}")
    if old.status.certificate and new.status.certificate != old.status.certificate:
        errors.forbidden("status.certificate", "updates may not change a certificate that is issued")


def _request_error(pem: bytes) -> str:
    """Return an error message if a PEM-encoded certificate request is invalid, and otherwise ""."""
    if not pem.lstrip().startswith(b"-----BEGIN CERTIFICATE REQUEST-----"):
        return "PEM block type must be CERTIFICATE REQUEST"
    try:
        return "" if x509.load_pem_x509_csr(pem).is_signature_valid else "the request is not signed with its own key"
    except (ValueError, TypeError) as err:
        return f"the request cannot be parsed: {err}"


def _is_certificate(pem: bytes) -> bool:
    try:
        return bool(x509.load_pem_x509_certificates(pem))
    except ValueError:
        return False
