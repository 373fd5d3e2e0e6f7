"""The HTTP proxy on a pod's own localhost, which passes the pod's requests on to the host's proxy.

A pod never learns the real proxy's address or password, so these can change while the pod runs. For each request, the
relay checks that the pod may reach the outside at all.

NO_PROXY cannot list the containers and Services that are created later, and many programs ignore parts of it. So the
relay also gets requests that must bypass the proxy. It makes those connections from inside the pod's network, where the
pod's routes and NetworkPolicies apply.
"""

import asyncio
import errno
import os
import re
import secrets
import socket
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet, background
from knarr.cri_runtime.pod.extensions import NO_GATEWAY
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.shared_proxy import names, variables
from knarr.cri_runtime.shim.supervisor import NETNS
from knarr.network import policy_holders
from knarr.network.http_proxy import UrlLogin, is_exempt, is_loopback, normalize_proxy, split_login
from knarr.processes import proxy_variables
from knarr.rpc.tls import default_context
from knarr.streams.transport import READ_BYTES, log_stream_error, send, send_eof

PORTS = range(61128, 62128)
"""The ports of relays, which are above the ephemeral range. Pods in the host's network each take the first free one."""
_END = b"\r\n\r\n"
_HEAD_TIMEOUT_S = 60.0
_REQUEST = re.compile(r"(\S+) (?:(https?)://)?([^/?\s]+)(\S*) (HTTP/1\.[01])")

type Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class RelaySettings(NamedTuple):
    """What the runtime stores about a relay."""

    hosts: str
    """The path on the node of the pod's /etc/hosts."""
    resolv_conf: str
    token: str
    """The password of a relay in the host's network, which other users can reach. It is empty for other relays."""
    ports: list[int]


def loopback_port(proxy: str) -> int:
    """Return the port in the value of a proxy variable if the proxy is on localhost, and otherwise 0."""
    with suppress(ValueError):
        url = urlsplit(split_login(normalize_proxy(proxy))[0])
        return (url.port or 80) if is_loopback(url.netloc) else 0
    return 0


