"""The local certificate authority, which issues certificates for ``.localhost`` and ``.test`` names.

Its directory contains these files:

- ``root.crt`` is the root certificate, which clients trust. Its key signs one intermediate and is then discarded.
- ``ca.crt`` and ``ca.key`` are the intermediate CA, which signs server certificates.
- ``previous.crt`` is the certificate of the legacy CA that this one replaced, if any.

Both CAs have name constraints that permit only DNS names under ``DOMAINS``. The intermediate exists because some
clients, such as Java, ignore a root's constraints. Any name type without a constraint is unrestricted (RFC 5280,
4.2.1.10), so IP addresses, email addresses and URIs are constrained too. Directory names cannot be, because Go and
rustls would reject the chain. The key must therefore stay secret: some clients fall back to the common name, and
OpenSSL and Java do not apply DNS constraints to a wildcard there.

The directory is created atomically by the first process that needs it. It never changes, because browsers hold copies
of the root.

A *legacy* CA from knarr 0.3 has a self-signed ``ca.crt`` and no ``root.crt``. It stays in use until ``ctl trust``
activates its successor, which is prepared in a sibling directory.
"""

import os
import shutil
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_network
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from knarr.network.local_domains import DOMAINS
from knarr.storage.files import make_directory, remove_durably, replace_file, sync_directory

ROOT = "root.crt"
CERTIFICATE = "ca.crt"
KEY = "ca.key"
PREVIOUS = "previous.crt"
VALID_FROM = datetime(1970, 1, 1, tzinfo=UTC)
VALID_UNTIL = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""The date that means "never expires" (RFC 5280, 4.1.2.5). A renewed CA would have to be trusted again by the user."""
LEAF_LIFETIME = timedelta(days=30)
SKEW = timedelta(days=1)
"""How far certificates are backdated, in case a client's clock is behind."""
ORGANIZATION = x509.NameAttribute(NameOID.ORGANIZATION_NAME, "knarr local development")
"""The organization in every certificate's subject. CAs from knarr 0.3 permit only subjects that begin with it."""
NOWHERE = "invalid"
"""A domain that is guaranteed not to exist (RFC 6761), for name constraints that should permit nothing."""


@dataclass(frozen=True)
class LocalCA:
    """The CA certificate and private key that sign server certificates, together with the root certificate."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey
    root: x509.Certificate
    previous_pem: str = ""

    @property
    def pem(self) -> str:
        """The certificate that clients trust."""
        return _certificate_pem(self.root)

    @property
    def is_legacy(self) -> bool:
        """Whether this CA is from knarr 0.3, which signed directly with the root key and had no intermediate."""
        return self.certificate == self.root

    def issue(self, hostname: str, now: datetime) -> str:
        """A new server certificate, its chain and its key, as PEM. Raises ValueError for a name that is not ASCII."""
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
        chain = [certificate] if self.is_legacy else [certificate, self.certificate]
        return "".join(map(_certificate_pem, chain)) + _key_pem(key)


def default_certificate() -> str:
    """Return a new self-signed certificate and its key, as PEM. It is valid for no real host."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([ORGANIZATION, x509.NameAttribute(NameOID.COMMON_NAME, "knarr default certificate")])
    certificate = (
        _builder(name, key, VALID_FROM, VALID_UNTIL)
        .issuer_name(name)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(f"ingress.{NOWHERE}")]), critical=False)
        .sign(key, hashes.SHA256())
    )
    return _certificate_pem(certificate) + _key_pem(key)


def ensure_ca(directory: Path) -> LocalCA:
    """Load the CA from a directory, creating it first if needed. A dangling symlink is followed. Raises OSError."""
    directory = Path(os.path.realpath(directory))
    if not directory.exists():
        try:
            _promote_successor(directory)  # ``activate_successor`` is between its renames, or was killed there
        except FileNotFoundError:
            _create(directory)
    return read_ca(directory)


def read_ca(directory: Path) -> LocalCA:
    """Load and validate an existing CA. Raises OSError if its files are missing or damaged."""
    damaged = f"the CA in {directory} is damaged: run 'ctl trust --undo', and delete that directory"
    root_name = ROOT if (directory / ROOT).exists() else CERTIFICATE
    try:
        root = x509.load_pem_x509_certificate((directory / root_name).read_bytes())
        certificate = x509.load_pem_x509_certificate((directory / CERTIFICATE).read_bytes())
        certificate.verify_directly_issued_by(root)
        key = serialization.load_pem_private_key((directory / KEY).read_bytes(), None)
        previous_pem = (directory / PREVIOUS).read_text() if (directory / PREVIOUS).exists() else ""
    except (FileNotFoundError, ValueError, TypeError, UnsupportedAlgorithm, InvalidSignature) as err:
        raise OSError(damaged) from err
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
        raise OSError(damaged)
    return LocalCA(certificate, key, root, previous_pem)


