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
"""What a client offers. Only v5 can close the input alone; in v4 the peer sees its end when the connection closes."""
_DATA = 0
"""The channel for the data of a port-forward's first port. The next one has its errors."""


class ClientSocket(Protocol):
    """An open WebSocket: that of ``websocket/`` or of another implementation."""

    @property
    def protocol(self) -> str:
        """The subprotocol that the server selected."""

    async def receive(self) -> bytes | None:
        """The next message; None once the peer has disconnected."""

    async def send(self, message: bytes) -> None:
        """Send a message, waiting while the peer is slow. Raises ConnectionError."""


class ForwardFailed(Exception):
    """The server reported an error for a forwarded connection."""


def unverified_tls() -> ssl.SSLContext:
    """TLS settings for a runtime's streaming URL. The runtime itself provides the URL, and CRI specifies no CA."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


class CommandClient:
    """The streams of one process. The methods that send raise ConnectionError."""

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
        """The exit code, once the output is complete. Raises ValueError if the process failed to run or was lost."""
        return status.exit_code_of(self.status)

    async def write(self, data: bytes) -> None:
        """Send input, waiting while the process does not read."""
        await self._send(bytes([STDIN]) + data)

    async def close_input(self) -> None:
        """Close stdin, if the protocol can."""
        if self._socket.protocol == V5:
            await self._send(bytes([CLOSE, STDIN]))

    async def resize(self, width: int, height: int) -> None:
        """Set the terminal's size."""
        await self._send(bytes([RESIZE]) + json.dumps({"Width": width, "Height": height}).encode())

    async def _send(self, message: bytes) -> None:
        await self._socket.send(message)


class PortForwardClient:
    """One connection to one port of a pod. The methods that send raise ConnectionError."""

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
        """Send data, waiting while the pod does not read."""
        await self._socket.send(bytes([_DATA]) + data)

    async def close_input(self) -> None:
        """Half-close the connection, if the protocol can. The pod's response may still follow."""
        if self._socket.protocol == V5:
            await self._socket.send(bytes([CLOSE, _DATA]))
