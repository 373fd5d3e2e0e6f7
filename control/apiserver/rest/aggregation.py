"""The aggregation layer: proxies API groups to the extension API servers that APIServices name.

A proxied request carries the user's name in headers, which the other server trusts because of our client certificate.
Source: Kubernetes' pages "Kubernetes API Aggregation Layer" and "Configure the Aggregation Layer".
"""

import asyncio
import json
import logging
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from functools import lru_cache
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import aiohttp
from aiohttp import web
from yarl import URL

from knarr.concurrency.tasks import TaskSet
from knarr.control.api import errors, meta
from knarr.control.api.codec import from_json
from knarr.control.api.formats.selectors import required_value
from knarr.control.api.groups import metrics
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.auth.authorization import authorize, authorize_path
from knarr.control.apiserver.identity import MASTERS, User
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.requests.request import Attributes
from knarr.control.apiserver.rest import extension_discovery
from knarr.control.apiserver.rest.options import flag
from knarr.control.apiserver.rest.proxy import AUTO_HEADERS, CONNECT_S, HOP_BY_HOP, forwardable_headers
from knarr.control.apiserver.store.backends import (
    SERVICE_LABEL,
    SERVICES,
    SLICES,
    load_ca_bundle,
    service_address,
)
from knarr.control.apiserver.store.storage import key_of, prefix_of
from knarr.control.client.http.messages import JSON, Reply
from knarr.control.tunnel import Unreachable, tunnel, wants_upgrade
from knarr.network.cluster_addresses import addresses
from knarr.network.http_client import create_session
from knarr.protos.k8s.apiregistration_v1_pb2 import APIService
from knarr.rpc.tls import TLS

if TYPE_CHECKING:
    from aiohttp.typedefs import LooseHeaders

log = logging.getLogger(__name__)