def ensure_successor(directory: Path) -> Path:
    """Create the replacement for a CA from knarr 0.3, if needed, and return its directory. Raises OSError."""
    if directory.stat().st_uid != os.geteuid():  # the owner's clusters could not read the new key
        raise OSError(f"{directory} belongs to another user: run 'ctl trust' as that user")
    successor = _sibling(directory, "next")
    if not successor.exists():
        _create(successor, read_ca(directory).pem)
    return successor


def activate_successor(directory: Path) -> None:
    """If the CA is from knarr 0.3, switch to its prepared replacement and delete the old key. Raises OSError."""
    directory = Path(os.path.realpath(directory))
    retired = _sibling(directory, "retired")
    if ensure_ca(directory).is_legacy:
        directory.rename(retired)
        with suppress(FileNotFoundError):  # ``ensure_ca`` in another process was faster
            _promote_successor(directory)
    if retired.exists():
        remove_durably(retired / KEY)
        remove_durably(retired / CERTIFICATE)
        with suppress(OSError):  # the user has put other files there
            retired.rmdir()


def _sibling(directory: Path, role: str) -> Path:
    real = Path(os.path.realpath(directory))
    return real.with_name(f".{role}-{real.name}")


def _promote_successor(directory: Path) -> None:
    _sibling(directory, "next").rename(directory)
    sync_directory(directory.parent)


def _create(directory: Path, previous_pem: str = "") -> None:
    root_key = ec.generate_private_key(ec.SECP256R1())
    key = ec.generate_private_key(ec.SECP256R1())
    make_directory(directory.parent, 0o700, 0o700)
    draft = Path(tempfile.mkdtemp(prefix=".new-", dir=directory.parent))
    try:
        replace_file(draft / KEY, _key_pem(key), 0o600)
        replace_file(draft / CERTIFICATE, _certificate_pem(_sign_ca(key, root_key)), 0o644)
        replace_file(draft / ROOT, _certificate_pem(_sign_ca(root_key, root_key)), 0o644)
        if previous_pem:
            replace_file(draft / PREVIOUS, previous_pem, 0o644)
        draft.rename(directory)
    except OSError:
        if not directory.exists():  # otherwise another process has created it meanwhile
            raise
    finally:
        shutil.rmtree(draft, ignore_errors=True)
    sync_directory(directory.parent)


def _ca_name(title: str, root_key: ec.EllipticCurvePrivateKey) -> x509.Name:
    """Return a unique CA name, because trust stores look up issuers by name and may hold several users' CAs."""
    key_id = x509.SubjectKeyIdentifier.from_public_key(root_key.public_key())
    name = x509.NameAttribute(NameOID.COMMON_NAME, f"{title} {key_id.digest.hex()[:8]}")
    return x509.Name([ORGANIZATION, name])


def _sign_ca(key: ec.EllipticCurvePrivateKey, root_key: ec.EllipticCurvePrivateKey) -> x509.Certificate:
    """Create a CA certificate for ``key``. It is the self-signed root if ``key`` is ``root_key``."""
    is_root = key is root_key
    issuer = _ca_name("knarr local CA", root_key)
    subject = issuer if is_root else _ca_name("knarr local intermediate CA", root_key)
    constraints = x509.NameConstraints(
        permitted_subtrees=[
            *map(x509.DNSName, DOMAINS),
            x509.RFC822Name(NOWHERE),
            x509.UniformResourceIdentifier(NOWHERE),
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
        .issuer_name(issuer)
        .add_extension(x509.BasicConstraints(ca=True, path_length=1 if is_root else 0), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(constraints, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(root_key.public_key()), critical=False)
        .sign(root_key, hashes.SHA256())
    )


def _builder(
    subject: x509.Name, key: ec.EllipticCurvePrivateKey, begin: datetime, end: datetime
) -> x509.CertificateBuilder:
    """Return a builder for a certificate that is valid only for TLS server authentication."""
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(begin)
        .not_valid_after(end)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    )


def _certificate_pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _key_pem(key: ec.EllipticCurvePrivateKey) -> str:
    pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return pem.decode()
