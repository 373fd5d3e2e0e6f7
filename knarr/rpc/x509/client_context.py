"""A client's TLS context that verifies servers by Go's rules.

Python cannot replace OpenSSL's verifier. So OpenSSL proves only that the server has the key of its certificate, and
``do_handshake`` then verifies the chain. Invariant: no data is read or written before that has succeeded.
"""

import ssl
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Self

from knarr.rpc.handshake import VerifyingObject, VerifyingSocket, peer_chain, verification_error
from knarr.rpc.x509.certificate import Certificate, read_bundle
from knarr.rpc.x509.chains import SERVER_AUTH, UntrustedError, verify
from knarr.rpc.x509.system_cas import read_system_cas


class _ToServer:
    def verify_peer(self: Any) -> None:
        """Raises SSLCertVerificationError unless the context trusts the server, or is set to verify nothing."""
        if self.context.verify_mode != ssl.CERT_NONE:
            self.context.verify_server(peer_chain(self), self.server_hostname)


class _Object(_ToServer, VerifyingObject):
    pass


class _Socket(_ToServer, VerifyingSocket):
    pass


class ClientContext(ssl.SSLContext):
    """A client ``SSLContext`` that verifies servers by Go's rules. It trusts no CA until some are loaded."""

    sslobject_class = _Object
    sslsocket_class = _Socket
    # These hide OpenSSL's settings, and apply to verify_server.
    verify_mode = ssl.CERT_REQUIRED
    check_hostname = True

    def __new__(cls, *_: object) -> Self:
        context = super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)
        ssl.SSLContext.check_hostname.__set__(context, False)  # type: ignore[attr-defined]
        ssl.SSLContext.verify_mode.__set__(context, ssl.CERT_NONE)  # type: ignore[attr-defined]
        return context

    def __init__(self) -> None:
        self.minimum_version = ssl.TLSVersion.TLSv1_2
        self.options |= getattr(ssl, "OP_NO_RENEGOTIATION", 0)
        self._roots: list[Certificate] = []

    def load_verify_locations(self, cafile: Any = None, capath: Any = None, cadata: Any = None) -> None:
        """Trust the certificates of a file, or of PEM text. Raises OSError if there is none."""
        if capath is not None:
            raise NotImplementedError("directories of CAs are not supported")
        pem = Path(cafile).read_bytes() if cafile is not None else b""
        roots = [*read_bundle(pem + (cadata or "").encode())]
        if not roots:
            raise ssl.SSLError(ssl.SSL_ERROR_SSL, "no certificate in PEM format found")
        self._roots += roots

    def load_default_certs(self, purpose: ssl.Purpose = ssl.Purpose.SERVER_AUTH) -> None:
        """Trust the system's CAs."""
        self._roots += read_bundle(b"\n".join(read_system_cas()))

    def verify_server(self, presented: list[bytes], host: str | None) -> None:
        """Raises SSLCertVerificationError unless these certificates are trusted for the host."""
        name = (host or "") if self.check_hostname else None
        try:
            verify(presented, self._roots, datetime.now(UTC), SERVER_AUTH, name)
        except UntrustedError as err:
            raise verification_error(str(err)) from None
