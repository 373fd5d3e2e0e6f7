"""Handle HTTP requests for API resources by authorizing them, calling the registry and encoding the response."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from dataclasses import replace
from typing import Any

from aiohttp import web

from knarr.concurrency.offload import compute
from knarr.control.api import errors
from knarr.control.api.custom.status import warnings_of
from knarr.control.api.kind import ANSWERED, Kind
from knarr.control.apiserver.admission.warnings import collect_warnings
from knarr.control.apiserver.auth.authorization import authorize
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.nodes.relay import NodeRelay
from knarr.control.apiserver.objects import account_tokens, pods
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.requests.audit import STREAMED
from knarr.control.apiserver.requests.request import Attributes, write_options
from knarr.control.apiserver.rest import bodies, responses
from knarr.control.apiserver.rest.connections import body_of
from knarr.control.apiserver.rest.json_cache import JsonCache
from knarr.control.apiserver.rest.negotiation import JSON, PROTOBUF, YAML, Form, NotAcceptable, negotiate
from knarr.control.apiserver.rest.options import delete_options, flag, is_dry_run, list_options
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
from knarr.control.apiserver.store.feed import DEFINITIONS
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import policy_v1_pb2 as policy
from knarr.protos.k8s.authentication_v1_pb2 import TokenRequest
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale
from knarr.protos.knarr import stream_pb2 as stream

READS = ("GET", "HEAD", "OPTIONS")
NOT_SERVED = {("deletecollection", "Namespace")}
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

WARNINGS = web.RequestKey[Any]("warnings")
"""The request key that stores the request's warnings, which are also included in error responses."""


class Resources:
    """The HTTP handlers for API resources and their subresources."""

    def __init__(self, registry: Registry, relay: NodeRelay) -> None:
        self._registry = registry
        self._relay = relay
        self._backend_proxy = Proxy(registry, relay)

    async def aclose(self) -> None:
        """Close the connections to proxied backends."""
        await self._backend_proxy.aclose()

    async def serve(self, request: web.Request, target: Target, user: User) -> web.StreamResponse:
        """Authorize a request of an authenticated user, and respond to it. Raises ApiError."""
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
        """Return the verb and handler for a request.

        Raises MethodNotAllowed, or NotFound for an unknown subresource.
        """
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
        if binding.target.kind not in ("", "Node"):
            message = f'Unsupported value: "{binding.target.kind}": supported values: "Node", "<empty>"'
            cause = errors.Cause("FieldValueNotSupported", message, "target.kind")
            raise errors.invalid(target.kind, target.name, [cause])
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

        def connect(port: int, rest: AsyncIterator[Any]) -> AsyncGenerator[stream.PortForwardResponse]:
            start = stream.PortForwardStart(namespace=target.namespace, pod=target.name, port=port)
            return self._relay.port_forward(stream.PortForwardRequest(start=start), rest)

        return await forward_ports(request, connect)

    async def _proxy(self, request: web.Request, target: Target, user: User) -> web.StreamResponse:
        await self._admit_stream(request, target, user)
        return await self._backend_proxy.serve(request, target)

    async def _admit_stream(self, request: web.Request, target: Target, user: User) -> None:
        """Run admission for an exec, attach, port-forward or proxy request. Raises ApiError if it is denied."""
        options = stream_options(request, target)
        await self._registry.connect(target.kind, target.namespace, target.name, target.subresource, user, options)

    async def _log(self, request: web.Request, target: Target, user: User) -> web.StreamResponse:
        if request.headers.get("Upgrade", "").lower() == "websocket":
            return await stream_log(request, log_request(request, target), self._relay.log)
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
    """Negotiate the response format. Protobuf is not offered for custom objects."""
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