API_SERVICES = by_name("apiservices")
CHECK_S = 10.0
RESPONSE_TIMEOUT_S = 5.0
VERBS = {"GET": "get", "HEAD": "get", "POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}
REMOTE = "x-remote-"
HEADER_NAME_CHARS = "!#$&'*+^`|"
"""Characters that are allowed in a header name, besides those that ``quote`` always keeps."""
AGGREGATOR = User("system:kube-aggregator", (MASTERS,))
DOCUMENTS = "/openapi/v3"


class Aggregator:
    """Proxies requests to extension API servers. ``tls`` supplies the client certificate, if any."""

    def __init__(self, registry: Registry, tls: TLS | None) -> None:
        self._registry = registry
        self._tls = tls
        self._session: aiohttp.ClientSession | None = None
        self._resources: dict[str, list[dict[str, Any]]] = {}
        """The resources that each available API service serves, from its APIResourceList."""
        self._documents: dict[str, dict[str, Any]] = {}
        """The entry of each API service in the index of OpenAPI v3 documents."""
        self._checked: dict[str, tuple[tuple[str, ...], float]] = {}
        """For each APIService, the resource versions and the time at its last availability check."""

    async def aclose(self) -> None:
        """Close all connections."""
        if self._session is not None:
            await self._session.close()

    @property
    def serves_any(self) -> bool:
        """Whether any extension API server is available."""
        return bool(self._resources)

    def find(self, path: str) -> APIService | None:
        """Return the APIService for an API or OpenAPI path, or None if no extension API server handles the path."""
        parts = path.removeprefix(DOCUMENTS).strip("/").split("/")
        if parts[0] != "apis" or len(parts) < 3:
            return None
        cache = self._registry.feed.cache(API_SERVICES)
        service: APIService | None = cache.get(key_of(API_SERVICES, "", f"{parts[2]}.{parts[1]}"))
        return service if service is not None and service.spec.HasField("service") else None

    async def serve(self, request: web.Request, service: APIService, user: User) -> web.StreamResponse:
        """Proxy a request to an extension API server. Raises Forbidden or Unavailable."""
        self._authorize(user, request.method, request.rel_url)
        name = service.metadata.name
        # Check a new server first, so that a client that gets a response also finds the kinds in discovery.
        if not (name in self._resources and service.status.conditions) and (error := await self._check(service)):
            raise errors.Unavailable(f"the server for {name} is not responding: {error}")
        headers = forwarded_headers(request, user)
        path = request.rel_url.raw_path_qs
        try:
            if wants_upgrade(request):
                url, tls, host = self._resolve(service, path)
                return await tunnel(request, str(url), tls, headers, host)
            return await self._forward(request, service, path, headers)
        except (aiohttp.ClientConnectionError, TimeoutError, ValueError, Unreachable) as err:
            raise errors.Unavailable(f"the server for {name} is not responding: {err}") from err

    def _authorize(self, user: User, method: str, url: URL) -> None:
        if (required := attributes(method, url)) is not None:
            authorize(user, required, self._registry.feed)
        else:
            authorize_path(user, method.lower(), url.path, self._registry.feed)

    async def _forward(
        self, request: web.Request, service: APIService, path: str, headers: LooseHeaders
    ) -> web.StreamResponse:
        body = request.content if request.can_read_body else None
        async with self._call(service, request.method, path, headers, body) as upstream:
            response = web.StreamResponse(status=upstream.status, reason=upstream.reason)
            for name, value in upstream.headers.items():
                if name.lower() not in HOP_BY_HOP:
                    response.headers.add(name, value)
            await response.prepare(request)
            async for chunk in upstream.content.iter_any():
                await response.write(chunk)
            await response.write_eof()
            return response

    def _resolve(self, service: APIService, path: str) -> tuple[URL, ssl.SSLContext, str]:
        """Return an extension API server's URL, TLS context and TLS server name. Raises ApiError or ValueError."""
        spec = service.spec
        port = spec.service.port if spec.service.HasField("port") else 443
        address, number = service_address(self._registry.feed, spec.service.namespace, spec.service.name, port)
        host = f"[{address}]" if ":" in address else address
        written_at = tuple(self._tls.written_at()) if self._tls else ()
        context = _context(spec.caBundle, spec.insecureSkipTLSVerify, self._tls, written_at)
        name = f"{spec.service.name}.{spec.service.namespace}.svc"
        return URL(f"https://{host}:{number}{path}", encoded=True), context, name

    def _call(
        self,
        service: APIService,
        method: str,
        path: str,
        headers: LooseHeaders,
        body: aiohttp.StreamReader | None = None,
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Start a request to an extension API server. Raises NotFound, Unavailable or ValueError."""
        url, context, name = self._resolve(service, path)
        if self._session is None:
            timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S)
            connector = aiohttp.TCPConnector(limit=0, socket_factory=addresses().open_socket)
            self._session = create_session(
                connector=connector, timeout=timeout, auto_decompress=False, skip_auto_headers=AUTO_HEADERS
            )
        options: Any = {"data": body, "allow_redirects": False, "ssl": context, "server_hostname": name}
        return self._session.request(method, url, headers=headers, **options)

    async def read(self, path: str, user: User) -> bytes:
        """GET a path from an extension API server on behalf of ``user``, and return the JSON body. Raises ApiError."""
        url = URL(path, encoded=True)
        parts = url.path.strip("/").split("/")
        if len(parts) == 2 and (group := self.api_group(parts[1])) is not None:
            return json.dumps(group).encode()
        service = self.find(url.path)
        if service is None:
            raise errors.NotFound(f"no API service serves {url.path}")
        self._authorize(user, "GET", url)
        headers = [("Accept", JSON), *identity_headers(user)]
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S), self._call(service, "GET", str(url), headers) as response:
                reply = Reply(response.status, response.content_type, await response.read())
        except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as err:
            raise errors.Unavailable(f"the server for {service.metadata.name} is not responding: {err}") from err
        return reply.checked().body

    async def measured(self, kind: Kind) -> list[Any] | None:
        """Fetch all NodeMetrics or PodMetrics from an extension API server. Return None if no such server is available.

        If the server provides only one of v1 and v1beta1, its metrics are converted to the version of ``kind``, so that
        clients get the same values from both versions.
        """
        versions = [name for name in (kind.version, *metrics.VERSIONS) if f"{name}.{kind.group}" in self._resources]
        if not versions:
            return None
        try:
            metrics_list = json.loads(await self.read(f"/apis/{kind.group}/{versions[0]}/{kind.plural}", AGGREGATOR))
            items = ({**item, "apiVersion": kind.api_version} for item in metrics_list.get("items") or ())
            return [from_json(item, kind.message, unknown=[]) for item in items]
        except (errors.ApiError, ValueError) as err:
            log.info("cannot read metrics from an extension API server", extra={"kind": kind.kind, "cause": str(err)})
            return None

    # -- availability and discovery ------------------------------------------------------------------------------

    async def watch(self) -> None:
        """Check every API service periodically and after changes, until canceled."""
        feed = self._registry.feed
        await feed.ready.wait()
        while True:
            seen = feed.revision
            cache = feed.cache(API_SERVICES)
            all_services = (item.obj for item in cache.items(API_SERVICES.registry_prefix))
            services = [service for service in all_services if service.spec.HasField("service")]
            for name in self._resources.keys() - {service.metadata.name for service in services}:
                del self._resources[name]
                self._documents.pop(name, None)
            async with TaskSet() as checks:
                for service in filter(self._is_due, services):
                    checks.start(self._check(service), name=f"check {service.metadata.name}")
                await checks.wait()
            if services:
                await feed.reach(seen + 1, CHECK_S)
                await asyncio.sleep(0.2)
            else:
                await cache.changed()

    def _is_due(self, service: APIService) -> bool:
        """Return whether an APIService needs a new availability check, because it has changed or enough time has
        passed.
        """
        reference = service.spec.service
        now = time.monotonic()
        versions = [
            item.obj.metadata.resourceVersion
            for item in self._registry.feed.cache(SLICES).items(prefix_of(SLICES, reference.namespace))
            if item.obj.metadata.labels.get(SERVICE_LABEL) == reference.name
        ]
        basis = service.metadata.resourceVersion, *versions
        before, checked_at = self._checked.get(service.metadata.name, ((), 0.0))
        if basis == before and now - checked_at < CHECK_S - 1:
            return False
        self._checked[service.metadata.name] = basis, now
        return True

    async def _check(self, service: APIService) -> str:
        """Check an extension API server and update its Available condition.

        Return the error message, or "" on success.
        """
        name = service.metadata.name
        error = ""
        path = f"/apis/{service.spec.group}/{service.spec.version}"
        try:
            resource_list = await self._read(service, path)
            if resource_list.get("kind") != "APIResourceList":
                raise ValueError(f"the response to {path} is not an APIResourceList")
            self._resources[name] = resource_list["resources"]
            await self._find_document(service, path)
        except (errors.ApiError, aiohttp.ClientError, OSError, TimeoutError, ValueError, KeyError) as err:
            error = err.message if isinstance(err, errors.ApiError) else str(err) or "no response"
            self._resources.pop(name, None)
        changed: APIService = meta.copy_of(service)
        reason, message = ("FailedDiscoveryCheck", error) if error else ("Passed", "all checks passed")
        if meta.set_condition(changed.status.conditions, "Available", str(not error), reason, message):
            try:
                await self._registry.update(changed, "status")
            except errors.ApiError as err:
                log.debug("cannot write the status of an API service", extra={"service": name, "cause": err.message})
        return error

    async def _read(self, service: APIService, path: str, method: str = "GET") -> dict[str, Any]:
        """Send a request as the aggregator itself, and return the parsed JSON.

        Raises ValueError unless the status is 200.
        """
        headers = [("Accept", "application/json"), *identity_headers(AGGREGATOR)]
        async with asyncio.timeout(RESPONSE_TIMEOUT_S), self._call(service, method, path, headers) as response:
            if response.status != 200:
                raise ValueError(f"the response to {path} is {response.status} {response.reason}")
            document: dict[str, Any] = await response.json(content_type=None)
            return document

    async def _find_document(self, service: APIService, path: str) -> None:
        """Record the APIService's OpenAPI v3 document, if it has one. Older servers do not provide this document."""
        try:
            entry = (await self._read(service, DOCUMENTS))["paths"][path.strip("/")]
            self._documents[service.metadata.name] = entry
        except ValueError, KeyError:
            self._documents.pop(service.metadata.name, None)

    def extend(self, document: dict[str, Any]) -> dict[str, Any]:
        """Add the extension API servers' groups to an APIGroupList or APIGroupDiscoveryList."""
        return extension_discovery.extend_discovery(document, self._sorted_resources())

    def api_group(self, group: str) -> dict[str, Any] | None:
        """Return the APIGroup document of an aggregated API group, or None if no extension API server serves it."""
        return extension_discovery.api_group(group, self._sorted_resources())

    def _sorted_resources(self) -> dict[str, extension_discovery.Resources]:
        entries = self._registry.feed.cache(API_SERVICES).items(API_SERVICES.registry_prefix)
        return extension_discovery.sort_by_priority(self._resources, (entry.obj for entry in entries))

    def add_documents(self, index: dict[str, Any]) -> dict[str, Any]:
        """Add the extension API servers' documents to the OpenAPI v3 index."""
        for name, entry in self._documents.items():
            version, _, group = name.partition(".")
            index["paths"][f"apis/{group}/{version}"] = entry
        return index

    # -- namespaces ----------------------------------------------------------------------------------------------

    async def empty(self, namespace: str) -> AsyncIterator[tuple[str, list[dict[str, Any]]]]:
        """Delete a namespace's objects on all extension API servers, and yield (resource, remaining objects).

        Raises Unavailable if a server does not respond. A server whose Service no longer exists is skipped, so that the
        server's own namespace can be deleted.
        """
        cache = self._registry.feed.cache(API_SERVICES)
        for item in cache.items(API_SERVICES.registry_prefix):
            service = item.obj
            name = item.obj.metadata.name
            if not service.spec.HasField("service"):
                continue
            reference = service.spec.service
            if self._registry.feed.cache(SERVICES).get(key_of(SERVICES, reference.namespace, reference.name)) is None:
                continue
            if name not in self._resources:
                await self._check(service)
            if name not in self._resources:
                raise errors.Unavailable(f"the server for {name} is not responding: fix it or delete the API service")
            for plural in extension_discovery.collections(self._resources[name]):
                path = f"/apis/{service.spec.group}/{service.spec.version}/namespaces/{quote(namespace)}/{plural}"
                try:
                    remaining = (await self._read(service, path)).get("items")
                    if remaining:
                        await self._read(service, path, "DELETE")
                        remaining = (await self._read(service, path)).get("items")
                except (errors.ApiError, aiohttp.ClientError, OSError, TimeoutError, ValueError) as err:
                    raise errors.Unavailable(f"the server for {name} did not delete {plural}: {err}") from err
                yield f"{plural}.{service.spec.group}", remaining or []


def forwarded_headers(request: web.Request, user: User) -> list[tuple[str, str]]:
    """Return the headers for a proxied request, replacing the client's identity headers with those of ``user``."""
    sent = [(name, value) for name, value in forwardable_headers(request) if not name.lower().startswith(REMOTE)]
    return sent + identity_headers(user)


def identity_headers(user: User) -> list[tuple[str, str]]:
    """The headers that identify the user to another server."""
    extra = [
        (f"X-Remote-Extra-{quote(key, safe=HEADER_NAME_CHARS)}", value)
        for key in user.extra
        for value in user.extra[key]
    ]
    groups = [("X-Remote-Group", group) for group in user.groups]
    return [("X-Remote-User", user.name), *([("X-Remote-Uid", user.uid)] if user.uid else []), *groups, *extra]


def attributes(method: str, url: URL) -> Attributes | None:
    """Return the authorization attributes of a request to an extension API server, or None for discovery requests."""
    parts = url.path.strip("/").split("/")
    group = parts[1]
    rest = parts[3:]
    if parts[0] != "apis" or not rest:
        return None
    namespace = ""
    if rest[:1] == ["namespaces"] and len(rest) > 2:
        namespace = rest[1]
        rest = rest[2:]
    plural, name, subresource = [*rest, "", "", ""][:3]
    verb = VERBS.get(method, method.lower())
    if verb == "get" and plural and not name:
        verb = "watch" if flag(url.query, "watch") else "list"
        name = required_value(url.query.get("fieldSelector", ""), "metadata.name")
    elif verb == "delete" and not name:
        verb = "deletecollection"
    return Attributes(verb, f"{plural}/{subresource}" if subresource else plural, group, namespace, name)


@lru_cache(maxsize=32)
def _context(bundle: bytes, insecure: bool, tls: TLS | None, written_at: tuple[int, ...]) -> ssl.SSLContext:
    """The TLS context for a server. Raises ValueError for a bundle that cannot be read.

    ``written_at`` is part of the cache key, so that a renewed certificate gets a new context.
    """
    context = load_ca_bundle(bundle)
    if insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if tls is not None:
        context.load_cert_chain(tls.cert, tls.key)
    return context
