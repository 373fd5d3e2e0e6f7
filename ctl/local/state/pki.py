"""Creates and renews the cluster's CAs and certificates.

A certificate's CN is its Kubernetes user, and its O is the group. Keys are ECDSA P-256, except that kubeconfigs get RSA
keys, because the Java client fabric8 needs an extra library for anything else.

``ensure_pki`` is safe to run at every start, since it keeps certificates that are still valid. Renewing a CA keeps its
key, so existing certificates and copies of the CA continue to work.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from knarr.ctl.local.state.layout import FRONT_PROXY, FRONT_PROXY_CA, PEER, STORE_CA, STORE_CLIENT
from knarr.ctl.local.state.nodes import Node, nodes
from knarr.ctl.local.state.settings import Settings
from knarr.rpc.common_names import common_name
from knarr.storage.files import replace_file

CA_LIFETIME = timedelta(days=3650)
LEAF_LIFETIME = timedelta(days=365)
RENEW_BEFORE = timedelta(days=30)
SKEW = timedelta(minutes=5)
"""How far new certificates are backdated, to allow for clock skew."""
CA_VALID_FROM = datetime(1970, 1, 1, tzinfo=UTC)
"""The start of every CA's validity. It is 1970, so that the CA stays valid even if a clock is set back."""
USER_PREFIX = "user-"
RSA_BITS = 2048
ADDONS_USER = "knarr:addons"
KUBELET_CLIENT_USER = "kube-apiserver-kubelet-client"
METRICS_SERVICE = "knarr-metrics"
"""The name of the kube-system Service through which kube-apiserver reaches knarr's metrics API."""

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


@dataclass(frozen=True)
class Identity:
    """Describes a certificate to issue: its file name, user (CN), group (O) and subject alternative names."""

    name: str
    user: str
    group: str = ""
    server: bool = False
    hosts: Sequence[str] = field(default=())

    @property
    def needs_rsa(self) -> bool:
        """Whether the key must be RSA. Keys in kubeconfigs must be, because some clients support nothing else."""
        return self.name == "admin" or self.name.startswith(USER_PREFIX)


def identities(settings: Settings) -> list[Identity]:
    """Return the certificates that the cluster's CA issues, for the admin and every component except the store."""
    loopback = ("localhost", "127.0.0.1")
    names = ("kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local")
    extra = list(filter(None, settings.api_names.split(",")))
    if settings.cluster_name:  # as on kind, clients also connect to the control plane node
        extra += [settings.node_name, nodes(settings)[0].ip, settings.ip_for_pods]
    api = tuple(dict.fromkeys((*loopback, *names, settings.kubernetes, settings.node_ip, *extra)))
    return [
        Identity("admin", "kubernetes-admin", "system:masters"),
        Identity("apiserver", "kube-apiserver", server=True, hosts=api),
        *_control_plane_identities(settings, loopback),
        Identity("scheduler", "system:kube-scheduler", server=True, hosts=loopback),
        Identity("controllers", "system:kube-controller-manager", server=True, hosts=loopback),
        *(_kubelet(node, loopback) for node in nodes(settings)),
        Identity("proxy", "system:kube-proxy", server=True, hosts=loopback),
        *([Identity("hollow", "system:hollow-nodes", "system:nodes")] if settings.hollow else []),
    ]


def _control_plane_identities(settings: Settings, loopback: Sequence[str]) -> list[Identity]:
    if not settings.control_plane.is_upstream:
        return [Identity("apiserver-client", "kube-apiserver", "system:masters")]
    return [
        Identity("apiserver-client", KUBELET_CLIENT_USER),
        Identity("addons", ADDONS_USER, server=True, hosts=(*loopback, f"{METRICS_SERVICE}.kube-system.svc")),
    ]


def authorities(settings: Settings) -> dict[str, list[Identity]]:
    """Map the name of each of the control plane's CAs to the certificates that it issues."""
    signed = {"ca": identities(settings)}
    if not settings.store:
        signed[STORE_CA] = _store_identities(settings)
    if settings.control_plane.is_upstream:
        signed[FRONT_PROXY_CA] = [Identity(FRONT_PROXY, FRONT_PROXY)]
    return signed


def _store_identities(settings: Settings) -> list[Identity]:
    hosts = tuple(dict.fromkeys(("localhost", "127.0.0.1", settings.node_ip)))
    return [Identity(PEER, "knarr-store", server=True, hosts=hosts), Identity(STORE_CLIENT, "knarr-store-client")]


def _kubelet(node: Node, loopback: Sequence[str]) -> Identity:
    hosts = tuple(dict.fromkeys((node.name, node.ip, node.listen_ip, *loopback)))
    return Identity(node.kubelet, f"system:node:{node.name}", "system:nodes", server=True, hosts=hosts)


@dataclass(frozen=True)
class Authority:
    """The certificate and the key of the CA."""

    cert: x509.Certificate
    key: ec.EllipticCurvePrivateKey


