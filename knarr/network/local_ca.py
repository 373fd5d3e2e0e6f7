"""The local CA, which signs the certificates of ``.localhost`` and ``.test`` names, and can sign no others.

Its directory has ``ca.crt`` and ``ca.key``. The directory appears in one step and never changes, because browsers hold
copies of the certificate. So every process that needs the CA may create it, and the first one wins.

The certificate permits only the DNS names below ``DOMAINS``. A name form that a CA does not constrain is unrestricted
(RFC 5280, 4.2.1.10), so it also excludes all IP addresses, and confines addresses of mail, URIs and subjects.
"""

import os
import shutil
import tempfile
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_network
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from knarr.network.local_domains import DOMAINS
from knarr.storage.files import make_directory, replace_file, sync_directory

CERTIFICATE, KEY = "ca.crt", "ca.key"
VALID_FROM, VALID_UNTIL = datetime(1970, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""The CA does not expire (RFC 5280, 4.1.2.5), since only the user could put a successor into the trust stores."""
LEAF_LIFETIME = timedelta(days=30)
SKEW = timedelta(days=1)
"""How far the clock of a client may be behind."""
ORGANIZATION = x509.NameAttribute(NameOID.ORGANIZATION_NAME, "knarr local development")
NOWHERE = "invalid"
"""The domain that never exists (RFC 6761)."""


@dataclass(frozen=True)
class LocalCA:
    """The certificate and the key of the CA."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def pem(self) -> str:
        """The certificate, without the key."""
        return self.certificate.public_bytes(serialization.Encoding.PEM).decode()

    def issue(self, hostname: str, now: datetime) -> str:
        """A new server certificate and its key, as PEM. Raises ValueError for a name that is not ASCII."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([ORGANIZATION, x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, "server")])
        certificate = (
            _builder(subject, key, now - SKEW, now + LEAF_LIFETIME)
            .issuer_name(self.certificate.subject)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName(hostname)]), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), critical=False)
            .sign(self.key, hashes.SHA256())
        )
        return certificate.public_bytes(serialization.Encoding.PEM).decode() + _key_pem(key)


def ensure_ca(directory: Path) -> LocalCA:
    """The CA in a directory, which is created if it is missing. It may be a link to a missing one. Raises OSError."""
    directory = Path(os.path.realpath(directory))
    if not directory.exists():
        _create(directory)
    try:
        certificate = x509.load_pem_x509_certificate((directory / CERTIFICATE).read_bytes())
        key = serialization.load_pem_private_key((directory / KEY).read_bytes(), None)
    except (FileNotFoundError, ValueError, TypeError, UnsupportedAlgorithm):
        key = None
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
        raise OSError(f"the CA in {directory} is damaged: run 'ctl trust --undo', and delete that directory")
    return LocalCA(certificate, key)


def _create(directory: Path) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    make_directory(directory.parent, 0o700)
    draft = Path(tempfile.mkdtemp(prefix=".new-", dir=directory.parent))
    try:
        replace_file(draft / KEY, _key_pem(key), 0o600)
        replace_file(draft / CERTIFICATE, LocalCA(_sign_ca(key), key).pem, 0o644)
        draft.rename(directory)
    except OSError:
        if not directory.exists():  # otherwise another process has created it meanwhile
            raise
    finally:
        shutil.rmtree(draft, ignore_errors=True)
    sync_directory(directory.parent)


def _sign_ca(key: ec.EllipticCurvePrivateKey) -> x509.Certificate:
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    # Trust stores find an issuer by its name, and one store may have the CAs of several users.
    name = x509.NameAttribute(NameOID.COMMON_NAME, f"knarr local CA {key_id.digest.hex()[:8]}")
    subject = x509.Name([ORGANIZATION, name])
    constraints = x509.NameConstraints(
        permitted_subtrees=[
            *map(x509.DNSName, DOMAINS),
            x509.RFC822Name(NOWHERE),
            x509.UniformResourceIdentifier(NOWHERE),
            x509.DirectoryName(x509.Name([ORGANIZATION])),
        ],
        excluded_subtrees=[x509.IPAddress(ip_network("0.0.0.0/0")), x509.IPAddress(ip_network("::/0"))],
    )
    usage = x509.KeyUsage(
        key_cert_sign=True,
        crl_sign=False,
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        _builder(subject, key, VALID_FROM, VALID_UNTIL)
        .issuer_name(subject)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(constraints, critical=True)
        .add_extension(key_id, critical=False)
        .sign(key, hashes.SHA256())
    )


def _builder(
    subject: x509.Name, key: ec.EllipticCurvePrivateKey, begin: datetime, end: datetime
) -> x509.CertificateBuilder:
    """The start of a certificate that is good for TLS servers only."""
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(begin)
        .not_valid_after(end)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    )


def _key_pem(key: ec.EllipticCurvePrivateKey) -> str:
    encoding, format_ = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return key.private_bytes(encoding, format_, serialization.NoEncryption()).decode()
