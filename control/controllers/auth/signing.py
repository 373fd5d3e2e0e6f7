"""The approval policy for node certificates, and the signer. Pure, except for reading the CA.

Source: Kubernetes' reference "Certificates and Certificate Signing Requests", signers; "TLS
bootstrapping", approval.
"""

import logging
import re
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from knarr.control.api.security.jointokens import GROUP as BOOTSTRAPPERS
from knarr.control.api.security.nodecertificates import CLIENT as NODE
from knarr.control.api.security.nodecertificates import GROUP as NODES
from knarr.control.api.security.nodecertificates import PREFIX as NODE_PREFIX
from knarr.control.api.security.nodecertificates import SERVING
from knarr.protos.k8s import certificates_v1_pb2 as certificates
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

MAX_LIFETIME = timedelta(days=365)
SKEW = timedelta(minutes=5)
"""How far the clock of a verifier may be behind."""
EXTENDED = {"client auth": ExtendedKeyUsageOID.CLIENT_AUTH, "server auth": ExtendedKeyUsageOID.SERVER_AUTH}
LOOPBACK = frozenset({"localhost", "127.0.0.1", "::1"})
"""The hosts at which the components of a control plane reach its API server."""
SERVICE_NAMES = re.compile(r"kubernetes(\.default)?|.*\.svc(\.cluster\.local)?")
"""The names at which pods reach the API server, and the API server its webhooks."""


@dataclass(frozen=True)
class Authority:
    """The certificate and the key of the cluster's CA."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey

    @classmethod
    def read(cls, certificate: Path, key: Path) -> "Authority":
        """Read them from PEM files. Raises OSError, ValueError."""
        private_key = load_pem_private_key(key.read_bytes(), None)
        if not isinstance(private_key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
            raise ValueError(f"{key} is neither an RSA nor an elliptic curve key")
        return cls(x509.load_pem_x509_certificate(certificate.read_bytes()), private_key)

    def sign(
        self,
        request: x509.CertificateSigningRequest,
        usages: Iterable[str],
        lifetime: timedelta,
        without: Container[str] = (),
    ) -> bytes:
        """The certificate for a request, in PEM. The hosts in ``without`` are omitted."""
        now = datetime.now(UTC)
        end = min(now + lifetime, self.certificate.not_valid_after_utc)
        uses = x509.ExtendedKeyUsage([EXTENDED[usage] for usage in usages if usage in EXTENDED])
        builder = (
            x509.CertificateBuilder()
            .subject_name(request.subject)
            .issuer_name(self.certificate.subject)
            .public_key(request.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - SKEW)
            .not_valid_after(end)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(uses, critical=False)
            .add_extension(self._identifier(), critical=False)
        )
        if hosts := [host for host in _hosts(request) if str(host.value) not in without]:
            builder = builder.add_extension(x509.SubjectAlternativeName(hosts), critical=False)
        return builder.sign(self.key, hashes.SHA256()).public_bytes(Encoding.PEM)

    def _identifier(self) -> x509.AuthorityKeyIdentifier:
        """The identifier of the CA's key, as in its certificate. Programs compute it in different ways."""
        try:
            named = self.certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        except x509.ExtensionNotFound:
            return x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(named)


def _hosts(request: x509.CertificateSigningRequest) -> list[x509.GeneralName]:
    try:
        return list(request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except x509.ExtensionNotFound:
        return []


def denial_reason(
    spec: certificates.CertificateSigningRequestSpec,
    request: x509.CertificateSigningRequest,
    nodes: Iterable[core.Node],
    api: Container[str] = (),
) -> str | None:
    """The reason to deny a node's request; "" to approve it; None if this controller does not decide such requests.

    The holder of a bootstrap token may become any node that does not exist. An existing node may renew its certificate.
    A node may serve under its own name and at addresses that no other node has. ``api`` holds the addresses of the
    service ``kubernetes``: clients would mistake a node with one of them for the API server.
    """
    user = _subject_value(request, NameOID.COMMON_NAME)
    if spec.signerName not in (NODE, SERVING) or not user.startswith(NODE_PREFIX):
        return None
    if _subject_value(request, NameOID.ORGANIZATION_NAME) != NODES:
        return f"the subject's only organization must be {NODES}"
    known = {NODE_PREFIX + node.metadata.name: node for node in nodes}
    if spec.signerName == NODE:
        if _hosts(request):
            return "a client certificate must not have host names"
        if (spec.username == user) if user in known else (BOOTSTRAPPERS in spec.groups):
            return ""
        return f"{spec.username} may not become {user}"
    if spec.username != user:
        return f"{spec.username} may not serve as {user}"
    others = {address.address for name, node in known.items() if name != user for address in node.status.addresses}
    for host in _hosts(request):
        if str(host.value) in others:
            return f"{host.value} belongs to another node"
        if not isinstance(host, x509.IPAddress) and host.value not in ("localhost", user.removeprefix(NODE_PREFIX)):
            return f"{host.value} is not the node's name"
        if str(host.value) in api or SERVICE_NAMES.fullmatch(str(host.value).lower()):
            return f"{host.value} belongs to a service"
    return ""


def _subject_value(request: x509.CertificateSigningRequest, oid: x509.ObjectIdentifier) -> str:
    """The only value of a part of the subject. Empty if there are none or several."""
    values = [str(attribute.value) for attribute in request.subject.get_attributes_for_oid(oid)]
    return values[0] if len(values) == 1 else ""


@dataclass(frozen=True)
class Decision:
    """The decision on a request: add the condition ``type``, or, if that is empty, write ``certificate``."""

    type: str = ""
    reason: str = ""
    message: str = ""
    certificate: bytes = b""


def decide(
    csr: certificates.CertificateSigningRequest,
    nodes: Sequence[core.Node],
    authority: Authority,
    api: Container[str] = (),
) -> Decision | None:
    """Approve or deny a node's request, or sign an approved one. None: wait for an administrator.

    The signer name determines whether it is a server or a client certificate. Nodes also request the loopback address,
    but only get it in a cluster that has no other addresses.
    """
    try:
        request = x509.load_pem_x509_csr(csr.spec.request)
        if not request.is_signature_valid:
            raise InvalidSignature
    except (ValueError, InvalidSignature):
        return Decision("Failed", "BadRequest", "the request is not signed by its own key")
    if any(condition.type == "Approved" for condition in csr.status.conditions):
        requested = timedelta(seconds=csr.spec.expirationSeconds) if csr.spec.expirationSeconds else MAX_LIFETIME
        usage = "server auth" if csr.spec.signerName == SERVING else "client auth"
        addresses = {
            address.address for node in nodes for address in node.status.addresses if address.type == "InternalIP"
        }
        without = LOOPBACK if addresses - LOOPBACK else ()
        return Decision(certificate=authority.sign(request, [usage], min(requested, MAX_LIFETIME), without))
    denial = denial_reason(csr.spec, request, nodes, api)
    if denial is None:
        return None
    type_, reason = ("Denied", "NotAllowed") if denial else ("Approved", "AutoApproved")
    return Decision(type_, reason, denial or "this node may have the certificate")
