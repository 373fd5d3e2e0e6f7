"""Upgrades a client's HTTP request to streams: negotiates the protocol, then serves the exec, attach or
port-forward."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from knarr.cri_runtime.pod.errors import PodError
from knarr.cri_runtime.service.streams.http import Request, response
from knarr.cri_runtime.service.streams.port_forward import Dialer, relay_connection
from knarr.cri_runtime.service.streams.remote_command import Channels, serve_session
from knarr.cri_runtime.service.streams.spdy_channels import accept_channels
from knarr.cri_runtime.session import Session
from knarr.streams import channels, status
from knarr.streams.channels import ERROR, RESIZE, STDERR, STDIN, STDOUT, ChannelProtocol, WebSocketChannels
from knarr.streams.forwarding import ChannelForwarder
from knarr.streams.spdy.forwarding import PORT_FORWARD, TUNNEL, SpdyForwarder
from knarr.streams.spdy.link import MessageStream, SpdyLink
from knarr.streams.transport import SocketStream, send_nowait
from knarr.streams.websocket.connection import WebSocket
from knarr.streams.websocket.handshake import accept_headers

Opener = Callable[[], Awaitable[Session]]
"""A function that starts or attaches to a process once the client has connected.

Error messages are sent to the client.
"""

IDLE_TIMEOUT_S = 4 * 3600.0
"""A connection without traffic is closed after this time."""
SPDY_PROTOCOLS = {
    "v4.channel.k8s.io": 4,
    "v3.channel.k8s.io": 3,
    "v2.channel.k8s.io": 2,
    "channel.k8s.io": 1,
}


class StreamRefused(PodError):
    """The session is no longer available. The error message is sent to the client."""


@dataclass(frozen=True)
class Command:
    """The target of an exec or attach URL."""

    open: Opener
    tty: bool
    stdin: bool
    stdout: bool
    stderr: bool

    def channels(self, version: int) -> set[int]:
        """Return the channels that a SPDY client opens.

        These are the error channel and the requested streams. Since protocol v3, a terminal also has a resize channel.
        """
        streams = {STDIN: self.stdin, STDOUT: self.stdout, STDERR: self.stderr and not self.tty}
        resize = {RESIZE} if self.tty and version >= 3 else set()
        return {ERROR, *(channel for channel, requested in streams.items() if requested), *resize}


@dataclass(frozen=True)
class Forward:
    """The target of a port-forward URL.

    Only WebSocket clients need ``ports``, because each SPDY stream specifies its own port.
    """

    dial: Dialer
    ports: Sequence[int]


Target = Command | Forward


@dataclass
class Connection:
    """A client's connection, whose request asks for an upgrade."""

    request: Request
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    idle: asyncio.Timeout

    def respond(self, status_code: int, headers: Iterable[tuple[str, str]] = (), body: str = "") -> None:
        """Send the HTTP response."""
        send_nowait(self.writer, response(status_code, headers, body))

    def touch(self) -> None:
        """Restart the idle timeout, since there was traffic."""
        self.idle.reschedule(asyncio.get_running_loop().time() + IDLE_TIMEOUT_S)

    async def serve_command(self, command: Command) -> None:
        """Upgrade the connection, and relay an exec or attach."""
        opened = await self._command_channels(command)
        if opened is None:
            return
        try:
            session = await command.open()
        except (OSError, PodError) as err:
            return await opened.finish(status.failed(str(err)))
        await serve_session(session, opened)

    async def serve_forward(self, forward: Forward) -> None:
        """Upgrade the connection, and relay port-forward connections."""
        if not self._wants_websocket():
            if self._upgrade_to_spdy([PORT_FORWARD]):
                await SpdyForwarder(SpdyLink(self._raw()), partial(relay_connection, forward.dial)).serve()
            return
        offered = self.request.values("sec-websocket-protocol")
        selected = channels.choose(offered, [TUNNEL, *channels.PROTOCOLS])
        if offered and selected is None:
            return self._refuse_protocols(offered, [TUNNEL, *channels.PROTOCOLS])
        if selected == TUNNEL:
            websocket = self._upgrade_to_websocket(selected)
            return await SpdyForwarder(
                SpdyLink(MessageStream(websocket)), partial(relay_connection, forward.dial)
            ).serve()
        if not forward.ports:
            return self.respond(400, body="a port-forward over WebSocket channels needs ports in its rpc\n")
        protocol = channels.PROTOCOLS.get(selected or "", ChannelProtocol(1))
        websocket = self._upgrade_to_websocket(selected)
        return await ChannelForwarder(
            websocket, protocol, forward.ports, partial(relay_connection, forward.dial)
        ).serve()

    async def _command_channels(self, command: Command) -> Channels | None:
        if self._wants_websocket():
            offered = self.request.values("sec-websocket-protocol")
            selected = channels.choose(offered, list(channels.PROTOCOLS))
            if offered and selected is None:
                self._refuse_protocols(offered, list(channels.PROTOCOLS))
                return None
            protocol = channels.PROTOCOLS.get(selected or "", ChannelProtocol(1))
            opened = WebSocketChannels(self._upgrade_to_websocket(selected), protocol)
            with suppress(ConnectionError):  # the client may have sent its input and disconnected
                await opened.send_ready()
            return opened
        selected = self._upgrade_to_spdy(list(SPDY_PROTOCOLS))
        if selected is None:
            return None
        version = SPDY_PROTOCOLS[selected]
        link = SpdyLink(self._raw())
        return await accept_channels(link, command.channels(version), version)

    def _wants_websocket(self) -> bool:
        return self.request.has("upgrade", "websocket") and bool(self.request.value("sec-websocket-key"))

    def _raw(self) -> SocketStream:
        return SocketStream(self.reader, self.writer, self.touch)

    def _upgrade_to_websocket(self, protocol: str | None) -> WebSocket:
        self.respond(101, accept_headers(self.request.value("sec-websocket-key"), protocol))
        return WebSocket(self.reader, self.writer, protocol or "", self.touch)

    def _upgrade_to_spdy(self, known: Sequence[str]) -> str | None:
        """Accept the upgrade and return the chosen protocol, or refuse it and return None."""
        if not self.request.has("upgrade", "SPDY/3.1"):
            self.respond(400, body="this URL is for streaming: upgrade to WebSocket or SPDY/3.1\n")
            return None
        offered = self.request.values("x-stream-protocol-version")
        if not offered:
            self.respond(400, body="the header X-Stream-Protocol-Version is missing\n")
            return None
        selected = channels.choose(offered, known)
        if selected is None:
            self._refuse_protocols(offered, known)
            return None
        upgrade = [("Upgrade", "SPDY/3.1"), ("Connection", "Upgrade"), ("X-Stream-Protocol-Version", selected)]
        self.respond(101, upgrade)
        return selected

    def _refuse_protocols(self, offered: Sequence[str], known: Sequence[str]) -> None:
        accepted = [("X-Accepted-Stream-Protocol-Versions", name) for name in known]
        text = f"none of the protocols {', '.join(offered)} is supported; use one of: {', '.join(known)}\n"
        self.respond(403, accepted, text)
