"""Certificate requests of a node: a client certificate for the API, and a serving certificate for its kubelet.

Source: Kubernetes' reference "Certificates and Certificate Signing Requests", signers.
"""

import os
from collections.abc import Sequence
from ipaddress import ip_address
from typing import TYPE_CHECKING

lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import hashes
lazy from cryptography.hazmat.primitives.asymmetric import ec
lazy from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
lazy from knarr.rpc.common_names import common_name

if TYPE_CHECKING:
    from datetime import datetime


CLIENT = "kubernetes.io/kube-apiserver-client-kubelet"
SERVING = "kubernetes.io/kubelet-serving"
GROUP = "system:nodes"
PREFIX = "system:node:"


def generate_key() -> ec.EllipticCurvePrivateKey:
    """Generate a private key."""
    return ec.generate_private_key(ec.SECP256R1())


def to_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Serialize a private key in PEM format."""
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def request_for(
    node: str, signer: str, key: ec.EllipticCurvePrivateKey, hosts: Sequence[str] = ()
) -> CertificateSigningRequest:
    """Build a node's CertificateSigningRequest. ``hosts`` become the subject alternative names."""
    names = [x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, GROUP)]
    subject = x509.Name([*names, common_name(PREFIX + node)])
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
    if hosts:
        alternative = x509.SubjectAlternativeName([host_name(host) for host in hosts])
        builder = builder.add_extension(alternative, critical=False)
    request = CertificateSigningRequest(metadata={"name": f"node-csr-{os.urandom(8).hex()}"})
    request.spec.signerName = signer
    request.spec.request = builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)
    request.spec.usages.extend(["digital signature", "server auth" if signer == SERVING else "client auth"])
    return request


def self_signed(
    subject: str, key: ec.EllipticCurvePrivateKey, hosts: Sequence[str], begin: datetime, end: datetime
) -> bytes:
    """Create a self-signed serving certificate in PEM format."""
    name = x509.Name([common_name(subject)])
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    builder = builder.serial_number(x509.random_serial_number()).not_valid_before(begin).not_valid_after(end)
    builder = builder.add_extension(x509.SubjectAlternativeName([host_name(host) for host in hosts]), critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)


def host_name(text: str) -> x509.GeneralName:
    """The name or address of a host as a subject alternative name."""
    try:
        return x509.IPAddress(ip_address(text))
    except ValueError:
        return x509.DNSName(text)


def is_valid_for(certificate: x509.Certificate, host: str) -> bool:
    """Whether the certificate is valid for ``host``."""
    names = (
        extension.value
        for extension in certificate.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
    )
    return any(host_name(host) in alt_names for alt_names in names)


def failure_reason(request: CertificateSigningRequest) -> str:
    """Return the reason why a certificate request was denied or failed, or "" if neither happened."""
    failures = (condition for condition in request.status.conditions if condition.type in ("Denied", "Failed"))
    return next((condition.message or condition.reason for condition in failures), "")
