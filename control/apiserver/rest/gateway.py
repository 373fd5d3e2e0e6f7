"""The HTTP API handler: authenticate, parse the path, authorize, call the registry, and encode the response."""

import asyncio
import logging
import re
import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from aiohttp import web
from aiohttp.http import SERVER_SOFTWARE

from knarr.concurrency.offload import compute
from knarr.concurrency.tasks import cancel_and_wait
from knarr.control.api import errors
from knarr.control.api.custom.status import warnings_of
from knarr.control.api.kind import ANSWERED, Kind
from knarr.control.apiserver.admission.warnings import collect_warnings
from knarr.control.apiserver.auth.authorization import authorize, authorize_path, resolve_impersonation
from knarr.control.apiserver.auth.revocation import require_not_revoked
from knarr.control.apiserver.identity import ANONYMOUS, LOCAL, User, user_of_der
from knarr.control.apiserver.nodes.relay import NodeRelay
from knarr.control.apiserver.objects import account_tokens, pods
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.objects.request_runner import run_handler
from knarr.control.apiserver.requests.audit import STREAMED
from knarr.control.apiserver.requests.request import Attributes, write_options
from knarr.control.apiserver.rest import bodies, discovery_handler, health, insight, paths, responses
from knarr.control.apiserver.rest.aggregation import Aggregator
from knarr.control.apiserver.rest.connections import BODY_BYTES_MAX, body_of
from knarr.control.apiserver.rest.discovery_handler import Documents
from knarr.control.apiserver.rest.json_cache import JsonCache
from knarr.control.apiserver.rest.negotiation import JSON, PROTOBUF, YAML, Form, NotAcceptable, negotiate
from knarr.control.apiserver.rest.options import check_timeout, delete_options, flag, is_dry_run, list_options
from knarr.control.apiserver.rest.paths import Target
from knarr.control.apiserver.rest.port_forward import forward_ports
from knarr.control.apiserver.rest.proxy import Proxy
from knarr.control.apiserver.rest.requests import (
    check_name,
    container_ref,
    log_request,
    program_of,
    read_body,
    read_delete_options,
    requested_streams,
    selection,
    stream_options,
)
from knarr.control.apiserver.rest.spdy import tunnel_to_kubelet, wants_spdy
from knarr.control.apiserver.rest.streams import stream_channels, stream_log
from knarr.control.apiserver.rest.verb_rules import (
    CREATED_BY_PUT,
    RETURNED_WHEN_GONE,
    check_unversioned,
    requires_version,
)
from knarr.control.apiserver.rest.watch import Renderer, stream_events
from knarr.control.apiserver.rest.websocket import token_of
from knarr.control.apiserver.store.feed import DEFINITIONS
from knarr.control.apiserver.store.journal import trace_id, trace_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import policy_v1_pb2 as policy
from knarr.protos.k8s.authentication_v1_pb2 import TokenRequest
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale
from knarr.protos.knarr import stream_pb2 as stream
from knarr.raftstore.client import errors as etcd_errors
from knarr.rpc.metrics_server import TEXT_FORMAT
from knarr.rpc.tls import TLS

if TYPE_CHECKING:
    from aiohttp.typedefs import Middleware

log = logging.getLogger(__name__)

READS = ("GET", "HEAD", "OPTIONS")
NOT_SERVED = {("deletecollection", "Namespace")}
AUDIT_ID = re.compile("[ -~]{1,256}")
WRITE_OPTIONS = ("fieldManager", "fieldValidation")

