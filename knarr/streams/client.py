"""The client's side of Kubernetes' channel protocols (v5 and v4) over a WebSocket: exec, attach and port-forward.

ctl, the Docker engine, the kubelet and the HTTP client of the cluster API all use it. ``channels.py`` describes the
messages.
"""

import json
import ssl
from collections.abc import AsyncIterator
from typing import Protocol

from knarr.streams import status
from knarr.streams.channels import CLOSE, ERROR, RESIZE, STDERR, STDIN, STDOUT, V4, V5

PROTOCOLS = (V5, V4)
"""The subprotocols that clients offer, best first. Only v5 can close stdin without closing the connection."""
_DATA = 0
"""The data channel of the first forwarded port. Its errors arrive on channel 1."""


class ClientSocket(Protocol):
    """The interface that a client-side WebSocket implementation must provide."""

    @property
    def protocol(self) -> str:
        """The subprotocol that the server selected."""

    async def receive(self) -> bytes | None:
        """Return the next message, or None once the peer has disconnected."""

    async def send(self, message: bytes) -> None:
        """Send a message, waiting while the peer is slow. Raises ConnectionError."""


class ForwardFailed(Exception):
    """The server reported an error for a forwarded connection."""


def unverified_tls() -> ssl.SSLContext:
    """Return a TLS context that skips verification, for CRI streaming URLs. CRI specifies no CA for them."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


class CommandClient:
    """A client for an exec or attach session. Its sending methods raise ConnectionError if the connection is lost."""

    def __init__(self, socket: ClientSocket) -> None:
        self._socket = socket
        self.status: bytes | None = None
        """The message on the error channel, once the process has exited."""

    async def output(self) -> AsyncIterator[tuple[int, bytes]]:
        """Yield (STDOUT or STDERR, bytes) until the process exits or the connection is lost."""
        while (message := await self._socket.receive()) is not None:
            if len(message) < 2:  # such as the empty message with which a server begins
                continue
            if message[0] in (STDOUT, STDERR):
                yield message[0], message[1:]
            elif message[0] == ERROR:
                self.status = message[1:]
                return

    def exit_code(self) -> int:
        """Return the exit code after all output is read. Raises ValueError if the process or its connection failed."""
        return status.exit_code_of(self.status)

    async def write(self, data: bytes) -> None:
        """Write to the process's stdin, waiting if the process reads slowly."""
        await self._send(bytes([STDIN]) + data)

    async def close_input(self) -> None:
        """Close the process's stdin. This does nothing before protocol v5."""
        if self._socket.protocol == V5:
            await self._send(bytes([CLOSE, STDIN]))

    async def resize(self, width: int, height: int, hangup: bool = False) -> None:
        """Set the terminal's size."""
        size = {"Width": width, "Height": height}
        if hangup:  # see SizeReader.wants_hangup
            size["Hangup"] = True
        await self._send(bytes([RESIZE]) + json.dumps(size).encode())

    async def _send(self, message: bytes) -> None:
        await self._socket.send(message)


class PortForwardClient:
    """A client for one forwarded connection to a pod's port. Its sending methods may raise ConnectionError."""

    def __init__(self, socket: ClientSocket) -> None:
        self._socket = socket

    async def output(self) -> AsyncIterator[bytes]:
        """Yield the data from the pod until the connection closes. Raises ForwardFailed."""
        opened: set[int] = set()
        while (message := await self._socket.receive()) is not None:
            if not message:
                continue
            channel = message[0]
            data = message[1:]
            if channel not in opened:  # each channel begins with the port number
                opened.add(channel)
                data = data[2:]
            if data and channel == _DATA:
                yield data
            elif data:
                raise ForwardFailed(data.decode(errors="replace"))

    async def write(self, data: bytes) -> None:
        """Send data to the pod, waiting if the pod reads slowly."""
        await self._socket.send(bytes([_DATA]) + data)

    async def close_input(self) -> None:
        """Half-close the connection, so that the pod can still respond. This does nothing before protocol v5."""
        if self._socket.protocol == V5:
            await self._socket.send(bytes([CLOSE, _DATA]))
