"""The ``proxy`` subresource of pods, services and nodes: forwards an HTTP request to a backend in the cluster.

A name may be ``SCHEME:NAME:PORT``. Source: Kubernetes' page "Access Services Running on Clusters".
"""

import ipaddress
import ssl
from dataclasses import dataclass
from typing import Any

import aiohttp
from aiohttp import web
from yarl import URL

from knarr.control.api import errors
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.nodes.relay import ADDRESS_TYPES, NodeRelay
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.rest import link_rewriting
from knarr.control.apiserver.rest.paths import Target
from knarr.control.apiserver.store.backends import SERVICES, ready_endpoint
from knarr.control.tunnel import Unreachable, tunnel, wants_upgrade
from knarr.formats.units import is_number
from knarr.network.cluster_addresses import addresses
from knarr.network.http_client import create_session
from knarr.protos.k8s import core_v1_pb2 as core

PODS = by_name("pods")
NODES = by_name("nodes")
HOP_BY_HOP = frozenset(
    [
        *("connection", "keep-alive", "proxy-authenticate", "proxy-authorization"),
        *("te", "trailer", "transfer-encoding", "upgrade"),
    ]
)
CREDENTIAL_HEADERS = ("authorization", "impersonate-")
"""Headers that are for the apiserver only."""
AUTO_HEADERS = ("Content-Type", "User-Agent", "Accept", "Accept-Encoding")
"""Headers that aiohttp would add. API servers treat a body without a type as JSON, so no type may be added."""
CONNECT_S = 30.0
_UNCHECKED = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_UNCHECKED.check_hostname = False
_UNCHECKED.verify_mode = ssl.CERT_NONE  # pods and services have their own certificates, which we cannot verify
PAGE_BYTES_MAX = 16 << 20
"""The maximum size of a proxied HTML page whose links are rewritten."""


