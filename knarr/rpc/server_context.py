"""A server TLS context that picks up renewed certificates without a restart."""

import logging
import ssl
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from knarr.rpc.client_trust import ClientChain, ServerConnection
from knarr.rpc.handshake import peer_chain
from knarr.rpc.x509.certificate import read_validity

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 1.0
"""How long open connections may take to notice that the CA file has changed."""
CHAINS_MAX = 1024
"""The maximum number of cached client certificate chains.

Resumed TLS sessions need them, because a session stores only the leaf certificate.
"""


class ReloadingServerContext(ssl.SSLContext):
    """A server's TLS context. Once its files have changed, new connections get a new context."""

    sslobject_class = ServerConnection

    def __new__(cls, *_: object) -> ReloadingServerContext:
        return super().__new__(cls, ssl.PROTOCOL_TLS_SERVER)

    def __init__(
        self, configure: Callable[[ssl.SSLContext], None], mtimes: Callable[[], list[int]], client_ca: Path | None
    ) -> None:
        """Load the certificates by calling ``configure``. Raises OSError.

        ``mtimes`` returns the files' modification times, and is used to detect changes.
        """
        self._configure = configure
        self._mtimes = mtimes
        self._written_at = mtimes()
        self._client_ca = client_ca
        self._bundle = client_ca.read_bytes() if client_ca else b""
        self._check_at = 0.0
        self._reload_error = ""
        self._chains: dict[bytes, ClientChain] = {}
        self._protocols: list[str] = []
        self._successor: ReloadingServerContext | None = None
        configure(self)
        self.sni_callback = _select_context  # also called for clients that send no server name

    def set_alpn_protocols(self, alpn_protocols: Iterable[str]) -> None:
        """Set the ALPN protocols, and remember them for reloaded contexts."""
        self._protocols = [*alpn_protocols]
        super().set_alpn_protocols(self._protocols)

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        """Create a TLS connection whose client certificate can be rechecked with ``client_trust.rejection_of``."""
        connection = super().wrap_bio(*arguments, **options)
        assert isinstance(connection, ServerConnection)
        connection.find_chain = self._find_chain
        connection.current_bundle = self._current_bundle
        return connection

    def newest(self) -> ReloadingServerContext:
        """Return the context for a new connection, after reloading the certificates if their files have changed."""
        current = self._successor or self
        try:
            if self._mtimes() != current._written_at:
                current = ReloadingServerContext(self._configure, self._mtimes, self._client_ca)
                current.set_alpn_protocols(self._protocols)
                self._successor = current
            self._reload_error = ""
        except OSError as err:  # perhaps not all files are written yet; the next connection tries again
            if str(err) != self._reload_error:
                log.warning("cannot reload certificates: the previous ones stay in use", extra={"cause": str(err)})
            self._reload_error = str(err)
        return current

    def _current_bundle(self) -> bytes:
        if (now := time.monotonic()) >= self._check_at:
            self._check_at = now + CHECK_INTERVAL_S
            self.newest()
        return (self._successor or self)._bundle

    def _find_chain(self, connection: Any) -> ClientChain | None:
        """Return the client's certificate chain after a handshake, or None if the client sent no certificate."""
        leaf = connection.getpeercert(binary_form=True)
        if not leaf:
            return None
        chain = self._chains.pop(leaf, None) or ClientChain([leaf])
        if not connection.session_reused:
            presented = peer_chain(connection)
            if presented != chain.presented:
                chain = ClientChain(presented)
            if isinstance(connection.context, ReloadingServerContext):  # with Go's rules, OpenSSL has not seen the CAs
                with suppress(ValueError):  # the first request then verifies the chain again
                    periods = [*map(read_validity, peer_chain(connection, "verified"))]
                    chain.record_verified(connection.context._bundle, periods)
        self._chains[leaf] = chain
        if len(self._chains) > CHAINS_MAX:
            del self._chains[next(iter(self._chains))]
        return chain


def _select_context(connection: ssl.SSLObject, name: str | None, context: ssl.SSLContext) -> None:
    assert isinstance(context, ReloadingServerContext)
    connection.context = context.newest()
