"""Decide whether to approve nodes' certificate requests, and sign approved requests.

Source: Kubernetes' references "Certificates and Certificate Signing Requests" and "TLS bootstrapping".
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
"""How far certificates are backdated, to allow for clock differences."""
EXTENDED = {"client auth": ExtendedKeyUsageOID.CLIENT_AUTH, "server auth": ExtendedKeyUsageOID.SERVER_AUTH}
LOOPBACK = frozenset({"localhost", "127.0.0.1", "::1"})
"""The hosts at which the components of a control plane reach its API server."""
SERVICE_NAMES = re.compile(r"kubernetes(\.default)?|.*\.svc(\.cluster\.local)?")
"""Matches the DNS names of Services, which must not appear in a node's serving certificate."""


@dataclass(frozen=True)
class Authority:
    """The certificate and the key of the cluster's CA."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey

    @classmethod
    def read(cls, certificate: Path, key: Path) -> Authority:
        """Load the CA's certificate and key from PEM files. Raises OSError or ValueError."""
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
        """Sign a request and return the PEM certificate. Host names and addresses in ``without`` are omitted."""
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
        """Return the authority key identifier.

        It is copied from the CA certificate, because tools compute it differently.
        """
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
    """Return why a node's CSR must be denied, "" to approve it, or None if it is not a node's CSR.

    A bootstrap token holder may get a client certificate for any new node, and an existing node may renew its own
    certificate. A serving certificate may contain the node's name and any address that no other node uses. It may not
    contain the addresses of the ``kubernetes`` Service (``api``), which would let the node impersonate the API server.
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


def _node_subject_problem(request: x509.CertificateSigningRequest) -> str:
    """Return why the kubelets' signers must refuse a subject even after an approval, or an empty string."""
    if _subject_value(request, NameOID.ORGANIZATION_NAME) != NODES:
        return f"subject organization is not {NODES}"
    if not _subject_value(request, NameOID.COMMON_NAME).startswith(NODE_PREFIX):
        return f"subject common name does not begin with {NODE_PREFIX}"
    return ""


def _subject_value(request: x509.CertificateSigningRequest, oid: x509.ObjectIdentifier) -> str:
    """Return the value of a subject attribute, or an empty string unless there is exactly one value."""
    values = [str(attribute.value) for attribute in request.subject.get_attributes_for_oid(oid)]
    return values[0] if len(values) == 1 else ""


@dataclass(frozen=True)
class Decision:
    """The outcome for a CSR, which is either a condition to add or an issued ``certificate``."""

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
    """Approve or deny a node's CSR, or sign an approved CSR. Return None if an administrator must decide.

    The signer name selects a server or client certificate. Loopback addresses are included only if no node has any
    other internal IP.
    """
    try:
        request = x509.load_pem_x509_csr(csr.spec.request)
        if not request.is_signature_valid:
            raise InvalidSignature
    except ValueError, InvalidSignature:
        return Decision("Failed", "BadRequest", "the request is not signed by its own key")
    if any(condition.type == "Approved" for condition in csr.status.conditions):
        if csr.spec.signerName in (NODE, SERVING) and (problem := _node_subject_problem(request)):
            return Decision("Failed", "SignerValidationFailure", problem)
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