class Relay:
    """The relay of the pod whose state directory is ``state``."""

    def __init__(self, state: Path, settings: RelaySettings, cluster: Sequence[str], policies: Path | None) -> None:
        self.settings = settings
        self._no_gateway = state / NO_GATEWAY
        self._cluster = cluster
        self._policies = policies
        self._login = UrlLogin("knarr", settings.token)
        self._sockets = isolation().pod_sockets(None if settings.token else state / NETNS, state.parents[1])
        self._tasks = TaskSet(log_stream_error)
        self._listeners = ExitStack()

    @property
    def url(self) -> str:
        """The value of the pod's proxy variables."""
        return f"http://{f'{":".join(self._login)}@' if self.settings.token else ''}127.0.0.1:{self.settings.ports[0]}"

    def listen(self, more_ports: Iterable[int]) -> None:
        """Open the relay's own port unless it is open, and those of ``more_ports`` that are free. Raises OSError."""
        opened = self.settings.ports
        if not opened:
            opened.append(next(filter(self._open, PORTS), 0))
        opened.extend(filter(self._open, {*more_ports}.difference(opened)))

    def reopen(self) -> None:
        """Open the ports that are stored in the settings. Raises OSError."""
        if taken := [port for port in self.settings.ports if not self._open(port)]:
            raise OSError(f"another program has taken the port {taken[0]}")

    def _open(self, port: int) -> bool:
        try:
            listener = self._listeners.enter_context(self._sockets.listen(port))
        except OSError as err:
            if err.errno != errno.EADDRINUSE:
                raise
            return False
        self._tasks.start(self._accept(listener), name="proxy")
        return True

    async def _accept(self, listener: socket.socket) -> None:
        serve = accept_into(self._tasks, self._serve)
        with closing(await asyncio.start_server(serve, sock=listener, backlog=socket.SOMAXCONN)):
            await asyncio.Event().wait()

    async def aclose(self) -> None:
        """Close the ports and the connections."""
        with self._listeners:
            await self._tasks.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one request or tunnel. The next request of a connection might be for another route."""
        if not self._sockets.admits(writer.get_extra_info("peername"), writer.get_extra_info("sockname")):
            return
        async with asyncio.timeout(_HEAD_TIMEOUT_S):
            line, *headers = _lines(await reader.readuntil(_END))
        if not (request := _REQUEST.fullmatch(line)):
            return await send(writer, _head("HTTP/1.1 400 Bad Request", []))
        if self.settings.token:
            given = "".join(
                header.partition(":")[2].strip() for header in headers if _is(header, "proxy-authorization")
            )
            if not secrets.compare_digest(given.encode(), self._login.basic.encode()):
                challenge = ['Proxy-Authenticate: Basic realm="knarr"', "Content-Length: 0", "Connection: close"]
                return await send(writer, _head("HTTP/1.1 407 Proxy Authentication Required", challenge))
            headers = [header for header in headers if not _is(header, "proxy-authorization")]
        is_tunnel = request[1] == "CONNECT"
        try:
            server, head = await self._connect(request, headers if is_tunnel else _closing(headers))
        except (OSError, ValueError) as err:
            # A plain request gets no response, because its client would take that for the response of a server.
            status = "403" if isinstance(err, PermissionError) else "502"
            reason = getattr(err, "strerror", None) or "the destination is unreachable"
            return await send(writer, _head(f"HTTP/1.1 {status} knarr: {reason}", []) if is_tunnel else b"")
        with closing(server[1]):
            await (send(server[1], head) if head else send(writer, _head("HTTP/1.1 200 Connection established", [])))
            async with background(_copy(reader, server[1])):
                if not is_tunnel:
                    await _copy_response_head(server[0], writer)
                await _copy(server[0], writer)

    async def _connect(self, request: re.Match[str], headers: list[str]) -> tuple[Stream, bytes]:
        """Connect to the proxy or to the destination, and return the stream and the request to send on it, if any."""
        method, scheme, authority, path, version = request.groups()
        target = urlsplit(f"//{authority}")
        host = names.normalize(target.hostname or "")
        port = target.port or (80 if scheme == "http" else 443)
        host_variables = proxy_variables.own_variables() if proxy_variables.refresh() else {}
        preferred = host_variables.get(f"{scheme or 'https'}_proxy")
        proxy = preferred or host_variables.get("http_proxy") or host_variables.get("https_proxy")
        exempt = variables.no_proxy(host_variables.get("no_proxy", ""), self._cluster)
        is_direct = not proxy or names.is_local(host) or is_exempt(host, port, exempt)
        ips = await names.resolve(self._sockets, *self.settings[:2], host, may_ask_outside=is_direct)
        if proxy and not (is_direct or ips):
            self._require_egress(port)
            stream, login = await _connect_to_proxy(proxy)
            if login:
                headers = [header for header in headers if not _is(header, "proxy-authorization")]
                headers.append(f"Proxy-Authorization: {login.basic}")
            return stream, _head(request[0], headers)
        failure = OSError(errno.EHOSTUNREACH, "the name is unknown")
        for ip in ips if scheme != "https" else ():  # only a tunnel can carry TLS
            try:
                stream = await asyncio.open_connection(sock=await self._sockets.connect(ip, port))
            except OSError as err:
                failure = OSError(err.errno, os.strerror(err.errno or errno.EIO))
            else:
                kept = [header for header in headers if not header.lower().startswith("proxy-")]
                line = f"{method} /{path.removeprefix('/')} {version}"
                return stream, b"" if method == "CONNECT" else _head(line, kept)
        raise failure

    def _require_egress(self, port: int) -> None:
        """Raise PermissionError unless the pod may connect to this port of a host outside the cluster."""
        if self._no_gateway.is_symlink() or not (address := self._sockets.outward_address()):
            raise PermissionError(errno.EACCES, "the container has no network that leads outside")
        if self._policies and not policy_holders.may_leave(self._policies, address, port):
            raise PermissionError(errno.EACCES, "a NetworkPolicy denies this egress")


async def _connect_to_proxy(proxy: str) -> tuple[Stream, UrlLogin | None]:
    address, login = split_login(normalize_proxy(proxy))
    url = urlsplit(address)
    if url.scheme not in ("http", "https"):
        raise OSError(errno.EPROTONOSUPPORT, "the host's proxy is not an HTTP proxy")
    tls = default_context() if url.scheme == "https" else None
    try:
        return await asyncio.open_connection(url.hostname, url.port or (443 if tls else 80), ssl=tls), login
    except OSError as err:
        raise OSError(errno.EHOSTUNREACH, f"the host's proxy {address} does not respond") from err


def _lines(head: bytes) -> list[str]:
    return head.removesuffix(_END).decode("latin-1").split("\r\n")


def _head(line: str, headers: list[str]) -> bytes:
    return "\r\n".join((line, *headers)).encode("latin-1", "replace") + _END


def _is(header: str, *names: str) -> bool:
    return header.partition(":")[0].strip().lower() in names


def _closing(headers: list[str]) -> list[str]:
    """Return the headers of a message after which the connection ends, unless it changes to another protocol."""
    if any(_is(header, "connection") and "upgrade" in header.lower() for header in headers):
        return headers
    kept = [header for header in headers if not _is(header, "connection", "proxy-connection", "keep-alive")]
    return [*kept, "Connection: close"]


async def _copy_response_head(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    """Pass the head of a response on, and tell the client not to reuse the connection."""
    while re.match(rb"\S+ 1(?!01)", head := await source.readuntil(_END)):  # such as "100 Continue"
        await send(target, head)
    line, *headers = _lines(head)
    await send(target, _head(line, _closing(headers)))


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with suppress(ConnectionError):  # the other direction may still have data, such as the response to a refused upload
        while data := await source.read(READ_BYTES):
            await send(target, data)
    if target.can_write_eof():
        send_eof(target)
