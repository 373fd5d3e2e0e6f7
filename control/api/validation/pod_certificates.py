"""Validation of PodCertificateRequests, including the status in which a signer issues or denies the certificate."""

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.formats import times
from knarr.control.api.security import pem
from knarr.control.api.validation import signers
from knarr.control.api.validation.conditions import validate_conditions
from knarr.control.api.validation.trust_bundles import X509_ERRORS
from knarr.protos.k8s.certificates_v1_pb2 import PodCertificateRequest, PodCertificateRequestStatus

DECISIONS = ("Issued", "Denied", "Failed")
UID_MAX = 128
REQUEST_BYTES_MAX = 10 << 10
CHAIN_BYTES_MAX = 100 << 10
CHAIN = "status.certificateChain"
SKEW_S = 300
"""The largest allowed difference, in seconds, between a new certificate's start time and the server's clock."""
REFRESH_MARGIN_S = 600
"""The minimum number of seconds between ``beginRefreshAt`` and the start or the end of the certificate's lifetime."""


def validate_request(request: PodCertificateRequest, errors: FieldErrors) -> None:
    """Check the signer, the identities, the lifetime and the key."""
    spec = request.spec
    signers.validate_signer(spec.signerName, "spec.signerName", errors)
    signers.validate_user_annotations(spec.unverifiedUserAnnotations, "spec.unverifiedUserAnnotations", errors)
    for subject in ("pod", "serviceAccount", "node"):
        name = getattr(spec, f"{subject}Name")
        errors.invalid_for_each(f"spec.{subject}Name", name, names.dns_subdomain(name))
        uid = getattr(spec, f"{subject}UID")
        if not uid:
            errors.invalid(f"spec.{subject}UID", uid, "must not be empty")
        elif len(uid) > UID_MAX:
            errors.too_long(f"spec.{subject}UID", UID_MAX)
    bounds = [signers.POD_LIFETIME_S_MIN, signers.longest_lifetime_s(spec.signerName)]
    if not bounds[0] <= spec.maxExpirationSeconds <= bounds[1]:
        errors.invalid("spec.maxExpirationSeconds", spec.maxExpirationSeconds, f"must be in the range {bounds}")
    if len(spec.stubPKCS10Request) > REQUEST_BYTES_MAX:
        errors.too_long("spec.stubPKCS10Request", REQUEST_BYTES_MAX)
    elif problem := _key_error(spec.stubPKCS10Request):
        errors.invalid("spec.stubPKCS10Request", None, problem)


def _key_error(der: bytes) -> str:
    try:
        stub = x509.load_der_x509_csr(der)
        key = stub.public_key()
        if isinstance(key, rsa.RSAPublicKey) and key.key_size not in (3072, 4096):
            return "RSA keys must have modulus size 3072 or 4096"
        if isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name not in ("secp256r1", "secp384r1", "secp521r1"):
            return "elliptic public keys must use curve P256, P384, or P521"
        if not isinstance(key, rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey):
            return "unknown public key type; supported types are Ed25519, ECDSA, and RSA"
        return "" if stub.is_signature_valid else "invalid signature"
    except (*X509_ERRORS, UnsupportedAlgorithm):
        return "must be a valid PKCS#10 CSR"


def validate_request_update(new: PodCertificateRequest, old: PodCertificateRequest, errors: FieldErrors) -> None:
    """Forbid changes of the spec."""
    errors.immutable("spec", new.spec, old.spec)


def validate_answer(new: PodCertificateRequest, old: PodCertificateRequest, errors: FieldErrors) -> None:
    """Validate a signer's update of a request's status.

    The status can be set only once. It must either contain a valid certificate, or mark the request as denied or
    failed.
    """
    conditions = new.status.conditions
    for index, condition in enumerate(conditions):
        path = f"status.conditions[{index}]"
        errors.one_of(f"{path}.type", condition.type, DECISIONS)
        errors.one_of(f"{path}.status", condition.status, ("True",))
        if index:
            message = 'There may be at most one condition with type "Issued", "Denied", or "Failed"'
            errors.invalid(f"{path}.type", condition.type, message)
    validate_conditions(conditions, errors)
    if errors.causes or new.status == old.status:
        return
    if old.status.conditions:
        errors.invalid("status", None, "immutable after PodCertificateRequest is issued, denied, or failed")
    elif not conditions:
        errors.invalid("status", None, 'status is immutable unless transitioning to "Issued", "Denied", or "Failed"')
    elif conditions[0].type != "Issued":
        if any(_other_fields(new.status)):
            message = "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
            errors.invalid("status", None, message)
    elif leaf := _check_chain(new, errors):
        _check_times(new, leaf, errors)


