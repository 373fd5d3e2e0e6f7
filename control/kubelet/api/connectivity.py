"""Connects to a port on request, for ``ctl why``, and finds out which protocol the server speaks.

Of a response, only the protocol and the HTTP status are reported.
"""

import asyncio
import os
import re
import ssl
from contextlib import suppress
from urllib.parse import quote

from knarr.protos.knarr import node_pb2 as pb

CONNECT_S = 2.0
RESPONSE_S = 3.0
DETECT_S = 1.0
"""How long to wait for a response in a protocol other than the requested one."""
RESET_S = 0.1
"""How long to watch a connection to a Service. The proxy accepts it first, and resets it if it reaches no pod."""
PROTOCOLS = ("https", "http", "h2", "h2c")
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes.fromhex("000000040000000000")
SETTINGS = b"\x04\x00\x00\x00\x00\x00"
"""The type, flags and stream of the frame with which an HTTP/2 server begins."""
STATUS_LINE = re.compile(rb"HTTP/1\.[01] (\d{3})")
BAD_REQUEST = 400


async def probe(address: str, request: pb.ProbeRequest) -> pb.ProbeResponse:
    """Connect to ``request.port`` at an IP address, and send a request if ``request`` names a protocol."""
    response = await _attempt(address, request, request.protocol, RESPONSE_S)
    if response.error or not request.protocol:
        return response
    if not response.protocol:
        others = [protocol for protocol in PROTOCOLS if protocol != request.protocol]
    else:  # many TLS servers respond to a plaintext request with status 400
        others = ["https"] if (response.protocol, response.status) == ("http", BAD_REQUEST) else []
    attempts = await asyncio.gather(*(_attempt(address, request, protocol, DETECT_S) for protocol in others))
    return next((attempt for attempt in attempts if attempt.protocol), response)


async def _attempt(address: str, request: pb.ProbeRequest, protocol: str, timeout_s: float) -> pb.ProbeResponse:
    try:
        async with asyncio.timeout(CONNECT_S):
            reader, writer = await asyncio.open_connection(address, request.port)
    except OSError as err:
        return pb.ProbeResponse(error=os.strerror(err.errno) if err.errno else f"no response in {CONNECT_S:g} s")
    try:
        if not protocol:
            return pb.ProbeResponse(error="Connection reset" if request.cluster_ip and await _is_reset(reader) else "")
        async with asyncio.timeout(timeout_s):
            return await _exchange(reader, writer, request, protocol)
    except TimeoutError:
        return pb.ProbeResponse(timed_out=True)
    except (OSError, EOFError):
        return pb.ProbeResponse()
    finally:
        writer.close()


async def _is_reset(reader: asyncio.StreamReader) -> bool:
    try:
        with suppress(TimeoutError):
            await asyncio.wait_for(reader.read(1), RESET_S)
    except OSError:
        return True
    return False


async def _exchange(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, request: pb.ProbeRequest, protocol: str
) -> pb.ProbeResponse:
    if protocol in ("https", "h2"):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # the proxy does not verify backends either
        context.set_alpn_protocols(["h2" if protocol == "h2" else "http/1.1"])
        await writer.start_tls(context)
    if protocol in ("h2", "h2c"):
        writer.write(HTTP2_PREFACE)
        return pb.ProbeResponse(protocol=protocol if (await reader.readexactly(9))[3:] == SETTINGS else "")
    path, host = quote(request.path or "/", safe="/%:@!$&'()*+,;=~"), quote(request.host or "localhost")
    writer.write(f"GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: ctl-why\r\nConnection: close\r\n\r\n".encode())
    start = await reader.readexactly(1)
    match = STATUS_LINE.match(start + await reader.readexactly(11)) if start == b"H" else None
    if match is None:
        return pb.ProbeResponse()
    with suppress(OSError):  # some servers log an error if the client leaves before the response is sent
        await asyncio.wait_for(_discard(reader), RESET_S)
    return pb.ProbeResponse(protocol=protocol, status=int(match[1]))


async def _discard(reader: asyncio.StreamReader) -> None:
    while await reader.read(1 << 16):
        pass
