"""The HTTP API's entry point, which authenticates each request and routes it to a handler by path."""

import logging
import re
import uuid
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import TYPE_CHECKING, Any

from aiohttp import web
from aiohttp.http import SERVER_SOFTWARE

from knarr.concurrency.offload import compute
from knarr.concurrency.tasks import TaskSet
from knarr.control.api import errors
from knarr.control.apiserver.auth.authorization import authorize_path, resolve_impersonation
from knarr.control.apiserver.auth.revocation import require_not_revoked
from knarr.control.apiserver.identity import ANONYMOUS, LOCAL, User, user_of_der
from knarr.control.apiserver.nodes.relay import NodeRelay
from knarr.control.apiserver.objects import account_tokens
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.objects.request_runner import run_handler
from knarr.control.apiserver.rest import discovery_handler, health, insight, paths, responses
from knarr.control.apiserver.rest.aggregation import Aggregator
from knarr.control.apiserver.rest.connections import BODY_BYTES_MAX
from knarr.control.apiserver.rest.discovery_handler import Documents
from knarr.control.apiserver.rest.options import check_timeout
from knarr.control.apiserver.rest.resources import READS, WARNINGS, Resources
from knarr.control.apiserver.rest.websocket import token_of
from knarr.control.apiserver.store.journal import trace_id, trace_of
from knarr.raftstore.client import errors as etcd_errors
from knarr.rpc.metrics_server import TEXT_FORMAT
from knarr.rpc.tls import TLS

if TYPE_CHECKING:
    from aiohttp.typedefs import Middleware

log = logging.getLogger(__name__)

AUDIT_ID = re.compile("[ -~]{1,256}")
RESPONSE_STARTED = web.RequestKey[Any]("begun")
"""Key that marks requests whose response has started."""

ENTRY = web.RequestKey[Any]("entry")
"""The request key that stores the request's audit log entry."""

SEAT = web.RequestKey[Any]("seat")
"""The request key that stores the flow control classification of a non-resource request."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@web.middleware
async def errors_as_status(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Convert every error to a response with a Status body."""
    try:
        return await handler(request)
    except errors.ApiError as err:
        response = responses.error_response(err)
        responses.warn(response, request.get(WARNINGS, ()))
        return response
    except ValueError as err:  # a bug, but the client still gets a Status
        log.exception("request failed", extra={"method": request.method, "path": request.path})
        return responses.error_response(errors.InternalError(f"Internal error occurred: {err}"))


async def _begin(request: web.Request, response: web.StreamResponse) -> None:
    request[RESPONSE_STARTED] = True
    entry = request.get(ENTRY)
    response.headers["Audit-Id"] = entry.audit_id if entry else _audit_id(request)
    response.headers.setdefault("Cache-Control", "no-cache, private")
    if response.headers.get("Server") == SERVER_SOFTWARE:  # that of a proxied response stays
        del response.headers["Server"]
    if (seat := (entry and entry.seat) or request.get(SEAT)) is not None:
        response.headers["X-Kubernetes-PF-FlowSchema-UID"] = seat.flow.uid
        response.headers["X-Kubernetes-PF-PriorityLevel-UID"] = seat.flow.level.uid


def _audit_id(request: web.Request) -> str:
    """The ID of a request in the audit log. As in Kubernetes, the client may choose it."""
    chosen = request.headers.get("Audit-ID", "")
    return chosen if AUDIT_ID.fullmatch(chosen) else str(uuid.uuid4())


