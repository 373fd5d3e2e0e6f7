"""TLS handshakes in memory, and certificates that the local CA itself would never issue."""

import ssl
from contextlib import suppress
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes

from knarr.network.local_ca import LocalCA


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
    """A certificate and its key that differ from those of ``issue`` only in their names."""
    pem = ca.issue("a.test", datetime.now(UTC))
    model = x509.load_pem_x509_certificate(pem.encode())
    validity = model.not_valid_before_utc, model.not_valid_after_utc
    builder = x509.CertificateBuilder(model.issuer, model.subject, model.public_key(), model.serial_number)
    builder = builder.not_valid_before(validity[0]).not_valid_after(validity[1])
    for extension in model.extensions:
        is_names = isinstance(extension.value, x509.SubjectAlternativeName)
        value = x509.SubjectAlternativeName(names) if is_names else extension.value
        builder = builder.add_extension(value, extension.critical)
    return LocalCA(builder.sign(ca.key, hashes.SHA256()), ca.key).pem + pem[pem.index("-----BEGIN PRIVATE") :]
