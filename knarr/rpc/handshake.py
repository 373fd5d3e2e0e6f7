"""Lets knarr verify a TLS peer after OpenSSL's handshake, and gives access to the peer's certificates.

Invariant: a ``VerifyingObject`` or ``VerifyingSocket`` reads and writes no data until ``verify_peer`` has succeeded.
"""

import ssl
import sys
from typing import Any, Literal


def verification_error(reason: str) -> ssl.SSLCertVerificationError:
    """Create an exception with the same attributes as OpenSSL's exception for an untrusted certificate."""
    error = ssl.SSLCertVerificationError(int(ssl.SSL_ERROR_SSL), f"certificate verify failed: {reason}")
    error.library = "SSL"
    error.reason = "CERTIFICATE_VERIFY_FAILED"
    error.verify_message = reason
    error.verify_code = 1  # X509_V_ERR_UNSPECIFIED
    return error


def unsupported_python(problem: str) -> ssl.SSLCertVerificationError:
    """Create the exception that refuses a connection because a private interface of ``ssl`` has changed."""
    return verification_error(
        f"knarr cannot verify certificates, because the ssl module of Python {sys.version.split()[0]} {problem}; "
        f"upgrade knarr, or install it with another version of Python"
    )


def peer_chain(connection: Any, kind: Literal["unverified", "verified"] = "unverified") -> list[bytes]:
    """Return the DER certificates that the peer presented, or the chain that OpenSSL verified.

    The peer's own certificate comes first. Raises SSLCertVerificationError if Python does not provide the chain.
    """
    leaf = connection.getpeercert(binary_form=True)
    if not leaf:
        return []
    try:
        chain: list[bytes] = getattr(connection, f"get_{kind}_chain")()
    except AttributeError, TypeError, ValueError:
        chain = []
    if not chain and connection.session_reused:  # a stored session may have only the leaf
        return [leaf]
    if chain[:1] != [leaf]:
        raise unsupported_python("does not provide the peer's chain")
    return chain


class _Verifying:
    """A mixin for SSLSocket and SSLObject that calls ``verify_peer`` before any read or write.

    Without it, OpenSSL would perform the handshake implicitly and skip that verification.
    """

    _is_verified = False

    def verify_peer(self) -> None:
        """Raises SSLCertVerificationError unless the peer of the completed handshake is trusted."""
        raise NotImplementedError

    def do_handshake(self, *args: Any) -> None:
        super().do_handshake(*args)  # type: ignore[misc]
        self.verify_peer()
        self._is_verified = True

    def read(self, *args: Any) -> Any:
        if not self._is_verified:
            self.do_handshake()
        return super().read(*args)  # type: ignore[misc]

    def write(self, data: Any) -> Any:
        if not self._is_verified:
            self.do_handshake()
        return super().write(data)  # type: ignore[misc]


class VerifyingObject(_Verifying, ssl.SSLObject):
    """The base class for connections of event loops. Subclasses implement ``verify_peer``."""


class VerifyingSocket(_Verifying, ssl.SSLSocket):
    """The base class for blocking connections. Subclasses implement ``verify_peer``."""

    def send(self, data: Any, flags: int = 0) -> int:
        """Send data, after verifying the peer if that has not happened yet."""
        if not self._is_verified:
            self.do_handshake()
        return super().send(data, flags)
