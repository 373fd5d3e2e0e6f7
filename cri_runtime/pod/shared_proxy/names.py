"""Resolves a name as the programs of a pod would, to find out whether it is that of a container or a Service."""

import asyncio
import os
import socket
from contextlib import closing, suppress
from ipaddress import IPv6Address, ip_address

from dnslib import QTYPE, DNSError, DNSRecord

from knarr.cri_runtime.network.pod_sockets import PodSockets
from knarr.linux import resolver
from knarr.linux.addresses import source_address
from knarr.linux.paths import Held
from knarr.streams.transport import send

_EMBEDDED_DNS = "127.0.0.11"
_ZONE = "cluster.local"
_TIMEOUT_S = 3.0
_FILE_BYTES_MAX = 1 << 20


def normalize(host: str) -> str:
    """Return a name without its final dot, or the usual spelling of an address such as 127.1 or ::ffff:127.0.0.1."""
    with suppress(OSError):
        return socket.inet_ntoa(socket.inet_aton(host.rstrip(".")))
    with suppress(ValueError):
        return str(IPv6Address(host).ipv4_mapped or IPv6Address(host))
    return host.rstrip(".")


def is_local(host: str) -> bool:
    """Return whether a name has no domain, or an address belongs to the node or has a meaning only on one network."""
    try:
        address = ip_address(host)
    except ValueError:
        return "." not in host
    if address.version == 6:
        return address.is_private
    return address.is_loopback or address.is_unspecified or source_address(host) == host


async def resolve(sockets: PodSockets, hosts: str, resolv_conf: str, name: str, may_ask_outside: bool) -> list[str]:
    """Return the IP addresses of ``name``, given the paths of the pod's /etc/hosts and /etc/resolv.conf.

    Without ``may_ask_outside``, only the names of containers and Services are found. No query then leaves the host,
    whose name servers often do not respond in a sandbox.
    """
    with suppress(ValueError):
        return [str(ip_address(name))] * may_ask_outside
    rows = (line.partition("#")[0].lower().split() for line in _read(hosts).splitlines())
    if listed := [row[0] for row in rows if name in row[1:]]:
        return listed
    settings = _read(resolv_conf)
    searches = resolver.searches(settings)
    for server in resolver.servers(settings)[: 3 if may_ask_outside else 1]:
        candidates = [f"{name}.{domain}" for domain in searches if domain.endswith(_ZONE)]
        candidates += [name] if may_ask_outside or server == _EMBEDDED_DNS else []
        candidates += [f"{name}.{domain}" for domain in searches if may_ask_outside and not domain.endswith(_ZONE)]
        with suppress(OSError, EOFError, DNSError, UnicodeError):
            async with asyncio.timeout(_TIMEOUT_S):
                return await _query(sockets, server, candidates, may_ask_outside) if candidates else []
    return []


async def _query(sockets: PodSockets, server: str, candidates: list[str], is_recursive: bool) -> list[str]:
    """Return the IPv4 addresses of the first name that has any."""
    reader, writer = await asyncio.open_connection(sock=await sockets.connect(server, 53))
    with closing(writer):
        for name in candidates:
            question = DNSRecord.question(name)
            question.header.rd = int(is_recursive)
            query = question.pack()
            await send(writer, len(query).to_bytes(2) + query)
            response = DNSRecord.parse(await reader.readexactly(int.from_bytes(await reader.readexactly(2))))
            if found := [str(record.rdata) for record in response.rr if record.rtype == QTYPE.A]:
                return found
    return []


def _read(path: str) -> str:
    """Read a file that a container may have replaced with a link or a FIFO."""
    with suppress(OSError), Held(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)) as fd:
        return os.read(fd, _FILE_BYTES_MAX).decode(errors="replace")
    return ""
