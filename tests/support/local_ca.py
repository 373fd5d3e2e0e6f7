"""TLS handshakes in memory, and certificates that the local CA itself would never issue."""

import ssl
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from knarr.network.local_ca import LocalCA, _sign_ca, ensure_ca


def shake_hands(server: ssl.SSLContext, name: str, ca_pem: str) -> bytes:
    """The certificate that a strict client of a CA gets for a name. Raises SSLError."""
    context = ssl.create_default_context(cadata=ca_pem)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(to_client, to_server, server_hostname=name)
    accepted = server.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, accepted):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    return client.getpeercert(binary_form=True)


def forge(ca: LocalCA, *names: x509.GeneralName) -> str:
    """A certificate, its chain and its key, which differ from those of ``issue`` only in their names."""
    pem = ca.issue("a.test", datetime.now(UTC))
    model = x509.load_pem_x509_certificate(pem.encode())
    validity = model.not_valid_before_utc, model.not_valid_after_utc
    builder = x509.CertificateBuilder(model.issuer, model.subject, model.public_key(), model.serial_number)
    builder = builder.not_valid_before(validity[0]).not_valid_after(validity[1])
    for extension in model.extensions:
        is_names = isinstance(extension.value, x509.SubjectAlternativeName)
        value = x509.SubjectAlternativeName(names) if is_names else extension.value
        builder = builder.add_extension(value, extension.critical)
    forged = builder.sign(ca.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    return forged.decode() + pem.partition("-----END CERTIFICATE-----\n")[2]


def create_legacy_ca(directory: Path) -> LocalCA:
    """A CA with the files of knarr 0.3. ``tests/e2e/test_trust_clients.py`` lets that release write one."""
    key = ensure_ca(directory).key
    (directory / "root.crt").unlink()
    (directory / "ca.crt").write_bytes(_sign_ca(key, key).public_bytes(serialization.Encoding.PEM))
    return ensure_ca(directory)
