"""Validation of signer names, and of the volume sources that refer to signers."""

from collections.abc import Callable, Mapping

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.validation.objectmeta import ANNOTATIONS_BYTES_MAX, validate_selector
from knarr.protos.k8s import core_v1_pb2 as core

DOMAIN_MAX = 253
SIGNER_MAX = 571
KEY_TYPES = ("RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519")
CERTIFICATE_PATHS = ("credentialBundlePath", "keyPath", "certificateChainPath")
POD_LIFETIME_S_MIN = 3600
DAY_S = 24 * 3600


def validate_signer(name: str, path: str, errors: FieldErrors) -> None:
    """Check that a signer's name has the form ``example.com/name``."""
    if not name:
        errors.required(path)
    elif len(name) > SIGNER_MAX:
        errors.too_long(path, SIGNER_MAX)
    elif name.count("/") != 1:
        errors.invalid(path, name, "must be a fully qualified domain and path of the form 'example.com/signer-name'")
    else:
        domain, _, rest = name.partition("/")
        if len(domain) > DOMAIN_MAX:
            errors.too_long(path, DOMAIN_MAX)
        errors.invalid_for_each(path, domain, _label_errors(domain, names.dns_label))
        if "." not in domain:
            errors.invalid(path, domain, "should be a domain with at least two segments separated by dots")
        errors.invalid_for_each(path, rest, _label_errors(rest, names.dns_subdomain))


def _label_errors(text: str, rule: Callable[[str], list[str]]) -> list[str]:
    """Return the errors in the first invalid one of the labels that dots separate."""
    for label in text.split("."):
        if problems := rule(label):
            return [f'validating label "{label}": {problem}' for problem in problems]
    return []


def bundle_name_errors(name: str, signer: str) -> list[str]:
    """Return the errors in the name of a ClusterTrustBundle. ``signer`` is empty if the bundle has no signer."""
    prefix = signer.replace("/", ":") + ":" if signer else ""
    if not signer and ":" in name:
        return ['ClusterTrustBundle without signer name must not have ":" in its name']
    if not name.startswith(prefix):
        return [f"ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"]
    return names.dns_subdomain(name.removeprefix(prefix))


def longest_lifetime_s(signer: str) -> int:
    """Return the longest certificate lifetime that a pod may request: 91 days, or 1 day from Kubernetes' signers."""
    is_kubernetes = f".{signer.partition('/')[0]}".endswith(".kubernetes.io")
    return DAY_S if is_kubernetes else 91 * DAY_S


def validate_user_annotations(annotations: Mapping[str, str], path: str, errors: FieldErrors) -> None:
    """Validate the ``userAnnotations`` that a pod passes to a signer. Each key needs a domain prefix."""
    for key in map(str.lower, sorted(annotations)):
        problems = names.qualified(key)
        if not problems and "/" not in key:
            problems = ['must be a domain-prefixed key (such as "acme.io/foo")']
        errors.invalid_for_each(path, key, problems)
    if sum(len(f"{key}{value}".encode()) for key, value in annotations.items()) > ANNOTATIONS_BYTES_MAX:
        errors.too_long(path, ANNOTATIONS_BYTES_MAX)


def validate_bundle_source(source: core.ClusterTrustBundleProjection, path: str, errors: FieldErrors) -> None:
    """Check how a clusterTrustBundle source selects its bundles."""
    if source.HasField("name") and source.HasField("signerName"):
        errors.invalid(path, None, "only one of name and signerName may be used")
    elif source.HasField("name"):
        if not source.name:
            errors.required(f"{path}.name", "must be a valid object name")
        signer = source.name.rpartition(":")[0].replace(":", "/")
        for problem in bundle_name_errors(source.name, signer):
            errors.invalid(f"{path}.name", source.name, f"not a valid clustertrustbundlename: {problem}")
        if source.HasField("labelSelector"):
            errors.invalid(f"{path}.labelSelector", None, "labelSelector must be unset if name is specified")
    elif source.HasField("signerName"):
        if not source.signerName:
            errors.required(f"{path}.signerName", "must be a valid signer name")
        validate_signer(source.signerName, f"{path}.signerName", errors)
        validate_selector(source.labelSelector, f"{path}.labelSelector", errors)
    else:
        errors.required(path, "either name or signerName must be specified")


def validate_certificate_source(source: core.PodCertificateProjection, path: str, errors: FieldErrors) -> None:
    """Check a podCertificate source."""
    validate_signer(source.signerName, f"{path}.signerName", errors)
    validate_user_annotations(source.userAnnotations, f"{path}.userAnnotations", errors)
    if source.keyType not in KEY_TYPES:
        errors.not_supported(f"{path}.keyType", source.keyType, KEY_TYPES, in_order=True)
    lifetime_s = source.maxExpirationSeconds
    longest_s = longest_lifetime_s(source.signerName)
    if source.HasField("maxExpirationSeconds") and not POD_LIFETIME_S_MIN <= lifetime_s <= longest_s:
        bound = f"<= {longest_s}" if lifetime_s > longest_s else f">= {POD_LIFETIME_S_MIN}"
        errors.invalid(f"{path}.maxExpirationSeconds", lifetime_s, f"if provided, maxExpirationSeconds must be {bound}")
    files = {name: getattr(source, name) for name in CERTIFICATE_PATHS if getattr(source, name)}
    for name, file in files.items():
        errors.invalid_for_each(f"{path}.{name}", file, names.file_path(file))
    if not files:
        errors.required(path, "specify at least one of credentialBundlePath, keyPath, and certificateChainPath")
