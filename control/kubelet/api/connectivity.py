"""Connects to a port on request, for ``ctl why``, and finds out which protocol the server speaks.

Of a response, only the protocol and the HTTP status are reported. An application logs what it does not understand, so a
second protocol is tried only if the server's reaction to the first points to it.
"""

import asyncio
import os
import re
import ssl
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote

from knarr.network.cluster_addresses import addresses
from knarr.protos.knarr import node_pb2 as pb
from knarr.streams.transport import send_eof, send_nowait

CONNECT_S = 2.0
RESPONSE_S = 3.0
DETECT_S = 1.0
"""How long to wait for a response in a protocol other than the requested one."""
RESET_S = 0.1
"""How long to wait for a reset after connecting to a Service.

The service proxy accepts every connection first, and resets the connection if no pod is reachable.
"""
PROTOCOLS = ("https", "http", "h2", "h2c")
DRAIN_S = 1.0
"""How long to keep reading the rest of a response. Servers log an error if the client disconnects too early."""
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes.fromhex("000000040000000000")
SETTINGS = b"\x04\x00\x00\x00\x00\x00"
"""The type, flags and stream ID of the SETTINGS frame that an HTTP/2 server sends first."""
STATUS_LINE = re.compile(rb"HTTP/1\.[01] (\d{3})")
BAD_REQUEST = 400
WANTS_TLS = re.compile(rb"HTTPS (server|port)|SSL-enabled|requires TLS")
"""Matches the error pages that Go, nginx, Apache and Tomcat send for a plaintext request on a TLS port."""
TLS_ALERT = b"\x15\x03"


class Attempt(NamedTuple):
    """The result of one connection attempt, and the other protocols that are worth trying next."""

    response: pb.ProbeResponse
    alternatives: tuple[str, ...] = ()


async def probe(address: str, request: pb.ProbeRequest) -> pb.ProbeResponse:
    """Connect to ``request.port`` at an IP address. If ``request.protocol`` is set, also send a test request."""
    first = await _attempt(address, request, request.protocol, RESPONSE_S)
    untried = [*first.alternatives]
    tried = {request.protocol}
    for protocol in untried:  # the list grows during the loop
        if protocol not in tried:
            tried.add(protocol)
            response, alternatives = await _attempt(address, request, protocol, DETECT_S)
            if response.protocol:
                return response
            untried += alternatives
    return first.response


async def _attempt(address: str, request: pb.ProbeRequest, protocol: str, timeout_s: float) -> Attempt:
    try:
        async with asyncio.timeout(CONNECT_S):
            reader, writer = await asyncio.open_connection(**await addresses().dial(address, request.port))
    except OSError as err:
        error = os.strerror(err.errno) if err.errno else f"no response in {CONNECT_S:g} s"
        return Attempt(pb.ProbeResponse(error=error))
    try:
        if not protocol:
            is_reset = request.cluster_ip and await _is_reset(reader)
            send_eof(writer)  # closing with an unread greeting would reset the connection
            await _drain(reader, RESET_S)
            return Attempt(pb.ProbeResponse(error="Connection reset" if is_reset else ""))
        async with asyncio.timeout(timeout_s):
            start = await _exchange(reader, writer, request, protocol)
        drain_s = RESET_S if protocol in ("h2", "h2c") else DRAIN_S
        rest = await _drain(reader, drain_s)
        return _classify(start + rest, protocol)
    except TimeoutError:
        # A plaintext server waits for the end of a line that a TLS handshake may not have.
        return Attempt(pb.ProbeResponse(timed_out=True), ("http",) if protocol in ("https", "h2") else ())
    except OSError:
        return Attempt(pb.ProbeResponse(), ("http",) if protocol in ("https", "h2") else ("https",))
    finally:
        writer.close()


def _classify(received: bytes, protocol: str) -> Attempt:
    """Work out which protocol a server speaks from the bytes that it sent in response to a request."""
    http1, http2 = ("https", "h2") if protocol in ("https", "h2") else ("http", "h2c")
    if received[3:9] == SETTINGS:
        return Attempt(pb.ProbeResponse(protocol=http2))
    if match := STATUS_LINE.match(received):
        status = int(match[1])
        alternatives = ("https",) if status == BAD_REQUEST and WANTS_TLS.search(received) else ()
        return Attempt(pb.ProbeResponse(protocol=http1, status=status * (protocol == http1)), alternatives)
    if not received or received.startswith(TLS_ALERT):  # TLS and HTTP/2 servers close without a response
        return Attempt(pb.ProbeResponse(), ("https", "h2", "h2c") if http1 == "http" else ("https", "h2"))
    return Attempt(pb.ProbeResponse(), (http1,))


async def _is_reset(reader: asyncio.StreamReader) -> bool:
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(RESET_S):
                await reader.read(1)
    except OSError:
        return True
    return False


async def _exchange(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, request: pb.ProbeRequest, protocol: str
) -> bytes:
    """Send a request, and return the start of the response."""
    if protocol in ("https", "h2"):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # the proxy does not verify backends either
        context.set_alpn_protocols(["h2" if protocol == "h2" else "http/1.1"])
        await writer.start_tls(context)
    if protocol in ("h2", "h2c"):
        send_nowait(writer, HTTP2_PREFACE)
        return await reader.read(1 << 16)
    path = quote(request.path or "/", safe="/%:@!$&'()*+,;=~")
    host = quote(request.host or "localhost")
    head = f"GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: ctl-why\r\nConnection: close\r\n\r\n"
    send_nowait(writer, head.encode())
    return await reader.read(1 << 16)


async def _drain(reader: asyncio.StreamReader, timeout_s: float) -> bytes:
    """Read until the server closes the connection, and return the start of what it has sent."""
    received = b""
    with suppress(OSError):
        async with asyncio.timeout(timeout_s):
            while chunk := await reader.read(1 << 16):
                received = (received + chunk)[:4096]
    return received
