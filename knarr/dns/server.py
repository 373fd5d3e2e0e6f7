"""The DNS server, over UDP and TCP. A subclass of :class:`Resolver` provides the records."""

import asyncio
import random
import socket
import struct
from bisect import bisect_right
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing
from dataclasses import dataclass
from functools import partial
from typing import Any

from dnslib import EDNS0, OPCODE, QTYPE, RCODE, RR, DNSError, DNSHeader, DNSQuestion, DNSRecord

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet
from knarr.dns.upstream import NoResponse, Upstream
from knarr.streams.transport import send

UDP_BYTES = 512
"""The largest response over UDP if the client does not allow more (RFC 1035)."""
UDP_BYTES_MAX = 1232
"""The upper limit for UDP responses, even if the client allows more. It avoids fragmentation (DNS flag day 2020)."""
TCP_BYTES = 65535
RECORD_BYTES_MIN = 12
IDLE_S = 10.0
ALIASES_MAX = 10
"""The maximum number of local aliases that one lookup follows, in case they form a cycle."""
PENDING_MAX = 1000
"""The maximum number of queries that may wait for upstream servers. Further queries are refused."""

IdentifyFunc = Callable[[socket.socket, tuple[str, int]], str]
"""A function that takes the server's socket and a client's address, and returns the client's IP address.

A TCP client is not served if the result is empty.
"""


@dataclass(frozen=True)
class LookupResult:
    """The result of a local DNS lookup.

    ``exists`` is False for an unknown name, and ``alias`` is the external name that the records point to, if any.
    """

    records: tuple[RR, ...] = ()
    additional: tuple[RR, ...] = ()
    exists: bool = True
    alias: str = ""


NO_DATA = LookupResult()
NO_NAME = LookupResult(exists=False)


class Resolver:
    """Resolves queries locally with :meth:`find`, and forwards all others to ``upstream``.

    ``authority`` is added to responses without records.
    """

    def __init__(self, upstream: Upstream, authority: tuple[RR, ...] = ()) -> None:
        self.upstream = upstream
        self._authority = authority
        self._pending = 0

    def find(self, name: str, kind: int) -> LookupResult | None:
        """Return the records of type ``kind`` (a QTYPE) for ``name``, or None if the name is not local.

        The name is in lower case, without a trailing dot.
        """
        raise NotImplementedError

    async def may_forward(self, client: str) -> bool:
        """Return whether the queries from the address ``client`` may be sent to upstream servers."""
        return True

    def resolve_locally(self, message: bytes, tcp: bool = False) -> bytes | None:
        """Answer a query from local records, or return None if the caller must use ``resolve``.

        Empty bytes mean that no response should be sent.
        """
        try:
            query = DNSRecord.parse(message)
        except DNSError, ValueError, IndexError:
            return _format_error_response(message)
        if query.header.qr:
            return b""  # responding to a response could loop forever
        if query.header.opcode != OPCODE.QUERY or len(query.questions) != 1:
            return _error_response(query, RCODE.NOTIMP if query.header.opcode != OPCODE.QUERY else RCODE.FORMERR)
        result = self._find(query)
        if result is None or (result.alias and query.q.qtype != QTYPE.CNAME):
            return None
        return _encode_response(self._reply(query, result), query, tcp)

    async def resolve(self, message: bytes, tcp: bool = False, client: str = "") -> bytes:
        """Return the response, querying upstream servers as needed."""
        query = DNSRecord.parse(message)
        if self._pending >= PENDING_MAX:
            return _error_response(query, RCODE.REFUSED)
        self._pending += 1
        try:
            if not await self.may_forward(client):
                return _error_response(query, RCODE.SERVFAIL)  # as in an internal network of Docker
            result = self._find(query)
            if result is None:
                return await self.upstream.resolve(message, tcp)
            return _encode_response(await self._follow(query, result), query, tcp)
        except NoResponse, DNSError:
            return _error_response(query, RCODE.SERVFAIL)
        finally:
            self._pending -= 1

    def _find(self, query: DNSRecord) -> LookupResult | None:
        name = str(query.q.qname).rstrip(".").lower()
        try:
            return self.find(name, query.q.qtype)
        except UnicodeError:  # no local name contains such bytes
            return NO_NAME

    def _reply(self, query: DNSRecord, result: LookupResult) -> DNSRecord:
        reply = query.reply(ra=1, aa=1)
        # Some resolvers vary the letter case of a query, and expect the same spelling in the answer.
        records = [RR(query.q.qname, record.rtype, ttl=record.ttl, rdata=record.rdata) for record in result.records]
        random.shuffle(records)  # clients use the first
        reply.add_answer(*records)
        reply.add_ar(*result.additional)
        if not records:
            reply.add_auth(*self._authority)
        reply.header.rcode = RCODE.NOERROR if result.exists else RCODE.NXDOMAIN
        return reply

    async def _follow(self, query: DNSRecord, local: LookupResult) -> DNSRecord:
        """Build a response that contains a chain of local CNAME records, and the records of the last target."""
        reply = self._reply(query, local)
        for _ in range(ALIASES_MAX):
            question = DNSQuestion(local.alias, query.q.qtype)
            alias_query = DNSRecord(DNSHeader(id=random.getrandbits(16), rd=1), q=question)
            target = self._find(alias_query)
            if target is None:
                reply.add_answer(*await self._upstream_records(alias_query))
                return reply
            reply.add_answer(*self._reply(alias_query, target).rr)
            if not target.alias:
                return reply
            local = target
        return self._reply(query, NO_DATA)

    async def _upstream_records(self, query: DNSRecord) -> list[RR]:
        response = DNSRecord.parse(await self.upstream.resolve(query.pack()))
        if response.header.tc:
            response = DNSRecord.parse(await self.upstream.resolve(query.pack(), tcp=True))
        return list(response.rr)