def ensure_pki(directory: Path, settings: Settings, now: datetime | None = None) -> None:
    """Create or renew the cluster's CAs, certificates and keys as needed. Raises OSError."""
    now = now or datetime.now(UTC)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for name, signed in authorities(settings).items():
        authority = _ensure_ca(directory, now, name)
        for identity in signed:
            if not _is_valid(directory, identity, authority, now):
                _issue(directory, identity, authority, now)


def check_authorities(directory: Path, settings: Settings) -> None:
    """Raise OSError if a CA is missing or damaged, so that a renewal does not replace it with an untrusted CA."""
    for name in authorities(settings):
        _require_ca(directory, name)


def renew_users(directory: Path, is_revoked: Callable[[str, float], bool]) -> None:
    """Renew the user certificates that expire soon or are otherwise invalid. Raises OSError.

    A certificate is skipped if ``is_revoked(user, valid_from)`` returns true.
    """
    now = datetime.now(UTC)
    for path in sorted(directory.glob(f"{USER_PREFIX}*.crt")):
        try:
            cert = x509.load_pem_x509_certificate(path.read_bytes())
            ca = _require_ca(directory, "ca")
            cert.verify_directly_issued_by(ca.cert)
        except ValueError, TypeError, InvalidSignature:  # damaged, or from before 'ctl recover --new-keys'
            continue
        subject = {attribute.oid: str(attribute.value) for attribute in cert.subject}
        identity = Identity(path.stem, subject[NameOID.COMMON_NAME], subject.get(NameOID.ORGANIZATION_NAME, ""))
        valid_from_s = cert.not_valid_before_utc.timestamp() if cert.not_valid_before_utc <= now else 0.0
        if not _is_valid(directory, identity, ca, now) and not is_revoked(identity.user, valid_from_s):
            _issue(directory, identity, ca, now)


def ensure_docker_pki(directory: Path, settings: Settings) -> None:
    """Create or renew the TLS certificates for the Docker API's TCP port. Raises OSError.

    They have a separate CA, because Docker clients effectively have root access. The ``client/`` subdirectory contains
    ca.pem, cert.pem and key.pem, as Docker expects.
    """
    now = datetime.now(UTC)
    (directory / "client").mkdir(parents=True, exist_ok=True)
    directory.chmod(0o700)
    ca = _ensure_ca(directory, now)
    listen_host = settings.docker_tcp.rpartition(":")[0].strip("[]")
    hosts = tuple(dict.fromkeys(("localhost", "127.0.0.1", settings.node_name, settings.node_ip, listen_host)))
    for identity in (Identity("server", "knarr-engine", server=True, hosts=hosts), Identity("client", "knarr-user")):
        if not _is_valid(directory, identity, ca, now):
            _issue(directory, identity, ca, now)
    for name, source in (("ca", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")):
        copy = directory / "client" / f"{name}.pem"
        content = (directory / source).read_bytes()
        if not copy.exists() or copy.read_bytes() != content:
            write_private(copy, content, durable=False)


def find_exposed_keys(directory: Path) -> list[Path]:
    """Return the key files in ``directory`` that other users can read or write. Raises OSError."""
    files = sorted(directory.iterdir()) if directory.is_dir() else []
    return [path for path in files if path.suffix != ".crt" and path.is_file() and path.stat().st_mode & 0o077]


def protect(directory: Path) -> list[Path]:
    """Restrict ``directory`` and its keys to their owner, and return the keys that were exposed. Raises OSError."""
    keys = find_exposed_keys(directory)
    for path in keys:
        path.chmod(0o600)
    directory.chmod(0o700)
    return keys


def has_key(file: Path) -> bool:
    """Whether ``file`` has a private key. Raises OSError if it exists but cannot be read."""
    try:
        serialization.load_pem_private_key(file.read_bytes(), None)
    except FileNotFoundError, ValueError:
        return False
    return True


def has_authority(directory: Path, name: str) -> bool:
    """Return whether the CA ``name`` has a readable certificate and key. Raises OSError."""
    return _read_ca(directory, name) is not None


def ensure_key(file: Path, is_rsa: bool = False) -> None:
    """Make sure that ``file`` has a private key. Raises OSError if it cannot be written."""
    if not has_key(file):
        write_private(file, _pem(_generate_key(is_rsa)))


def _generate_key(is_rsa: bool) -> PrivateKey:
    return rsa.generate_private_key(65537, RSA_BITS) if is_rsa else ec.generate_private_key(ec.SECP256R1())


def issue_user(directory: Path, name: str, user: str, group: str) -> None:
    """Issue a certificate and key called ``name`` for a user. Raises OSError if there is no CA that we may read."""
    (directory / "ca.key").read_bytes()  # fail here, because the cluster would not trust a new CA
    _require_ca(directory, "ca")
    now = datetime.now(UTC)
    _issue(directory, Identity(name, user, group), _ensure_ca(directory, now), now)


def issue_loopback(directory: Path, name: str) -> None:
    """Issue a certificate for a server on 127.0.0.1, creating a CA if the directory has none. Raises OSError."""
    now = datetime.now(UTC)
    _issue(directory, Identity(name, name, server=True, hosts=("127.0.0.1",)), _ensure_ca(directory, now), now)


def create_self_signed(directory: Path, name: str) -> None:
    """Write a self-signed certificate and its key. Raises OSError."""
    _create_ca(directory, datetime.now(UTC), name)


def _read_ca(directory: Path, name: str) -> Authority | None:
    try:
        cert = x509.load_pem_x509_certificate((directory / f"{name}.crt").read_bytes())
        key = serialization.load_pem_private_key((directory / f"{name}.key").read_bytes(), None)
    except FileNotFoundError, ValueError:
        return None
    return Authority(cert, key) if isinstance(key, ec.EllipticCurvePrivateKey) else None


def _require_ca(directory: Path, name: str) -> Authority:
    if (ca := _read_ca(directory, name)) is None:
        raise OSError(f"{directory / name}.key or {name}.crt is missing or damaged: restore it from a backup")
    return ca


def _ensure_ca(directory: Path, now: datetime, name: str = "ca") -> Authority:
    if (ca := _read_ca(directory, name)) is None:
        return _create_ca(directory, now, name)
    end = ca.cert.not_valid_after_utc
    if ca.cert.not_valid_before_utc <= now - SKEW and end > now + LEAF_LIFETIME + RENEW_BEFORE:
        return ca
    cert = _sign_ca(ca.cert.subject, ca.key, max(end, now + CA_LIFETIME))
    write_private(directory / f"{name}.crt", cert.public_bytes(serialization.Encoding.PEM))
    return Authority(cert, ca.key)


def _create_ca(directory: Path, now: datetime, file: str) -> Authority:
    key = ec.generate_private_key(ec.SECP256R1())
    cert = _sign_ca(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"knarr-{file}")]), key, now + CA_LIFETIME)
    _write_pair(directory, file, cert, key, durable=True)
    return Authority(cert, key)


