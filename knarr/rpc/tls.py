"""TLS configuration: our certificate, the CA that we trust, and the reloading of renewed certificates."""

import ssl
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    import grpc

T = TypeVar("T")


@dataclass(frozen=True)
class TLS:
    """The PEM files of one end of a TLS connection."""

    cert: Path
    key: Path
    ca: Path
    mutual: bool = True
    """Whether a server requires client certificates signed by ``ca``. If not, it asks for none."""
    tokens: bool = False
    """With ``mutual``: whether clients may also come without a certificate, since they can send a token."""
    go_rules: bool = False
    """Whether to verify peers as Go does, since users may bring their certificates. OpenSSL's rules load faster."""

    def server_credentials(self) -> ssl.SSLContext:
        """Return a server's TLS context. New connections use changed files. Raises OSError for an unusable file."""
        return ReloadingServerContext(self)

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

    def channel_credentials(self) -> "grpc.ChannelCredentials":
        """Return the same for grpcio."""
        import grpc  # imported here: clients without grpcio should start fast

        return grpc.ssl_channel_credentials(self.ca.read_bytes(), self.key.read_bytes(), self.cert.read_bytes())


def default_context(cafile: str | Path | None = None, cadata: str | None = None) -> ssl.SSLContext:
    """Return a client's context that verifies servers as Go does, with these CAs or else the system's.

    Raises OSError if the file or text has no certificate.
    """
    context = _empty_context()
    if cafile or cadata:
        context.load_verify_locations(cafile or None, cadata=cadata)
    else:
        context.load_default_certs()
    return context


def _empty_context() -> ssl.SSLContext:
    from knarr.rpc.x509.client_context import ClientContext  # imported here: most commands do not need it

    return ClientContext()


class Reloading(Generic[T]):
    """A client's context or channel, built from TLS files and rebuilt when they change."""

    def __init__(self, tls: TLS, build: Callable[[], T]) -> None:
        """Raises OSError for an unusable file."""
        self._tls, self._build = tls, build
        self._written_at = tls.written_at()
        self._value = build()

    def current(self) -> T:
        """Return the value for a new connection. While the files are unusable, that is the previous one."""
        with suppress(OSError):  # a renewal has written only some of the files; the next call tries again
            if (mtimes := self._tls.written_at()) != self._written_at:
                self._value, self._written_at = self._build(), mtimes
        return self._value


class ReloadingServerContext(ssl.SSLContext):
    """A server's TLS context. Once its files have changed, new connections get a new context."""

    def __new__(cls, tls: TLS) -> "ReloadingServerContext":
        return super().__new__(cls, ssl.PROTOCOL_TLS_SERVER)

    def __init__(self, tls: TLS) -> None:
        self._tls, self._written_at = tls, tls.written_at()
        self._protocols: list[str] = []
        self._successor: ReloadingServerContext | None = None
        self.minimum_version = ssl.TLSVersion.TLSv1_2
        self.load_cert_chain(tls.cert, tls.key)
        if tls.mutual:
            self.verify_mode = ssl.CERT_OPTIONAL if tls.tokens else ssl.CERT_REQUIRED
            self.load_verify_locations(tls.ca)
        if tls.mutual and tls.go_rules:
            from knarr.rpc.x509.client_certificates import verify_clients

            verify_clients(self, tls.ca.read_bytes())
        self.sni_callback = _select_context  # also called for clients that send no server name

    def set_alpn_protocols(self, alpn_protocols: Iterable[str]) -> None:
        """See ssl. A context that replaces this one uses the same protocols."""
        self._protocols = [*alpn_protocols]
        super().set_alpn_protocols(self._protocols)

    def newest(self) -> "ReloadingServerContext":
        """Return the context for a new connection; reload the files if they have changed."""
        current = self._successor or self
        try:
            if self._tls.written_at() != current._written_at:
                current = ReloadingServerContext(self._tls)
                current.set_alpn_protocols(self._protocols)
                self._successor = current
        except OSError as err:  # perhaps not all files are written yet; the next connection tries again
            import logging  # imported lazily, so that clients start faster

            logging.getLogger(__name__).warning(
                "cannot reload certificates: the previous ones stay in use", extra={"cause": str(err)}
            )
        return current


def _select_context(connection: ssl.SSLObject, name: str | None, context: ssl.SSLContext) -> None:
    assert isinstance(context, ReloadingServerContext)
    connection.context = context.newest()