def _encode_response(reply: DNSRecord, query: DNSRecord, tcp: bool) -> bytes:
    """Encode a response. If it is too long for the client, keep the question and the answers that fit (RFC 2181, 9).

    The TC flag then tells the client to retry over TCP. Omitting only additional records does not set it.
    """
    offer = next((record for record in query.ar if record.rtype == QTYPE.OPT), None)
    size_limit = TCP_BYTES if tcp else max(UDP_BYTES, min(offer.edns_len if offer else 0, UDP_BYTES_MAX))
    options = [EDNS0(udp_len=UDP_BYTES_MAX)] if offer else []  # RFC 6891, 6.1.1
    reply.add_ar(*options)
    message: bytes = reply.pack()
    if len(message) <= size_limit:
        return message
    answers = reply.rr
    reply.ar = options

    def size(count: int) -> int:
        reply.rr = answers[:count]
        return len(reply.pack())

    max_count = min(len(answers), size_limit // RECORD_BYTES_MIN)
    reply.rr = answers[: bisect_right(range(1, max_count + 1), size_limit, key=size)]
    reply.header.tc = int(len(reply.rr) < len(answers) and not tcp)
    return bytes(reply.pack())


def _error_response(query: DNSRecord, code: int) -> bytes:
    reply = query.reply(ra=1, aa=0)
    reply.header.rcode = code
    return _encode_response(reply, query, tcp=False)


def _format_error_response(message: bytes) -> bytes:
    """Return a FORMERR response to a malformed query, or empty bytes if the message is too short or is a response."""
    if len(message) < 12 or message[2] & 0x80:
        return b""
    reply: bytes = DNSRecord(DNSHeader(id=struct.unpack("!H", message[:2])[0], qr=1, rcode=RCODE.FORMERR)).pack()
    return reply


class _UdpProtocol(asyncio.DatagramProtocol):
    def __init__(self, resolver: Resolver, tasks: TaskSet, identify: Callable[[tuple[str, int]], str]) -> None:
        self.resolver = resolver
        self.identify = identify
        self.tasks = tasks

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        response = self.resolver.resolve_locally(data)
        if response is None:
            self.tasks.start(self._forward(data, addr))
        elif response:
            self.transport.sendto(response, addr)

    async def _forward(self, data: bytes, addr: tuple[str, int]) -> None:
        self.transport.sendto(await self.resolver.resolve(data, client=self.identify(addr)), addr)


async def _serve_stream(
    resolver: Resolver, identify: IdentifyFunc, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Serve the queries of one connection sequentially (RFC 7766)."""
    try:
        peer = writer.get_extra_info("peername") or ("0.0.0.0", 0)
        if not (client := identify(writer.get_extra_info("socket"), peer)):
            return
        while True:
            async with asyncio.timeout(IDLE_S):
                (length,) = struct.unpack("!H", await reader.readexactly(2))
                query = await reader.readexactly(length)
            response = resolver.resolve_locally(query, tcp=True)
            if response is None:
                response = await resolver.resolve(query, tcp=True, client=client)
            if not response:
                return
            async with asyncio.timeout(IDLE_S):
                await send(writer, struct.pack("!H", len(response)) + response)
    except EOFError, OSError, TimeoutError:
        return


@asynccontextmanager
async def serving(
    resolver: Resolver, tcp: socket.socket, udp: socket.socket, identify: IdentifyFunc | None = None
) -> AsyncIterator[None]:
    """Serve on two bound sockets for the duration of the block, and close them afterwards."""
    identify = identify or (lambda _, client: client[0])
    async with TaskSet() as tasks:
        with closing(
            await asyncio.start_server(accept_into(tasks, partial(_serve_stream, resolver, identify)), sock=tcp)
        ):
            loop = asyncio.get_running_loop()
            transport, _ = await loop.create_datagram_endpoint(
                partial(_UdpProtocol, resolver, tasks, partial(identify, udp)), sock=udp
            )
            with closing(transport):
                yield


def bind_sockets(address: str, port: int) -> tuple[socket.socket, socket.socket]:
    """Bind the sockets for :func:`serving` in the calling thread's network namespace. Raises OSError."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with ExitStack() as stack:
        tcp = stack.enter_context(socket.create_server((address, port), family=family))
        udp = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM))
        udp.bind((address, tcp.getsockname()[1]))
        stack.pop_all()
    return tcp, udp
