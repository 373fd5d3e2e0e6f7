"""A client's TLS context that verifies servers by Go's rules.

Python cannot replace OpenSSL's verifier. So OpenSSL proves only that the server has the key of its certificate, and
``do_handshake`` then verifies the chain. Invariant: no data is read or written before that has succeeded.
"""

import ssl
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Self

from knarr.rpc.x509.certificate import Certificate, read_bundle
from knarr.rpc.x509.chains import SERVER_AUTH, UntrustedError, verify
from knarr.rpc.x509.system_cas import read_system_cas


class _Verifying:
    """A mixin for SSLSocket and SSLObject that verifies the server's certificate before any read or write.

    Without it, OpenSSL would perform the handshake implicitly and skip that verification.
    """

    _is_verified = False

    def do_handshake(self: Any, *args: Any) -> None:
        super().do_handshake(*args)  # type: ignore[misc]
        chain = self._sslobj.get_unverified_chain() or ()  # public only from Python 3.13 on
        presented = [ssl.PEM_cert_to_DER_cert(certificate.public_bytes()) for certificate in chain]
        self.context.verify_server(presented, self.server_hostname)
        self._is_verified = True

    def read(self: Any, *args: Any) -> Any:
        if not self._is_verified:
            self.do_handshake()
        return super().read(*args)  # type: ignore[misc]

    def write(self: Any, data: Any) -> Any:
        if not self._is_verified:
            self.do_handshake()
        return super().write(data)  # type: ignore[misc]


class _Object(_Verifying, ssl.SSLObject):
    pass


class _Socket(_Verifying, ssl.SSLSocket):
    def send(self, data: Any, flags: int = 0) -> int:
        if not self._is_verified:
            self.do_handshake()
        return super().send(data, flags)


class ClientContext(ssl.SSLContext):
    """A client ``SSLContext`` that verifies servers by Go's rules. It trusts no CA until some are loaded."""

    sslobject_class = _Object
    sslsocket_class = _Socket
    # These hide OpenSSL's settings, and apply to verify_server.
    verify_mode = ssl.CERT_REQUIRED
    check_hostname = True

    def __new__(cls, *_: object) -> Self:
        context = super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)
        vars(ssl.SSLContext.__base__)["check_hostname"].__set__(context, False)
        vars(ssl.SSLContext.__base__)["verify_mode"].__set__(context, ssl.CERT_NONE)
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
        if self.verify_mode == ssl.CERT_NONE:
            return
        name = (host or "") if self.check_hostname else None
        try:
            verify(presented, self._roots, datetime.now(UTC), SERVER_AUTH, name)
        except UntrustedError as err:
            error = ssl.SSLCertVerificationError(int(ssl.SSL_ERROR_SSL), f"certificate verify failed: {err}")
            error.library = "SSL"
            error.reason = "CERTIFICATE_VERIFY_FAILED"
            error.verify_message = str(err)
            error.verify_code = 1  # X509_V_ERR_UNSPECIFIED
            raise error from None
