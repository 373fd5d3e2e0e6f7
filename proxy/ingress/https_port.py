"""Accepts connections on an HTTPS port, and uses their first byte to distinguish TLS from plain HTTP.

An application that ignores X-Forwarded-Proto redirects to ``http://HOST:PORT``, with the HTTPS port from the Host
header. asyncio's own TLS server would close such a connection without a reply.
"""

import asyncio
import logging
import socket
import ssl
from contextlib import suppress
from functools import partial

from knarr.proxy.ingress.client import ClientConnection
from knarr.proxy.ingress.state import Listener, ServerState

log = logging.getLogger("knarr.proxy.ingress")

FIRST_BYTE_S = 60.0
"""How many seconds to wait for a new client's first byte. This equals asyncio's timeout for a TLS handshake."""
RETRY_S = 1.0
"""The pause after a failure to accept a connection, which usually means that no file descriptor is left."""


class HttpsPort:
    """Serves a non-blocking socket until ``close`` is called, like an ``asyncio.Server``."""

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, state: ServerState, listener: Listener) -> None:
        self.sockets = [sock]
        self._context = context
        self._state = state
        self._listener = listener
        self._loop = asyncio.get_running_loop()
        self._resume()

    def close(self) -> None:
        """Stop listening. The accepted connections stay open."""
        sock = self.sockets.pop()
        self._loop.remove_reader(sock)
        sock.close()

    def _resume(self) -> None:
        for sock in self.sockets:
            self._loop.add_reader(sock, self._accept, sock)

    def _accept(self, sock: socket.socket) -> None:
        try:
            while True:
                client, _ = sock.accept()
                self._state.tasks.start(self._serve(client), "accept a connection")
        except BlockingIOError, ConnectionAbortedError:
            pass
        except OSError as err:
            log.warning("cannot accept a connection: %s", err.strerror)
            self._loop.remove_reader(sock)
            self._loop.call_later(RETRY_S, self._resume)

    async def _serve(self, client: socket.socket) -> None:
        with client, suppress(OSError):  # the client has left, stayed silent, or failed the handshake
            client.setblocking(False)
            is_plain = (await self._peek(client)).isalpha()  # an HTTP request begins with its method
            protocol = partial(ClientConnection, self._state, self._listener, lacks_tls=is_plain)
            handed_over = socket.socket(fileno=client.detach())  # from now on, the transport closes it
            await self._loop.connect_accepted_socket(protocol, handed_over, ssl=None if is_plain else self._context)

    async def _peek(self, client: socket.socket) -> bytes:
        """Return the client's first byte without consuming it. Raises OSError."""
        with suppress(BlockingIOError):
            return client.recv(1, socket.MSG_PEEK)
        readable = asyncio.Event()
        self._loop.add_reader(client, readable.set)
        try:
            async with asyncio.timeout(FIRST_BYTE_S):
                await readable.wait()
        finally:
            self._loop.remove_reader(client)
        return client.recv(1, socket.MSG_PEEK)
