"""Makes a server's TLS context verify client certificates by Go's rules.

A server cannot request a certificate without running OpenSSL's verifier. However, Python's message callback sees the
client's chain just before the verifier does, and can swap the connection's context:

- If Go's rules accept the chain, the new context trusts the client's own certificate. OpenSSL then accepts the client
  once it has proved that it holds the key.
- If they reject the chain, the new context trusts nothing, so OpenSSL rejects the client too.

OpenSSL still rejects RSA keys under 2048 bits, and key usages that do not explicitly allow a client signature. The new
context has no callback, so the rest of the connection runs at full speed.

The callback is private to Python, which has no public replacement. If Python does not call it, the context is not
swapped, and the server refuses the client before it reads any data.
"""

import logging
import ssl
from datetime import UTC, datetime
from functools import lru_cache, partial
from typing import Any

from knarr.rpc.handshake import VerifyingObject, VerifyingSocket, unsupported_python
from knarr.rpc.x509.certificate import Certificate, read_bundle
from knarr.rpc.x509.chains import CLIENT_AUTH, UntrustedError, verify

log = logging.getLogger(__name__)

HANDSHAKE, CERTIFICATE, FINISHED = 22, 11, 20
OP_NO_RX_CERTIFICATE_COMPRESSION = 1 << 33
NOT_CALLED = "did not call its TLS message callback"


class _Verdict(ssl.SSLContext):
    """A context that the callback has given to a connection, which shows that Go's rules were applied."""


class _FromClient:
    def do_handshake(self: Any, *args: Any) -> None:
        try:
            super().do_handshake(*args)  # type: ignore[misc]
        except ssl.SSLCertVerificationError:
            if isinstance(self.context, _Verdict):
                raise
            error = unsupported_python(NOT_CALLED)
            log.error("refused a client", extra={"cause": error.verify_message})  # event loops do not log the exception
            raise error from None

    def verify_peer(self: Any) -> None:
        """Raises SSLCertVerificationError unless the callback has seen the handshake."""
        if not isinstance(self.context, _Verdict):
            raise unsupported_python(NOT_CALLED)


class _Object(_FromClient, VerifyingObject):
    pass


class _Socket(_FromClient, VerifyingSocket):
    pass


def verify_clients(context: ssl.SSLContext, bundle: bytes) -> None:
    """Make ``context`` accept client certificates that chain to a CA in the PEM ``bundle``, using Go's rules."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if ssl.OPENSSL_VERSION_INFO >= (3, 2):  # a compressed chain would be a different message
        context.options |= OP_NO_RX_CERTIFICATE_COMPRESSION
    context.sslobject_class = type("_Object", (_Object, context.sslobject_class), {})  # the server has its own subclass
    context.sslsocket_class = _Socket
    context._msg_callback = partial(_on_message, [*read_bundle(bundle)])  # type: ignore[attr-defined]


def _on_message(
    roots: list[Certificate], connection: Any, direction: str, version: int, content: int, type_: int, data: bytes
) -> None:
    awaited = FINISHED if connection.session_reused else CERTIFICATE  # a resumed session has no chain
    if direction != "read" or content != HANDSHAKE or type_ != awaited:
        return
    presented = _read_chain(data, version) if type_ == CERTIFICATE else []
    try:
        verify(presented, roots, datetime.now(UTC), CLIENT_AUTH)
        trusted = presented[0]
    except UntrustedError:
        trusted = b""
    connection.context = _context_trusting(trusted, connection.context.verify_mode)


@lru_cache(maxsize=64)
def _context_trusting(certificate: bytes, mode: ssl.VerifyMode) -> ssl.SSLContext:
    context = _Verdict(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = mode
    if certificate:
        context.load_verify_locations(cadata=certificate)
    return context


def _read_chain(message: bytes, version: int) -> list[bytes]:
    """Extract the certificates from a TLS Certificate message (RFC 8446 §4.4.2). OpenSSL checks its format later."""
    is_tls13 = version == ssl.TLSVersion.TLSv1_3
    body = message[4:]
    if is_tls13:
        _, body = _split_vector(body, 1)  # the context of the request
    entries, _ = _split_vector(body, 3)
    chain = []
    while entries:
        certificate, entries = _split_vector(entries, 3)
        chain.append(certificate)
        if is_tls13:
            _, entries = _split_vector(entries, 2)  # extensions
    return chain


def _split_vector(data: bytes, length_bytes: int) -> tuple[bytes, bytes]:
    end = length_bytes + int.from_bytes(data[:length_bytes])
    return data[length_bytes:end], data[end:]