def _sign_ca(name: x509.Name, key: ec.EllipticCurvePrivateKey, end: datetime) -> x509.Certificate:
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=True,
        crl_sign=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        _builder(name, name, key.public_key(), CA_VALID_FROM, end)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )


def _issue(directory: Path, identity: Identity, ca: Authority, now: datetime) -> None:
    key = _generate_key(identity.needs_rsa)
    uses = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if identity.server else [])]
    builder = (
        _builder(_subject(identity), ca.cert.subject, key.public_key(), now - SKEW, now + LEAF_LIFETIME)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca.key.public_key()), critical=False)
    )
    if identity.hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(_names(identity.hosts)), critical=False)
    _write_pair(directory, identity.name, builder.sign(ca.key, hashes.SHA256()), key, durable=False)


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey | rsa.RSAPublicKey,
    begin: datetime,
    end: datetime,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(begin)
        .not_valid_after(end)
    )


def _subject(identity: Identity) -> x509.Name:
    attributes = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, identity.group)] if identity.group else []
    return x509.Name([*attributes, common_name(identity.user)])


def _names(hosts: Sequence[str]) -> list[x509.GeneralName]:
    return [_general_name(host) for host in hosts]


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _is_valid(directory: Path, identity: Identity, ca: Authority, now: datetime) -> bool:
    """Whether certificate and key on disk are still valid for the identity."""
    try:
        cert = x509.load_pem_x509_certificate((directory / f"{identity.name}.crt").read_bytes())
        pem = (directory / f"{identity.name}.key").read_bytes()
        key = serialization.load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True)
        cert.verify_directly_issued_by(ca.cert)
    except FileNotFoundError, ValueError, TypeError, InvalidSignature:
        return False
    return (
        cert.public_key() == key.public_key()
        and (isinstance(key, rsa.RSAPrivateKey) or not identity.needs_rsa)
        and cert.subject == _subject(identity)
        and _hosts_of(cert) == set(_names(identity.hosts))
        and cert.not_valid_before_utc <= now
        and cert.not_valid_after_utc > now + RENEW_BEFORE
    )


def _hosts_of(cert: x509.Certificate) -> set[x509.GeneralName]:
    try:
        return set(cert.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except x509.ExtensionNotFound:
        return set()


def _write_pair(directory: Path, name: str, cert: x509.Certificate, key: PrivateKey, durable: bool) -> None:
    """Write a private key and its certificate."""
    # A crash between the writes leaves a mismatched pair, which the next start reissues.
    write_private(directory / f"{name}.key", _pem(key), durable=durable)
    write_private(directory / f"{name}.crt", cert.public_bytes(serialization.Encoding.PEM), durable=durable)


def _pem(key: PrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def write_private(path: Path, content: bytes, *, durable: bool = True) -> None:
    """Atomically write a file with mode 0600. If ``durable`` is false, skip the fsync."""
    replace_file(path, content, 0o600, durable=durable, shared=True)
