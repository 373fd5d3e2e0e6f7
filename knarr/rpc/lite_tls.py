"""Mutual TLS for short-lived commands, without the slow import of the ``ssl`` module.

It uses ``_ssl`` directly, which is the OpenSSL binding underneath ``ssl``. The server's certificate and hostname are
always verified.
"""

import _socket
import _ssl

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class Files:
    """The paths of a client's certificate, key and CA. It is a lightweight substitute for ``knarr.rpc.tls.TLS``."""

    def __init__(self, cert: str, key: str, ca: str) -> None:
        self.cert = cert
        self.key = key
        self.ca = ca

    def client_context(self) -> Context:
        """The TLS context of an HTTP/2 client that trusts only ``ca``. Raises OSError for an unusable file."""
        return Context(self)


class Context:
    """A minimal substitute for a client's ``ssl.SSLContext``."""

    def __init__(self, files: Files) -> None:
        context: Any = _ssl._SSLContext(_ssl.PROTOCOL_TLS_CLIENT)
        context.verify_mode = _ssl.CERT_REQUIRED
        context.check_hostname = True
        context.minimum_version = _ssl.PROTO_TLSv1_2
        context.load_verify_locations(files.ca)
        context.load_cert_chain(files.cert, files.key)
        context._set_alpn_protocols(b"\x02h2")
        self._context = context

    def wrap_socket(self, plain: _socket.socket, server_hostname: bytes) -> Connection:
        """Do the handshake on a connected socket. Raises OSError if the server cannot be trusted."""
        return Connection(self._context, plain, server_hostname.decode())


class _Socket(_socket.socket):
    """A socket subclass that supports weak references, which ``_ssl`` requires."""


class Connection:
    """A TLS connection that provides only the socket methods that the blocking gRPC client needs."""

    def __init__(self, context: Any, plain: _socket.socket, server_name: str) -> None:
        connect_timeout_s = plain.gettimeout()
        self._socket = _Socket(plain.family, plain.type, plain.proto, fileno=plain.detach())
        self._socket.settimeout(connect_timeout_s)
        self._tls = context._wrap_socket(self._socket, False, server_name)
        try:
            self._tls.do_handshake()
        except OSError:
            self._socket.close()
            raise
        self.settimeout, self.fileno, self.close = self._socket.settimeout, self._socket.fileno, self._socket.close

    def sendall(self, data: bytes) -> None:
        """Send all of ``data``. Raises OSError."""
        rest = memoryview(data)
        while rest:
            rest = rest[self._tls.write(rest) :]

    def recv(self, size: int) -> bytes:
        """Receive up to ``size`` bytes, or empty bytes at the end of the stream. Raises OSError."""
        try:
            data: bytes = self._tls.read(size)
        except _ssl.SSLEOFError, _ssl.SSLZeroReturnError:
            return b""
        return data