class Gateway:
    """The HTTP application. Without TLS, every client has the permissions of system:masters, as with gRPC."""

    def __init__(
        self,
        registry: Registry,
        relay: NodeRelay,
        tls: TLS | None = None,
        authenticate: Callable[[str | None], User] | None = None,
    ) -> None:
        """Create the HTTP API. ``tls`` supplies the client certificate for extension API servers.

        If ``authenticate`` is given, it replaces the normal authentication. It maps a token to a user, or raises
        Unauthorized.
        """
        self._registry = registry
        self._authenticate = authenticate
        self._kinds = registry.feed.kinds
        self._resources = Resources(registry, relay)
        self._aggregator = Aggregator(registry, tls)
        self._health = health.Health()
        self._documents = Documents(registry, self._aggregator)

    def application(self, before: Middleware | None = None) -> web.Application:
        """Create the aiohttp application. The optional middleware ``before`` runs ahead of the API's handler."""
        middlewares: list[Middleware] = [self._reformat, errors_as_status]
        if before is not None:
            middlewares.append(before)
        app = web.Application(middlewares=middlewares, client_max_size=BODY_BYTES_MAX)
        app.router.add_route("*", "/{path:.*}", self._dispatch)
        app.cleanup_ctx.append(self._watch_api_services)
        app.on_cleanup.append(self._close)
        app.on_response_prepare.append(_begin)
        return app

    @web.middleware
    async def _reformat(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Convert JSON responses to YAML or indented JSON if the client asks for that."""
        response = await handler(request)
        if isinstance(response, responses.JsonResponse):
            # Only the web UI has its own login. Its scripts gain nothing from the indentation that browsers get.
            agent = request.headers.get("User-Agent", "") if self._authenticate is None else ""
            accept = request.headers.get("Accept", "")
            await responses.reformat(response, accept, request.query.get("pretty", ""), agent)
        return response

    async def _close(self, app: web.Application) -> None:
        await self._resources.aclose()
        await self._aggregator.aclose()

    async def _watch_api_services(self, app: web.Application) -> AsyncGenerator[None]:
        """Watch the API services while the application runs."""
        async with TaskSet() as tasks:
            tasks.start(self._aggregator.watch(), name="api-services")
            self._registry.extension_servers = self._aggregator
            yield

    async def _dispatch(self, request: web.Request) -> web.StreamResponse:
        path = "/" + request.path.strip("/")
        if "/proxy" not in path:  # the query of such a request belongs to the backend
            check_timeout(request.query)
        store = await self._store_error() if path.startswith(health.WITH_STORE) else ""
        healthy = self._health.respond(path, "verbose" in request.query, request.query.getall("exclude", ()), store)
        if healthy is not None or path == "/version":
            await self._admit_public(request, path)
        if healthy is not None:
            return web.Response(status=healthy[0], text=healthy[1])
        if path == "/version":
            return responses.indented_document(discovery_handler.version())
        agent = request.headers.get("User-Agent", "")
        trace_id.set(trace_of(request.headers.get("traceparent", "")))
        with self._registry.auditor.audited(str(request.rel_url), request.remote or "", agent) as entry:
            request[ENTRY] = entry
            entry.audit_id = _audit_id(request)
            if request.method not in READS:
                await self._registry.write_pacer.take(f"{request.method} {agent}")
            return await run_handler(
                self._registry, lambda: self._handle(request, path), has_started=lambda: RESPONSE_STARTED in request
            )

    async def _handle(self, request: web.Request, path: str) -> web.StreamResponse:
        feed = self._registry.feed
        user = await self._user(request)
        if (service := self._aggregator.find(path)) is not None:
            return await self._aggregator.serve(request, service, user)
        if (target := paths.parse(self._kinds, path)) is not None:
            return await self._resources.serve(request, target, user)
        self._classify(request, user, path)
        # An unknown path under /api or /apis is not found, whatever the method.
        is_read = request.method == "HEAD" or path.startswith(("/api/", "/apis/", insight.ROOT))
        authorize_path(user, "get" if is_read else request.method.lower(), path, feed)
        if path.startswith(insight.ROOT):
            return await insight.handle(self._registry, user, request, path.removeprefix(insight.ROOT))
        if path == "/metrics/slis" and request.method == "GET":
            return web.Response(text=self._health.metrics(await self._store_error()), headers=TEXT_FORMAT)
        if path == "/metrics" and request.method == "GET":
            return web.Response(text=await self._registry.metrics(), headers=TEXT_FORMAT)
        if (
            request.method in ("GET", "HEAD")
            and (document := await compute(self._documents.find, path, request)) is not None
        ):
            return document
        raise errors.NotFound("the server could not find the requested resource")

    async def _admit_public(self, request: web.Request, path: str) -> None:
        """Check the credentials, if any, of a request for a public path. Raises Unauthorized or Forbidden."""
        if self._authenticate is not None and token_of(request) is None:
            return
        try:
            self._classify(request, await self._user(request), path)
        except errors.Unauthorized, errors.Forbidden:
            raise
        except errors.ApiError:
            pass  # health checks must also respond while the store cannot confirm a token

    async def _store_error(self) -> str:
        """Return why the store is unusable, or "" if it is healthy.

        The message omits paths, because health checks are public.
        """
        if self._registry.feed.is_suspended:
            return "the store cannot be used"
        return etcd_errors.DISK_FULL if await self._registry.disk_trouble() else ""

    def _classify(self, request: web.Request, user: User, path: str) -> None:
        """Look up the FlowSchema and priority level of a non-resource request, for the response headers."""
        if (fairness := self._registry.auditor.fairness) is not None:
            request[SEAT] = fairness.classify(user, request.method.lower(), path)

    async def _user(self, request: web.Request) -> User:
        """Return the authenticated user, or the impersonated user if any. Raises Unauthorized or Forbidden."""
        return resolve_impersonation(await self._caller(request), request.headers.items(), self._registry.feed)

    async def _caller(self, request: web.Request) -> User:
        """Authenticate the caller by client certificate or token. Raises Unauthorized for invalid credentials.

        A TLS client without credentials is anonymous. A plaintext client is the local administrator.
        """
        if self._authenticate is not None:
            return require_not_revoked(self._authenticate(token_of(request)), self._registry.feed)
        transport = request.transport
        if transport is None:  # it must not pass for a connection without TLS
            raise errors.Unauthorized("the client has disconnected")
        tls = transport.get_extra_info("ssl_object")
        if tls is None:
            return LOCAL
        if certificate := tls.getpeercert(binary_form=True):
            return require_not_revoked(user_of_der(certificate), self._registry.feed)
        token = token_of(request)
        return ANONYMOUS if token is None else await account_tokens.user_of_token(self._registry, token)