def _other_fields(status: PodCertificateRequestStatus) -> tuple[object, ...]:
    return status.certificateChain, status.notBefore.seconds, status.beginRefreshAt.seconds, status.notAfter.seconds


def _check_chain(request: PodCertificateRequest, errors: FieldErrors) -> x509.Certificate | None:
    """Check the issued certificates. Return the pod's own certificate, or None if there is an error."""
    text = request.status.certificateChain
    if len(text.encode()) > CHAIN_BYTES_MAX:
        errors.too_long(CHAIN, CHAIN_BYTES_MAX)
        return None
    blocks = list(pem.read_blocks(text))
    if not blocks or any(block.type != pem.CERTIFICATE for block in blocks):
        errors.invalid(CHAIN, None, "issued certificate chain must consist of one or more CERTIFICATE PEM blocks")
        return None
    try:
        leaf, *_ = (x509.load_der_x509_certificate(block.content) for block in blocks)
        key = leaf.public_key()
        alternatives = [item.value for item in leaf.extensions if isinstance(item.value, x509.SubjectAlternativeName)]
    except (*X509_ERRORS, UnsupportedAlgorithm):
        errors.invalid(CHAIN, None, "a certificate does not parse as valid X.509")
        return None
    for alternative in alternatives:
        for name in alternative.get_values_for_type(x509.DNSName):
            if not all(name.split(".")):
                errors.invalid(CHAIN, name, "leaf certificate's DNSName should not have an empty label")
        for address in alternative.get_values_for_type(x509.RFC822Name):
            if not all(address.rpartition("@")):
                errors.invalid(CHAIN, address, "leaf certificate should not contain invalid EmailAddress")
    if key != x509.load_der_x509_csr(request.spec.stubPKCS10Request).public_key():
        errors.invalid(CHAIN, None, "leaf certificate was not issued to the requested public key")
    return None if errors.causes else leaf


def _check_times(request: PodCertificateRequest, leaf: x509.Certificate, errors: FieldErrors) -> None:
    status = request.status
    start = int(leaf.not_valid_before_utc.timestamp())
    end = int(leaf.not_valid_after_utc.timestamp())
    for name, expected in (("notBefore", start), ("notAfter", end)):
        if not status.HasField(name):
            errors.required(f"status.{name}", "must be present and consistent with the issued certificate")
        elif getattr(status, name).seconds != expected:
            message = f"must be set to the time encoded in the leaf certificate, {times.format_seconds(expected)}"
            errors.invalid(f"status.{name}", getattr(status, name), message)
    if abs(start - times.now().seconds) >= SKEW_S:
        errors.invalid("status.notBefore", status.notBefore, "must be within 5 minutes of the API server's time")
    longest_s = request.spec.maxExpirationSeconds
    if not signers.POD_LIFETIME_S_MIN <= end - start <= longest_s:
        message = f"leaf certificate lifetime must be >= 1 hour and <= spec.maxExpirationSeconds ({longest_s})"
        errors.invalid(CHAIN, f"{end - start}s", message)
    message = "must be at least 10 minutes after status.notBefore, and at least 10 minutes before status.notAfter"
    if not status.HasField("beginRefreshAt"):
        errors.required("status.beginRefreshAt", message)
    elif not start + REFRESH_MARGIN_S <= status.beginRefreshAt.seconds <= end - REFRESH_MARGIN_S:
        errors.invalid("status.beginRefreshAt", status.beginRefreshAt, message)
