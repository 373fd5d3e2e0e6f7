"""Connects ctl's standard streams and local connections to the runtime's streaming URLs."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from knarr.concurrency.tasks import background
from knarr.ctl.lib.console.terminal import raw_terminal, read_input, window_sizes, write_all
from knarr.ctl.lib.errors import CtlError
from knarr.rpc.tls import default_context
from knarr.streams.channels import STDOUT
from knarr.streams.client import PROTOCOLS, CommandClient, ForwardFailed, PortForwardClient, unverified_tls
from knarr.streams.transport import send
from knarr.streams.websocket.connection import ConnectionBroken, WebSocket
from knarr.streams.websocket.handshake import UpgradeRefused, connect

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
            self.context = unverified_tls()


@asynccontextmanager
async def open_stream(url: str, tls: StreamTLS) -> AsyncIterator[WebSocket]:
    """Open a WebSocket to a streaming URL. Raises CtlError if it is refused."""
    try:
        async with connect(url, PROTOCOLS, tls.context, tls.server_name) as ws:
            yield ws
    except UpgradeRefused as err:
        raise CtlError(f"the runtime refused the stream {url}: {err}") from err
    except ConnectionBroken as err:
        raise CtlError(f"the stream {url} broke: {err}") from err


async def run_stream(url: str, stdin: bool, tty: bool, tls: StreamTLS) -> int:
    """Connect ctl's standard streams to an exec or attach URL, and return the command's exit code.

    Raises CtlError if the stream breaks or the runtime reports an error.
    """
    async with open_stream(url, tls) as ws:
        with raw_terminal(0 if tty and stdin else -1):
            return await _copy_streams(CommandClient(ws), stdin, tty)


async def _copy_streams(process: CommandClient, stdin: bool, tty: bool) -> int:
    senders = [_send_input(process)] if stdin else []
    if tty:
        senders.append(_send_sizes(process))
    async with background(*senders):
        async for channel, data in process.output():
            write_all(1 if channel == STDOUT else 2, data)
    try:
        return process.exit_code()
    except ValueError as err:
        raise CtlError(str(err)) from None


async def _send_input(process: CommandClient) -> None:
    with suppress(ConnectionError):  # the reader of the stream reports why it has ended
        async for chunk in read_input(0):
            await process.write(chunk)
        await process.close_input()


async def _send_sizes(process: CommandClient) -> None:
    with suppress(ConnectionError):
        async for size in window_sizes(1):
            await process.resize(size.width, size.height)


async def forward_connection(
    url: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, tls: StreamTLS
) -> None:
    """Relay a local connection to a pod through a CRI port-forward URL. Raises CtlError if forwarding fails."""
    async with open_stream(url, tls) as ws:
        pod = PortForwardClient(ws)
        try:
            async with background(_send_connection(pod, reader)):
                async for data in pod.output():
                    await send(writer, data)
        except ForwardFailed as err:
            raise CtlError(str(err)) from None


async def _send_connection(pod: PortForwardClient, reader: asyncio.StreamReader) -> None:
    with suppress(OSError):  # either side has broken the connection
        while chunk := await reader.read(RAW_CHUNK_BYTES):
            await pod.write(chunk)
    with suppress(ConnectionError):
        await pod.close_input()
