"""Creates TLS contexts from certificate files, and reloads them when the files are renewed.

``ssl`` is imported lazily, because short commands need only the file paths (see ``lite_tls.py``).
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
lazy import ssl

lazy import grpc

lazy from knarr.rpc.client_ca_names import announce_client_cas
lazy from knarr.rpc.server_context import ReloadingServerContext
lazy from knarr.rpc.x509.client_certificates import verify_clients
lazy from knarr.rpc.x509.client_context import ClientContext


@dataclass(frozen=True)
class TLS:
    """The PEM files of one end of a TLS connection."""

    cert: Path
    key: Path
    ca: Path
    mutual: bool = True
    """Whether a server requires client certificates signed by ``ca``. If not, it asks for none."""
    tokens: bool = False
    """Whether a mutual TLS server also accepts clients without a certificate, which can use a token instead."""
    go_rules: bool = False
    """Whether to verify peers by Go's rules, which user-supplied certificates need. OpenSSL's verifier loads faster."""

    def server_credentials(self) -> ssl.SSLContext:
        """Return a server TLS context that reloads the files when they change. Raises OSError for an unusable file."""
        return ReloadingServerContext(self._configure_server, self.written_at, self.ca if self.mutual else None)

    def _configure_server(self, context: ssl.SSLContext) -> None:
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.load_cert_chain(self.cert, self.key)
        if self.mutual:
            context.verify_mode = ssl.CERT_OPTIONAL if self.tokens else ssl.CERT_REQUIRED
            context.load_verify_locations(self.ca)
            announce_client_cas(context, self.ca)
        if self.mutual and self.go_rules:
            verify_clients(context, self.ca.read_bytes())

    def written_at(self) -> list[int]:
        """Return the modification time of each file, in nanoseconds. Raises OSError."""
        return [path.stat().st_mtime_ns for path in (self.cert, self.key, *([self.ca] if self.mutual else []))]

    def client_context(self, protocols: Sequence[str] = ("h2",)) -> ssl.SSLContext:
        """Return the TLS context of an HTTP client that trusts only ``ca``, by default for HTTP/2.

        Raises OSError for an unusable file.
        """
        for path in (self.ca, self.cert, self.key):
            path.open("rb").close()  # ssl's error would not name the missing file
        context = _empty_context() if self.go_rules else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        file = self.ca
        try:
            context.load_verify_locations(self.ca)
            file = self.cert
            context.load_cert_chain(self.cert, self.key)
        except ssl.SSLError as err:
            raise OSError(f"{file} cannot be used: {err}") from err
        context.set_alpn_protocols(list(protocols))
        return context

    def channel_credentials(self) -> grpc.ChannelCredentials:
        """Return client credentials for a grpcio channel."""
        return grpc.ssl_channel_credentials(self.ca.read_bytes(), self.key.read_bytes(), self.cert.read_bytes())


def default_context(cafile: str | Path | None = None, cadata: str | None = None) -> ssl.SSLContext:
    """Return a client TLS context that verifies servers as Go does.

    It trusts the given CAs, or the system's CAs if none are given. Raises OSError if the input contains no certificate.
    """
    context = _empty_context()
    if cafile or cadata:
        context.load_verify_locations(cafile or None, cadata=cadata)
    else:
        context.load_default_certs()
    return context


def _empty_context() -> ssl.SSLContext:
    return ClientContext()


class Reloading[T]:
    """Holds a client's TLS context or gRPC channel, and rebuilds it when the TLS files change."""

    def __init__(self, tls: TLS, build: Callable[[], T]) -> None:
        """Build the initial value. Raises OSError if a TLS file is unusable."""
        self._tls = tls
        self._build = build
        self._written_at = tls.written_at()
        self._value = build()

    def current(self) -> T:
        """Return the value, rebuilt if the TLS files have changed. If they are unusable, return the previous value."""
        with suppress(OSError):  # a renewal has written only some of the files; the next call tries again
            if (mtimes := self._tls.written_at()) != self._written_at:
                self._value = self._build()
                self._written_at = mtimes
        return self._value