# (HTTP method, level or subresource) to (verb, handler).
ROUTES: dict[tuple[str, str], tuple[str, str]] = {
    ("GET", "collection"): ("list", "_list"),
    ("POST", "collection"): ("create", "_create"),
    ("DELETE", "collection"): ("deletecollection", "_delete_collection"),
    ("GET", "object"): ("get", "_get"),
    ("PUT", "object"): ("update", "_update"),
    ("PATCH", "object"): ("patch", "_patch"),
    ("DELETE", "object"): ("delete", "_delete"),
    ("GET", "status"): ("get", "_get"),
    ("PUT", "status"): ("update", "_update"),
    ("PATCH", "status"): ("patch", "_patch"),
    ("GET", "approval"): ("get", "_get"),
    ("PUT", "approval"): ("update", "_update"),
    ("PATCH", "approval"): ("patch", "_patch"),
    ("PUT", "finalize"): ("update", "_update"),
    ("GET", "ephemeralcontainers"): ("get", "_get"),
    ("PUT", "ephemeralcontainers"): ("update", "_update"),
    ("PATCH", "ephemeralcontainers"): ("patch", "_patch"),
    ("GET", "resize"): ("get", "_get"),
    ("PUT", "resize"): ("update", "_update"),
    ("PATCH", "resize"): ("patch", "_patch"),
    ("GET", "scale"): ("get", "_get_scale"),
    ("PUT", "scale"): ("update", "_update_scale"),
    ("PATCH", "scale"): ("patch", "_patch"),
    ("POST", "binding"): ("create", "_bind"),
    ("POST", "eviction"): ("create", "_evict"),
    ("POST", "token"): ("create", "_create_token"),
    ("GET", "log"): ("get", "_log"),
    **{  # old clients use POST, for SPDY
        (method, subresource): ("create", handler)
        for method in ("GET", "POST")
        for subresource, handler in {"exec": "_exec", "attach": "_attach", "portforward": "_port_forward"}.items()
    },
    **{
        (method, "proxy"): (verb, "_proxy")
        for method, verb in {
            "GET": "get",
            "HEAD": "get",
            "OPTIONS": "get",
            "POST": "create",
            "PUT": "update",
            "PATCH": "patch",
            "DELETE": "delete",
        }.items()
    },
}


RESPONSE_STARTED: Any = web.RequestKey("begun", bool) if hasattr(web, "RequestKey") else "begun"
"""Key that marks requests whose response has started. aiohttp before 3.14 supports only strings as keys."""

ENTRY: Any = web.RequestKey("entry", object) if hasattr(web, "RequestKey") else "entry"
"""Key of the audit log's entry for the request."""

SEAT: Any = web.RequestKey("seat", object) if hasattr(web, "RequestKey") else "seat"
"""Key of the seat of a non-resource request. Other requests have theirs in the audit entry."""

