"""Validation of ClusterTrustBundles."""

from collections import defaultdict

from cryptography import x509

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.security import pem
from knarr.control.api.validation.signers import bundle_name_errors, validate_signer
from knarr.protos.k8s.certificates_v1_pb2 import ClusterTrustBundle

BUNDLE_BYTES_MAX = 1 << 20
X509_ERRORS = (ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType)
"""The exceptions that parsing a certificate or its extensions can raise."""


def validate_bundle(bundle: ClusterTrustBundle, errors: FieldErrors) -> None:
    """Check that the bundle's name matches its signer, and that it contains only CA certificates, each only once."""
    spec = bundle.spec
    if name := bundle.metadata.name:
        errors.invalid_for_each("metadata.name", name, bundle_name_errors(name, spec.signerName))
    if spec.signerName:
        validate_signer(spec.signerName, "spec.signerName", errors)
    if len(spec.trustBundle.encode()) > BUNDLE_BYTES_MAX:
        errors.too_long("spec.trustBundle", BUNDLE_BYTES_MAX)
    else:
        errors.invalid_for_each("spec.trustBundle", "<value omitted>", _bundle_errors(spec.trustBundle))


def validate_bundle_update(new: ClusterTrustBundle, old: ClusterTrustBundle, errors: FieldErrors) -> None:
    """Forbid a change of the signer."""
    errors.immutable("spec.signerName", new.spec.signerName, old.spec.signerName)


def _bundle_errors(text: str) -> list[str]:
    problems = []
    positions = defaultdict[bytes, list[str]](list)
    for index, block in enumerate(pem.read_blocks(text)):
        check_budget(index)
        positions[block.content].append(str(index))
        if problem := _anchor_error(block):
            problems.append(f"entry {index} {problem}")
    if not positions:
        return ["at least one trust anchor must be provided"]
    repeated = (" ".join(indexes) for indexes in positions.values() if len(indexes) > 1)
    return problems or [f"duplicate trust anchor (indices [{indexes}])" for indexes in repeated]


def _anchor_error(block: pem.Block) -> str:
    if block.type != pem.CERTIFICATE:
        return f"has bad block type: {block.type}"
    if block.has_headers:
        return "has PEM block headers"
    try:
        values = [extension.value for extension in x509.load_der_x509_certificate(block.content).extensions]
    except X509_ERRORS:
        return "does not parse as X.509"
    is_ca = any(isinstance(value, x509.BasicConstraints) and value.ca for value in values)
    return "" if is_ca else "does not have the CA bit set"