@dataclass(frozen=True)
class Backend:
    """The server that a proxied request is sent to."""

    host: str
    port: int
    scheme: str = "http"
    tls: ssl.SSLContext | None = None
    """The TLS context with the API server's client certificate. It is set only if the backend is a kubelet."""

    def url(self, path: str, query: str) -> URL:
        """Build the backend URL from an already encoded path and query."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return URL(f"{self.scheme}://{host}:{self.port}{path}{'?' if query else ''}{query}", encoded=True)


def split_name(text: str) -> tuple[str, str, str]:
    """Split ``NAME``, ``NAME:PORT`` or ``SCHEME:NAME:PORT`` into (scheme, name, port). Raises BadRequest."""
    parts = text.split(":")
    scheme, name, port = {1: ["", *parts, ""], 2: ["", *parts], 3: parts}.get(len(parts), ["?", "", ""])
    if scheme not in ("", "http", "https") or not name:
        raise errors.BadRequest(f"invalid name {text!r}: write NAME, NAME:PORT or SCHEME:NAME:PORT")
    return scheme or "http", name, port


async def find(registry: Registry, relay: NodeRelay, target: Target) -> Backend:
    """Resolve a pod, Service or node to the server to proxy to. Raises NotFound, BadRequest or Unavailable."""
    scheme, name, port = split_name(target.name)
    tls = None
    if target.kind is SERVICES:
        endpoint = ready_endpoint(registry.feed, target.namespace, name, port)
    elif target.kind is PODS:
        endpoint = _pod_endpoint(await registry.get(PODS, target.namespace, name), port)
    else:
        node = await registry.get(NODES, "", name)
        endpoint = _node_endpoint(node, port)
        if endpoint[1] == node.status.daemonEndpoints.kubeletEndpoint.Port:
            url, tls = relay.http_of(node)
            scheme = url.partition(":")[0]
    address = ipaddress.ip_address(endpoint[0])
    if address.is_loopback or address.is_link_local or address.is_multicast or address.is_unspecified:
        raise errors.BadRequest(f"address not allowed: {address} belongs to the apiserver's own host")
    return Backend(*endpoint, scheme, tls)


def _pod_endpoint(pod: core.Pod, port: str) -> tuple[str, int]:
    ports = [entry for container in pod.spec.containers for entry in container.ports]
    named_ports = {entry.name: entry.containerPort for entry in ports if entry.name}
    if is_number(port, 65535):
        number = int(port)
    elif port:
        number = named_ports.get(port, 0)
    elif ports:
        number = ports[0].containerPort
    else:
        number = 80
    if not number:
        raise errors.BadRequest(f"pod {pod.metadata.name} has no port {port!r}")
    if not pod.status.podIP:
        raise errors.Unavailable(f"pod {pod.metadata.name} has no address yet: is it running?")
    return pod.status.podIP, number


def _node_endpoint(node: core.Node, port: str) -> tuple[str, int]:
    by_type = {entry.type: entry.address for entry in node.status.addresses}
    address = next((by_type[type_] for type_ in ADDRESS_TYPES if type_ in by_type), "")
    if not address:
        raise errors.Unavailable(f"node {node.metadata.name} has not reported an address: is its kubelet running?")
    if port and not is_number(port, 65535):
        raise errors.BadRequest(f"the port of a node must be a number, not {port!r}")
    return address, int(port or node.status.daemonEndpoints.kubeletEndpoint.Port)


class Proxy:
    """Forwards requests over persistent connections. ``aclose`` closes them."""

    def __init__(self, registry: Registry, relay: NodeRelay) -> None:
        self._registry = registry
        self._relay = relay
        self._session: aiohttp.ClientSession | None = None

    async def aclose(self) -> None:
        """Close all connections."""
        if self._session is not None:
            await self._session.close()

    def _client(self) -> aiohttp.ClientSession:
        if self._session is None:
            connector = aiohttp.TCPConnector(limit=0, socket_factory=addresses().open_socket)
            timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S)
            self._session = create_session(
                connector=connector, timeout=timeout, auto_decompress=False, skip_auto_headers=AUTO_HEADERS
            )
        return self._session

    async def serve(self, request: web.Request, target: Target) -> web.StreamResponse:
        """Proxy a request to a pod, Service or node. Raises ApiError if the backend is missing or unreachable."""
        path, prefix = _split_path(request, target)
        if not path and request.method in ("GET", "HEAD"):
            query = f"?{request.rel_url.raw_query_string}" if request.rel_url.raw_query_string else ""
            return web.Response(status=301, headers={"Location": f"{prefix}/{query}"})
        backend = await find(self._registry, self._relay, target)
        url = backend.url(path or "/", request.rel_url.raw_query_string)
        headers = _backend_headers(request, prefix)
        try:
            if wants_upgrade(request):
                return await tunnel(request, str(url), backend.tls or _UNCHECKED, headers)
            return await self._forward(request, url, headers, prefix, backend.tls)
        except (aiohttp.ClientConnectionError, TimeoutError, Unreachable) as err:
            raise errors.Unavailable(f"error trying to reach {target.kind.kind.lower()} {target.name}: {err}") from err

    async def _forward(
        self,
        request: web.Request,
        url: URL,
        headers: list[tuple[str, str]],
        prefix: str,
        tls: ssl.SSLContext | None,
    ) -> web.StreamResponse:
        body = request.content if request.can_read_body else None
        options: Any = {"data": body, "allow_redirects": False, "ssl": tls or _UNCHECKED}
        call = self._client().request(request.method, url, headers=headers, **options)
        async with call as upstream:
            end_to_end = [(name, value) for name, value in upstream.headers.items() if name.lower() not in HOP_BY_HOP]
            response = web.StreamResponse(status=upstream.status, reason=upstream.reason)
            for name, value in end_to_end:
                moved = link_rewriting.add_prefix(value, prefix, url.authority) if name.lower() == "location" else value
                response.headers.add(name, moved)
            if _is_page(upstream):
                page = link_rewriting.rewrite(
                    (await upstream.read()).decode("utf-8", "surrogateescape"), prefix, url.authority
                )
                text = page.encode("utf-8", "surrogateescape")
                response.content_length = len(text)
                await response.prepare(request)
                await response.write(text)
            else:
                await response.prepare(request)
                async for chunk in upstream.content.iter_any():
                    await response.write(chunk)
            await response.write_eof()
            return response


def _split_path(request: web.Request, target: Target) -> tuple[str, str]:
    """Split the request path after the ``proxy`` segment, and return (backend path, prefix)."""
    parts = request.rel_url.raw_path.split("/")
    count = 8 if target.namespace else 6
    rest = parts[count:]
    return ("/" + "/".join(rest) if rest else ""), "/".join(parts[:count])


def forwardable_headers(request: web.Request) -> list[tuple[str, str]]:
    """The headers of a request that may be forwarded to another server."""
    dropped = HOP_BY_HOP | {"host"}
    end_to_end = ((name, value) for name, value in request.headers.items() if name.lower() not in dropped)
    return [(name, value) for name, value in end_to_end if not name.lower().startswith(CREDENTIAL_HEADERS)]


def _backend_headers(request: web.Request, prefix: str) -> list[tuple[str, str]]:
    return [
        *forwardable_headers(request),
        ("X-Forwarded-For", request.remote or ""),
        ("X-Forwarded-Host", request.host),
        ("X-Forwarded-Proto", request.scheme),
        ("X-Forwarded-Uri", prefix),
    ]


def _is_page(response: aiohttp.ClientResponse) -> bool:
    """Whether the response is HTML whose links can be rewritten."""
    if response.content_type != "text/html" or "Content-Encoding" in response.headers:
        return False
    return response.content_length is None or 0 < response.content_length <= PAGE_BYTES_MAX