WARNINGS: Any = web.RequestKey("warnings", list) if hasattr(web, "RequestKey") else "warnings"
"""Key of the warnings about the request, which are also sent with an error."""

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
        """``tls`` is our certificate as a client of other API servers.

        ``authenticate`` finds the user of a token, and replaces all other ways to log in. It raises Unauthorized.
        """
        self._registry = registry
        self._relay = relay
        self._authenticate = authenticate
        self._kinds = registry.feed.kinds
        self._backend_proxy = Proxy(registry, relay)
        self._aggregator = Aggregator(registry, tls)
        self._health = health.Health()
        self._documents = Documents(registry, self._aggregator)

    def application(self, before: "Middleware | None" = None) -> web.Application:
        """The aiohttp application. Its only route takes every path that the middleware ``before`` does not handle."""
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
        """Give objects, documents and errors the layout that the client asks for."""
        response = await handler(request)
        if isinstance(response, responses.JsonResponse):
            # Only the web UI has its own login. Its scripts gain nothing from the indentation that browsers get.
            agent = request.headers.get("User-Agent", "") if self._authenticate is None else ""
            accept = request.headers.get("Accept", "")
            await responses.reformat(response, accept, request.query.get("pretty", ""), agent)
        return response

    async def _close(self, app: web.Application) -> None:
        await self._backend_proxy.aclose()
        await self._aggregator.aclose()

    async def _watch_api_services(self, app: web.Application) -> AsyncGenerator[None, None]:
        """Watch the API services while the application runs."""
        task = asyncio.create_task(self._aggregator.watch(), name="api-services")
        self._registry.extension_servers = self._aggregator
        yield
        await cancel_and_wait(task)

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
            return await self._resource(request, target, user)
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
        """A public path needs no credentials, but those that are sent must be valid. Raises Unauthorized, Forbidden."""
        if self._authenticate is not None and token_of(request) is None:
            return
        try:
            self._classify(request, await self._user(request), path)
        except (errors.Unauthorized, errors.Forbidden):
            raise
        except errors.ApiError:
            pass  # health checks must also respond while the store cannot confirm a token

    async def _store_error(self) -> str:
        """Why the store cannot be used, or "". The text names no directory, since health checks are public."""
        if self._registry.feed.is_suspended:
            return "the store cannot be used"
        return etcd_errors.DISK_FULL if await self._registry.disk_trouble() else ""

    def _classify(self, request: web.Request, user: User, path: str) -> None:
        """Find the flow of a non-resource request, so that the response can name it."""
        if (fairness := self._registry.auditor.fairness) is not None:
            request[SEAT] = fairness.classify(user, request.method.lower(), path)

    async def _user(self, request: web.Request) -> User:
        """The caller, or the user whom they impersonate. Raises Unauthorized, Forbidden."""
        return resolve_impersonation(await self._caller(request), request.headers.items(), self._registry.feed)

    async def _caller(self, request: web.Request) -> User:
        """The user of the client certificate, or else of the token. Raises Unauthorized for invalid credentials.

        Without TLS every caller is ``LOCAL``; with neither a certificate nor a token, the caller is ``ANONYMOUS``.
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

    # -- resources -----------------------------------------------------------------------------------------------

    async def _resource(self, request: web.Request, target: Target, user: User) -> web.StreamResponse:
        verb, handler = self._route(request, target)
        kind = target.kind
        fields = request.query.get("fieldSelector", "")
        attributes = Attributes.of(verb, kind, target.namespace, target.name, target.subresource, fields)
        authorize(user, attributes, self._registry.feed)
        if request.method not in READS and target.subresource not in STREAMED:
            _form(request, kind)  # a write must not take effect if its response would be refused
        write_options.set({name: request.query[name] for name in WRITE_OPTIONS if request.query.get(name)})
        with collect_warnings(kind) as warnings:
            request[WARNINGS] = warnings
            response: web.StreamResponse = await handler(request, target, user.using(program_of(request)))
        if not response.prepared:
            responses.warn(response, warnings)
        return response

    def _route(self, request: web.Request, target: Target) -> tuple[str, Callable[..., Awaitable[Any]]]:
        """(verb, handler) of a request. Raises MethodNotAllowed, NotFound for an unknown subresource."""
        if target.is_watch and request.method != "GET":
            raise _method_not_allowed()
        watching = request.method == "GET" and (target.is_watch or flag(request.query, "watch"))
        if watching and not target.subresource:
            return "watch", self._watch
        level = target.subresource or ("object" if target.name else "collection")
        route = ROUTES.get((request.method, level))
        is_known = target.subresource in ("", *target.kind.subresources)
        if not is_known:
            raise errors.NotFound("the server could not find the requested resource")
        all_namespaces = level == "collection" and target.kind.namespaced and not target.namespace
        if (
            route is None
            or (all_namespaces and request.method != "GET")
            or (route[0], target.kind.native) in NOT_SERVED
        ):
            raise _method_not_allowed()
        return route[0], getattr(self, route[1])

    async def _get(self, request: web.Request, target: Target, user: User) -> web.Response:
        obj = await self._registry.get(target.kind, target.namespace, target.name)
        form = _form(request, target.kind)
        include = request.query.get("includeObject", "")
        return await compute(responses.stored_response, target.kind, obj, form, include)

    async def _list(self, request: web.Request, target: Target, user: User) -> web.Response:
        options = list_options(request.query, watching=False)
        selected = await selection(request, target)
        page = await self._registry.list(selected, options.limit, options.token, options.version, options.match)
        include = request.query.get("includeObject", "")
        return await responses.list_response(target.kind, page, _form(request, target.kind), include)

    async def _watch(self, request: web.Request, target: Target, user: User) -> web.StreamResponse:
        options = list_options(request.query, watching=True)
        selected = await selection(request, target)
        events = self._registry.watch(selected, options.version, options.bookmarks, options.initial)
        renderer = Renderer(target.kind, _form(request, target.kind), request.query.get("includeObject", ""))
        return await stream_events(request, events, renderer, options.timeout_s)

    async def _create(self, request: web.Request, target: Target, user: User) -> web.Response:
        body = await read_body(request, target.kind, target.kind.message)
        dry_run = is_dry_run(request.query, "CreateOptions")
        if not dry_run:
            check_unversioned(body.obj)
        obj = await self._registry.create(body.obj, target.namespace, user, dry_run, is_checked=True)
        return await _object_response(request, target.kind, obj, 201)

    async def _update(self, request: web.Request, target: Target, user: User) -> web.Response:
        body = await read_body(request, target.kind, target.kind.message)
        check_name(target, body.obj)
        dry_run = is_dry_run(request.query, "UpdateOptions")
        needs_version = requires_version(target.kind)
        args = (target.subresource, user, dry_run, target.namespace)
        try:
            obj = await self._registry.update(body.obj, *args, needs_version=needs_version)
        except errors.NotFound:
            if target.kind.native not in CREATED_BY_PUT or target.subresource or body.obj.metadata.uid:
                raise
            authorize(user, Attributes.of("create", target.kind, target.namespace, target.name), self._registry.feed)
            obj = await self._registry.create(body.obj, target.namespace, user, dry_run, is_checked=True)
            return await _object_response(request, target.kind, obj, 201)
        return await _object_response(request, target.kind, obj, 200)

    async def _patch(self, request: web.Request, target: Target, user: User) -> web.Response:
        is_strict = request.query.get("fieldValidation") == "Strict"
        unknown: list[tuple[str, str]] = []
        data = await body_of(request)
        content_type = request.headers.get("Content-Type", "")
        patch_type, body, duplicates = await compute(bodies.decode_patch, data, content_type, is_strict)
        dry_run = is_dry_run(request.query, "PatchOptions", patch_type)
        identity = (target.kind, target.namespace, target.name)
        write_args = (target.subresource, user, dry_run)
        if patch_type == "apply":
            obj, is_new = await self._registry.apply(*identity, body, *write_args, flag(request.query, "force"))
        else:
            obj = await self._registry.patch(*identity, patch_type, body, *write_args, None if is_strict else unknown)
            is_new = False
        warnings = [*bodies.warnings_of(unknown), *duplicates]
        if request.query.get("fieldValidation") == "Ignore":
            warnings.clear()
        return await _object_response(request, target.kind, obj, 201 if is_new else 200, warnings)

    async def _delete(self, request: web.Request, target: Target, user: User) -> web.Response:
        options = await read_delete_options(request, target.kind)
        obj, gone = await self._registry.delete(target.kind, target.namespace, target.name, options, user)
        if gone and target.kind.native not in RETURNED_WHEN_GONE:
            return responses.success_response(target.kind, target.name, obj.metadata.uid)
        is_accepted = not gone and options.as_sent.get("orphanDependents") is False
        return await _object_response(request, target.kind, obj, 202 if is_accepted else 200)

    async def _delete_collection(self, request: web.Request, target: Target, user: User) -> web.Response:
        options = await read_delete_options(request, target.kind)
        deleted = await self._registry.delete_collection(await selection(request, target), options, user)
        include = request.query.get("includeObject", "")
        return await responses.list_response(target.kind, deleted, _form(request, target.kind), include, JsonCache())

    async def _get_scale(self, request: web.Request, target: Target, user: User) -> web.Response:
        scale = await self._registry.get_scale(target.kind, target.namespace, target.name)
        return await _object_response(request, target.kind, scale)

    async def _update_scale(self, request: web.Request, target: Target, user: User) -> web.Response:
        body = await read_body(request, target.kind, Scale)
        check_name(target, body.obj)
        body.obj.metadata.namespace = target.namespace
        scale = await self._registry.update_scale(
            target.kind, body.obj, user, is_dry_run(request.query, "UpdateOptions")
        )
        return await _object_response(request, target.kind, scale)

    async def _bind(self, request: web.Request, target: Target, user: User) -> web.Response:
        binding: core.Binding = (await read_body(request, target.kind, core.Binding)).obj
        bind_args = (target.namespace, target.name, binding.target.name, binding.metadata.uid)
        dry_run = is_dry_run(request.query, "CreateOptions")
        await pods.bind(self._registry, *bind_args, user, dry_run=dry_run, metadata=binding.metadata)
        return responses.success_response(target.kind, target.name, code=201)

    async def _evict(self, request: web.Request, target: Target, user: User) -> web.Response:
        eviction: policy.Eviction = (await read_body(request, target.kind, policy.Eviction)).obj
        options = delete_options(eviction.deleteOptions)
        options = replace(options, dry_run=is_dry_run(request.query, "CreateOptions") or options.dry_run)
        await pods.evict(self._registry, target.namespace, target.name, options, user, eviction)
        return responses.success_response(target.kind, target.name, code=201)

    async def _create_token(self, request: web.Request, target: Target, user: User) -> web.Response:
        token_request = (await read_body(request, target.kind, TokenRequest)).obj
        token = await account_tokens.create_token(self._registry, target.namespace, target.name, token_request, user)
        return await _object_response(request, target.kind, token, 201)

    async def _exec(self, request: web.Request, target: Target, user: User) -> web.StreamResponse:
        container = container_ref(request, target)
        start = stream.ExecStart(
            target=container, command=request.query.getall("command", []), **requested_streams(request)
        )
        await self._admit_stream(request, target, user)
        await self._relay.check(target.namespace, target.name, container.container)
        if wants_spdy(request):
            return await tunnel_to_kubelet(request, target, self._relay)
        first = stream.ExecRequest(start=start)
        return await stream_channels(request, stream.ExecRequest, lambda rest: self._relay.exec(first, rest))

    async def _attach(self, request: web.Request, target: Target, user: User) -> web.StreamResponse:
        container = container_ref(request, target)
        await self._admit_stream(request, target, user)
        await self._relay.check(target.namespace, target.name, container.container)
        if wants_spdy(request):
            return await tunnel_to_kubelet(request, target, self._relay)
        first = stream.AttachRequest(start=stream.AttachStart(target=container, **requested_streams(request)))
        return await stream_channels(request, stream.AttachRequest, lambda rest: self._relay.attach(first, rest))

    async def _port_forward(self, request: web.Request, target: Target, user: User) -> web.StreamResponse:
        await self._admit_stream(request, target, user)
        await self._relay.check(target.namespace, target.name, "")
        if wants_spdy(request):
            return await tunnel_to_kubelet(request, target, self._relay)

        def connect(port: int, rest: AsyncIterator[Any]) -> AsyncGenerator[stream.PortForwardResponse, None]:
            start = stream.PortForwardStart(namespace=target.namespace, pod=target.name, port=port)
            return self._relay.port_forward(stream.PortForwardRequest(start=start), rest)

        return await forward_ports(request, connect)

    async def _proxy(self, request: web.Request, target: Target, user: User) -> web.StreamResponse:
        await self._admit_stream(request, target, user)
        return await self._backend_proxy.serve(request, target)

    async def _admit_stream(self, request: web.Request, target: Target, user: User) -> None:
        """Run admission webhooks for opening a stream. Raises the ApiError of one that denies it."""
        options = stream_options(request, target)
        await self._registry.connect(target.kind, target.namespace, target.name, target.subresource, user, options)

    async def _log(self, request: web.Request, target: Target, user: User) -> web.StreamResponse:
        if request.headers.get("Upgrade", "").lower() == "websocket":
            return await stream_log(request, self._relay.log(log_request(request, target)))
        response = web.StreamResponse(headers={"Content-Type": "text/plain"})
        try:
            async for chunk in self._relay.log(log_request(request, target)):
                if not response.prepared:
                    await response.prepare(request)
                await response.write(chunk.data)
        except errors.ApiError as err:
            if not response.prepared:
                raise
            await response.write(f"{err.message}\n".encode())
            if request.transport is not None:
                request.transport.close()  # omit the last chunk, so that the client sees the log as truncated
            return response
        if not response.prepared:
            await response.prepare(request)
        await response.write_eof()
        return response


def _method_not_allowed() -> errors.MethodNotAllowed:
    return errors.MethodNotAllowed("the server does not allow this method on the requested resource")


def _form(request: web.Request, kind: Kind) -> Form:
    """Negotiate the response format. Kubernetes' clients have no protobuf form of custom objects."""
    form = negotiate(request.headers.get("Accept", ""), has_metadata=kind.source != ANSWERED)
    types = (JSON, YAML) if kind.custom else (JSON, YAML, PROTOBUF)
    if form is None or form.encoding not in types:
        raise NotAcceptable(f"only the following media types are accepted: {', '.join(types)}")
    return form


async def _object_response(
    request: web.Request, kind: Kind, obj: Any, code: int = 200, warnings: list[str] | None = None
) -> web.Response:
    all_warnings = [*(warnings or ()), *(warnings_of(obj) if kind is DEFINITIONS and request.method != "GET" else ())]
    form = _form(request, kind)
    include = request.query.get("includeObject", "")
    return await compute(responses.object_response, kind, obj, form, include, code, all_warnings)
