"""A client for the runtime's streaming URLs, over WebSocket channels (v5, else v4)."""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from ctl.lib.console.terminal import raw_terminal, read_input, window_sizes, write_all
from ctl.lib.errors import CtlError
from knarr.rpc.tls import default_context
from knarr.streams import status as statuses
from knarr.streams.channels import CLOSE, ERROR, RESIZE, STDERR, STDIN, STDOUT, V4, V5
from knarr.streams.websocket.connection import ConnectionBroken, WebSocket
from knarr.streams.websocket.handshake import UpgradeRefused, connect
from knarr.tasks import cancel_and_wait

CLOSE_STDIN = bytes([CLOSE, STDIN])
"""This also closes the client's side of the first port's connection in a port-forward."""
RAW_CHUNK_BYTES = 32 << 10


class StreamTLS:
    """TLS settings for an https streaming URL. Like crictl, trust any server unless files are given."""

    def __init__(self, tls_ca: str = "", tls_cert: str = "", tls_key: str = "", tls_sni: str = "localhost") -> None:
        if bool(tls_cert) != bool(tls_key) or (tls_ca and not tls_cert):
            raise CtlError("--tls-cert and --tls-key must be used together; --tls-ca needs both")
        self.server_name = tls_sni
        if tls_cert:
            self.context = default_context(cafile=tls_ca or None)
            self.context.load_cert_chain(tls_cert, tls_key)
        else:
            self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            self.context.check_hostname, self.context.verify_mode = False, ssl.CERT_NONE


@asynccontextmanager
async def open_stream(url: str, protocols: tuple[str, ...], tls: StreamTLS) -> AsyncIterator[WebSocket]:
    """Open a WebSocket to a streaming URL. Raises CtlError if it is refused."""
    try:
        async with connect(url, protocols, tls.context, tls.server_name) as ws:
            yield ws
    except UpgradeRefused as err:
        raise CtlError(f"the runtime refused the stream {url}: {err}") from err
    except ConnectionBroken as err:
        raise CtlError(f"the stream {url} broke: {err}") from err


async def run_stream(url: str, stdin: bool, tty: bool, tls: StreamTLS) -> int:
    """Connect ctl's standard streams to an exec or attach; returns the command's exit code.

    Raises CtlError if the stream breaks, or the runtime reports an error other than an exit code.
    """
    async with open_stream(url, (V5, V4), tls) as ws:
        with raw_terminal(0 if tty and stdin else -1):
            return await _copy_streams(ws, stdin, tty)


async def _copy_streams(ws: WebSocket, stdin: bool, tty: bool) -> int:
    senders = [asyncio.create_task(_send_input(ws))] if stdin else []
    if tty:
        senders.append(asyncio.create_task(_send_sizes(ws)))
    try:
        return await _receive(ws)
    finally:
        await cancel_and_wait(*senders)


async def _send_input(ws: WebSocket) -> None:
    async for chunk in read_input(0):
        await ws.send(bytes([STDIN]) + chunk)
    if ws.protocol == V5:  # v4 cannot signal this
        await ws.send(CLOSE_STDIN)


async def _send_sizes(ws: WebSocket) -> None:
    async for size in window_sizes(1):
        text = json.dumps({"Width": size.width, "Height": size.height})
        await ws.send(bytes([RESIZE]) + text.encode())


async def _receive(ws: WebSocket) -> int:
    status: dict[str, Any] | None = None
    async for message in ws:
        channel, payload = message[:1], message[1:]
        if channel == bytes([STDOUT]):
            write_all(1, payload)
        elif channel == bytes([STDERR]):
            write_all(2, payload)
        elif channel == bytes([ERROR]) and payload:
            status = json.loads(payload)
    return exit_code_of(status)


def exit_code_of(status: dict[str, Any] | None) -> int:
    """The exit code in the error channel's Status. Raises CtlError for any other error in it."""
    try:
        return statuses.exit_code_of(status)
    except ValueError as err:
        raise CtlError(str(err)) from None


async def forward_connection(
    url: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, tls: StreamTLS
) -> None:
    """Forward one local connection over a port-forward URL for one port. Raises CtlError with the pod's error."""
    async with open_stream(url, (V5, V4), tls) as ws:
        sending = asyncio.create_task(_send_connection(ws, reader))
        try:
            error = await _receive_connection(ws, writer)
        finally:
            await cancel_and_wait(sending)
    if error:
        raise CtlError(error)


async def _send_connection(ws: WebSocket, reader: asyncio.StreamReader) -> None:
    while chunk := await reader.read(RAW_CHUNK_BYTES):
        await ws.send(b"\0" + chunk)
    if ws.protocol == V5:  # v4 cannot signal this; in both, the response may still follow
        await ws.send(CLOSE_STDIN)


async def _receive_connection(ws: WebSocket, writer: asyncio.StreamWriter) -> str:
    seen: set[int] = set()
    error = b""
    async for message in ws:
        channel, payload = message[0], message[1:]
        if channel not in seen:  # each channel's first message is the port's number
            seen.add(channel)
            payload = payload[2:]
        if channel == 0:
            writer.write(payload)
            await writer.drain()
        else:
            error += payload
    return error.decode(errors="replace")
