"""The streaming server of a CRI runtime: exec, attach and port-forward by URL.

An rpc creates a URL (:meth:`StreamingServer.exec_url` and the like) and returns it to the client. The first client that
connects to it, within a minute, gets the streams. It chooses the protocol: SPDY/3.1, WebSocket channels (v5, v4 or the
first version), or SPDY inside a WebSocket.

Source: CRI v1, as crictl, critest and the kubelet use it. The channel protocols are those of Kubernetes' remotecommand.
"""

import asyncio
import logging
import secrets
import socket
import ssl
from collections.abc import Callable, Sequence

from knarr.concurrency.tasks import TaskSet
from knarr.cri_runtime.service.streams.http import HEAD_BYTES, BadRequest, read_request, response
from knarr.cri_runtime.service.streams.port_forward import Dialer
from knarr.cri_runtime.service.streams.upgrade import (
    IDLE_TIMEOUT_S,
    Command,
    Connection,
    Forward,
    Opener,
    StreamRefused,
    Target,
)
from knarr.cri_runtime.session import Session
from knarr.streams.transport import LosslessProtocol, send_nowait

log = logging.getLogger(__name__)

__all__ = ["Dialer", "Opener", "Session", "StreamRefused", "StreamingServer", "TooManyPending"]

TOKEN_TTL_S = 60.0
PENDING_MAX = 1000
HEAD_TIMEOUT_S = 30.0


class TooManyPending(Exception):
    """Too many streaming URLs are waiting for their clients. CRI reports this as ResourceExhausted."""


class Tokens:
    """Single-use tokens for streaming URLs. Each token expires after a minute."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._pending: dict[str, tuple[float, str, Target]] = {}  # oldest first

    def add(self, kind: str, target: Target) -> str:
        """Create a token for ``target``. Raises TooManyPending."""
        self._expire()
        if len(self._pending) >= PENDING_MAX:
            raise TooManyPending(f"{PENDING_MAX} streams are waiting for their clients: try again in a minute")
        token = secrets.token_urlsafe(16)
        self._pending[token] = (self._clock() + TOKEN_TTL_S, kind, target)
        return token

    def take(self, kind: str, token: str) -> Target | None:
        """Redeem a token and return its target, or return None if the token is invalid or has expired."""
        self._expire()
        _, token_kind, target = self._pending.get(token, (0.0, "", None))
        if target is None or token_kind != kind:
            return None
        del self._pending[token]
        return target

    def _expire(self) -> None:
        now = self._clock()
        for token, (deadline, _, _) in list(self._pending.items()):
            if deadline > now:
                break
            del self._pending[token]


class StreamingServer:
    """The HTTP server for exec, attach and port-forward streams. Call :meth:`start` before creating URLs."""

    def __init__(self, listen: str = "127.0.0.1:0", tls: ssl.SSLContext | None = None) -> None:
        self._host, _, port = listen.rpartition(":")
        self._port = int(port)
        self._tls = tls
        self._server: asyncio.Server | None = None
        self._connections = TaskSet()
        self._tokens = Tokens(lambda: asyncio.get_running_loop().time())

    async def start(self) -> None:
        """Listen. Raises OSError when the address cannot be bound."""
        self._server = await asyncio.get_running_loop().create_server(
            lambda: LosslessProtocol(asyncio.StreamReader(HEAD_BYTES), self._accept),
            self._host.strip("[]"),
            self._port,
            ssl=self._tls,
        )
        self._port = self._server.sockets[0].getsockname()[1]

    async def aclose(self) -> None:
        """Stop listening and close every stream."""
        if self._server is not None:
            self._server.close()
        await self._connections.close()

    @property
    def base_url(self) -> str:
        """The part that all URLs begin with."""
        return f"{'https' if self._tls else 'http'}://{self._host}:{self._port}"

    def exec_url(self, opener: Opener, *, tty: bool, stdin: bool, stdout: bool, stderr: bool) -> str:
        """Create a single-use URL for an exec session. Raises TooManyPending."""
        return self._url("exec", Command(opener, tty, stdin, stdout, stderr))

    def attach_url(self, opener: Opener, *, tty: bool, stdin: bool, stdout: bool, stderr: bool) -> str:
        """Create a single-use URL for an attach session. Raises TooManyPending."""
        return self._url("attach", Command(opener, tty, stdin, stdout, stderr))

    def port_forward_url(self, dialer: Dialer, ports: Sequence[int] = ()) -> str:
        """Create a single-use URL for port forwarding. Raises TooManyPending."""
        return self._url("portforward", Forward(dialer, tuple(ports)))

    def _url(self, kind: str, target: Target) -> str:
        return f"{self.base_url}/{kind}/{self._tokens.add(kind, target)}"

    # --- connections -------------------------------------------------------------------------------------------------

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # With keepalive the kernel detects a client whose host has disappeared.
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        self._connections.start(self._serve_connection(reader, writer), name="stream")

    async def _serve_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one client. Its errors close only its own connection."""
        try:
            async with asyncio.timeout(HEAD_TIMEOUT_S):
                request = await read_request(reader)
            if request is not None:
                async with asyncio.timeout(IDLE_TIMEOUT_S) as idle:
                    await self._serve_request(Connection(request, reader, writer, idle))
        except* BadRequest as group:
            send_nowait(writer, response(400, body=f"{group.exceptions[0]}\n"))
        except* OSError as group:  # the client disconnected, or timed out (TimeoutError is an OSError)
            log.debug("stream ended", extra={"cause": repr(group.exceptions)})
        finally:
            writer.close()

    async def _serve_request(self, connection: Connection) -> None:
        request = connection.request
        _, kind, token, *_ = [*request.path.split("/"), "", ""]
        if request.method not in ("GET", "POST"):
            return connection.respond(405, [("Allow", "GET, POST")])
        target = self._tokens.take(kind, token)
        if target is None:
            return connection.respond(404, body="no such stream: its URL is valid once, for a minute\n")
        if isinstance(target, Command):
            return await connection.serve_command(target)
        return await connection.serve_forward(target)
