"""The methods of the cluster API (``protos/knarr/cluster.proto``) for clusters that only have Kubernetes' HTTP API.

Objects are encoded as protobuf, so that fields of newer Kubernetes versions survive a read and a write. Custom objects
and watches use JSON, because servers offer nothing else for them.
"""

import json
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Protocol

from google.protobuf.any_pb2 import Any as AnyMessage

from knarr.concurrency.backoff import Backoff
from knarr.control.api import errors
from knarr.control.api.codec import from_json, to_envelope, to_json
from knarr.control.api.custom.definitions import is_named
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KNOWN, UnknownKind, by_kind, by_name
from knarr.control.api.meta import ApiObject
from knarr.control.api.status import from_status
from knarr.control.client.http.blocking_transport import BlockingTransport
from knarr.control.client.http.discovery import resources_in, synthesize_definitions
from knarr.control.client.http.messages import JSON, PROTOBUF, Call, Reply
from knarr.control.client.http.paths import collection_path, object_path
from knarr.control.client.messages import pack
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale
from knarr.protos.k8s.meta_v1_pb2 import Status
from knarr.protos.knarr import cluster_pb2 as pb
from knarr.protos.knarr import stream_pb2 as stream
lazy from knarr.control.client.http.streams import open_command_stream, open_port_forward

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.control.client.http import streams
    from knarr.control.client.http.async_transport import AsyncTransport

Metadata = Sequence[tuple[str, str]]

MANAGER = "knarr"
"""The default field manager for server-side apply."""

PATCH_TYPES = {
    pb.PatchRequest.JSON: "application/json-patch+json",
    pb.PatchRequest.MERGE: "application/merge-patch+json",
    pb.PatchRequest.STRATEGIC: "application/strategic-merge-patch+json",
    pb.PatchRequest.APPLY: "application/apply-patch+yaml",
}
PROPAGATION = {
    pb.DeleteOptions.BACKGROUND: "Background",
    pb.DeleteOptions.FOREGROUND: "Foreground",
    pb.DeleteOptions.ORPHAN: "Orphan",
}
NO_SUCH_RESOURCE = "the server could not find the requested resource"
"""Kubernetes' message for an unknown resource. Only the message distinguishes this error from a missing object."""
INITIAL_END = "k8s.io/initial-events-end"
PODS = by_name("pods")
ACCOUNTS = by_name("serviceaccounts")
DEFINITIONS = by_name("customresourcedefinitions")
RETRIES_MAX = 10
"""The maximum number of retries when the server sends Retry-After, as in client-go."""
SHORT_WATCH_S = 1.0
"""A watch that ends within this many seconds was probably closed by a gateway, and is restarted after a delay."""
BACKOFF = Backoff(0.1, 5.0)
"""The delays before restarting a watch that ended immediately."""


class HttpCluster:
    """Implements the methods of the cluster API's gRPC stub. All of them raise ApiError."""

    def __init__(self, transport: BlockingTransport | AsyncTransport) -> None:
        self._transport = transport
        self._pause_s = 0.0

    # -- reading -------------------------------------------------------------------------------------------------

    async def Get(self, request: pb.GetRequest, timeout: float | None = None, metadata: Metadata = ()) -> pb.Object:
        """Read an object or its Scale."""
        kind = _kind(request.type)
        path = object_path(kind, request.namespace, request.name, request.subresource)
        reply = await self._request(Call("GET", path, accept=_accept_header(kind), metadata=metadata), timeout)
        return _object(reply, Scale if request.subresource == "scale" else kind.message)

    async def List(
        self, request: pb.ListRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.ListResponse:
        """List the objects of a kind."""
        kind = _kind(request.type)
        query = _non_empty(
            labelSelector=request.label_selector,
            fieldSelector=request.field_selector,
            limit=str(request.limit or ""),
            **{"continue": request.continue_token},
            resourceVersion=request.resource_version,
            resourceVersionMatch=request.resource_version_match,
        )
        call = Call(
            "GET", collection_path(kind, request.namespace), query, accept=_accept_header(kind), metadata=metadata
        )
        return _list(await self._request(call, timeout), kind)

    def Watch(self, request: pb.WatchRequest, timeout: float | None = None, metadata: Metadata = ()) -> ResponseStream:
        """Stream changes."""
        kind = _kind(request.type)
        # With bookmarks but no version, Kubernetes sends existing objects in a way that not every etcd supports.
        bookmarks = request.send_initial_events or (request.allow_bookmarks and request.resource_version)
        query = _non_empty(
            watch="true",
            labelSelector=request.label_selector,
            fieldSelector=request.field_selector,
            resourceVersion=request.resource_version,
            allowWatchBookmarks="true" if bookmarks else "",
            sendInitialEvents="true" if request.send_initial_events else "",
            resourceVersionMatch="NotOlderThan" if request.send_initial_events else "",
            timeoutSeconds=str(request.timeout_seconds or ""),
        )
        body = self._transport.stream(
            Call("GET", collection_path(kind, request.namespace), query, metadata=metadata), timeout
        )
        return ResponseStream(body, self._with_backoff(_events(body, kind)))

    async def _with_backoff(self, events: AsyncIterator[pb.WatchEvent]) -> AsyncIterator[pb.WatchEvent]:
        """Yield a watch's events, then sleep if the watch ended immediately, so that callers do not restart in a tight
        loop.
        """
        started_at = time.monotonic()
        async for event in events:
            yield event
        if time.monotonic() - started_at < SHORT_WATCH_S:
            self._pause_s = BACKOFF.after(self._pause_s)
            await self._transport.pause(self._pause_s)
        else:
            self._pause_s = 0.0

    # -- writing -------------------------------------------------------------------------------------------------

    async def Create(
        self, request: pb.CreateRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.Object:
        """Store a new object."""
        obj = _unpack(request.object)
        obj.metadata.ClearField("resourceVersion")  # like kubectl: the REST API would refuse it
        path = collection_path(KNOWN.by_message(obj), obj.metadata.namespace or request.namespace or "default")
        call = _write("POST", path, obj, _write_options(request), metadata)
        if isinstance(self._transport, BlockingTransport) and call.content_type == PROTOBUF:
            # Blocking clients are CLI commands. They send JSON, because an older server would silently drop unknown
            # protobuf fields.
            query = [*call.query, ("fieldValidation", "Strict")]
            call = replace(call, query=query, body=_encode_json(to_json(obj)), content_type=JSON)
        return _object(await self._request(call, timeout), type(obj))

    async def Update(
        self, request: pb.UpdateRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.Object:
        """Replace an object, or a subresource."""
        obj = _unpack(request.object)
        kind = _kind(request.type) if request.subresource == "scale" else KNOWN.by_message(obj)
        path = object_path(kind, obj.metadata.namespace, obj.metadata.name, request.subresource)
        return _object(
            await self._request(_write("PUT", path, obj, _write_options(request), metadata), timeout), type(obj)
        )

    async def Patch(self, request: pb.PatchRequest, timeout: float | None = None, metadata: Metadata = ()) -> pb.Object:
        """Change part of an object."""
        kind = _kind(request.type)
        if request.patch_type not in PATCH_TYPES:
            raise errors.BadRequest("patch_type is required")
        query = [*_write_options(request), ("fieldValidation", "Strict")]
        if request.patch_type == pb.PatchRequest.APPLY:
            query = [*query, *_non_empty(force="true" if request.force else "")]
            query += [] if request.field_manager else [("fieldManager", MANAGER)]
        path = object_path(kind, request.namespace, request.name, request.subresource)
        form = PATCH_TYPES[request.patch_type]
        reply = await self._request(
            Call("PATCH", path, query, request.patch, form, _accept_header(kind), metadata), timeout
        )
        return _object(reply, Scale if request.subresource == "scale" else kind.message)

    async def Delete(
        self, request: pb.DeleteRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.DeleteResponse:
        """Delete an object. The server responds with the object, or with a Status that identifies it."""
        kind = _kind(request.type)
        path = object_path(kind, request.namespace, request.name)
        body = _options(request.options, kind)
        reply = await self._request(
            Call("DELETE", path, (), body, accept=_accept_header(kind), metadata=metadata), timeout
        )
        if not reply.is_status():
            return pb.DeleteResponse(object=pack(reply.message(kind.message)), warnings=reply.texts())
        deleted = kind.message()
        deleted.metadata.name, deleted.metadata.namespace = request.name, request.namespace
        deleted.metadata.uid = reply.message(Status).details.uid
        return pb.DeleteResponse(object=pack(deleted), gone=True, warnings=reply.texts())

    async def DeleteCollection(
        self, request: pb.DeleteCollectionRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.ListResponse:
        """Delete the selected objects."""
        kind = _kind(request.type)
        query = _non_empty(labelSelector=request.label_selector, fieldSelector=request.field_selector)
        path = collection_path(kind, request.namespace)
        body = _options(request.options, kind)
        reply = await self._request(
            Call("DELETE", path, query, body, accept=_accept_header(kind), metadata=metadata), timeout
        )
        return pb.ListResponse(warnings=reply.texts()) if reply.is_status() else _list(reply, kind)

    async def Bind(
        self, request: pb.BindRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.BindResponse:
        """Assign a pod to a node."""
        identity = _non_empty(name=request.pod, namespace=request.namespace, uid=request.uid)
        target = {"apiVersion": "v1", "kind": "Node", "name": request.node}
        body = {"apiVersion": "v1", "kind": "Binding", "metadata": dict(identity), "target": target}
        path = object_path(PODS, request.namespace, request.pod, "binding")
        await self._request(Call("POST", path, (), _encode_json(body), metadata=metadata), timeout)
        return pb.BindResponse()

    async def Evict(
        self, request: pb.EvictRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.EvictResponse:
        """Evict a pod. The request is not retried if a disruption budget rejects it."""
        identity = {"name": request.pod, "namespace": request.namespace}
        options = json.loads(_options(request.options))
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": identity, "deleteOptions": options}
        path = object_path(PODS, request.namespace, request.pod, "eviction")
        await self._request(Call("POST", path, (), _encode_json(body), metadata=metadata), timeout, repeats=0)
        return pb.EvictResponse()

    async def CreateToken(
        self, request: pb.CreateTokenRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.Object:
        """Create a token for a service account."""
        token_request = _unpack(request.request)
        path = object_path(ACCOUNTS, request.namespace, request.service_account, "token")
        return _object(
            await self._request(_write("POST", path, token_request, (), metadata), timeout), type(token_request)
        )

    # -- streams -------------------------------------------------------------------------------------------------

    def Log(self, request: stream.LogRequest, timeout: float | None = None, metadata: Metadata = ()) -> ResponseStream:
        """Stream a container's log."""
        since = datetime.fromtimestamp(request.since_time_ns / 1e9, UTC).isoformat() if request.since_time_ns else ""
        query = _non_empty(
            container=request.target.container,
            follow="true" if request.follow else "",
            previous="true" if request.previous else "",
            timestamps="true" if request.timestamps else "",
            sinceSeconds=str(request.since_seconds or ""),
            sinceTime=since,
            tailLines=str(request.tail_lines) if request.HasField("tail_lines") else "",
            limitBytes=str(request.limit_bytes or ""),
        )
        path = object_path(PODS, request.target.namespace, request.target.pod, "log")
        body = self._transport.stream(Call("GET", path, query, accept="*/*", metadata=metadata), timeout)
        return ResponseStream(body, _chunks(body))

    def Exec(self, metadata: Metadata = ()) -> streams.Call:
        """Run a command in a container."""
        return open_command_stream(self._async_transport(), "exec", metadata)

    def Attach(self, metadata: Metadata = ()) -> streams.Call:
        """Attach to the main process of a container."""
        return open_command_stream(self._async_transport(), "attach", metadata)

    def PortForward(self, metadata: Metadata = ()) -> streams.Call:
        """Forward one TCP connection."""
        return open_port_forward(self._async_transport(), metadata)

    def _async_transport(self) -> AsyncTransport:
        if isinstance(self._transport, BlockingTransport):
            raise RuntimeError("exec, attach and port forwarding need an event loop: use a client that is not blocking")
        return self._transport

    # -- the server ----------------------------------------------------------------------------------------------

    async def Resources(
        self, request: pb.ResourcesRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.ResourcesResponse:
        """List the kinds that the server has."""
        resources: list[pb.Resource] = []
        for path in ("/api", "/apis"):
            accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json"
            reply = await self._request(Call("GET", path, accept=accept, metadata=metadata), timeout)
            resources += resources_in(reply.json())
        return pb.ResourcesResponse(resources=resources)

    async def Definitions(
        self, request: pb.DefinitionsRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.DefinitionsResponse:
        """List the CRDs, adding synthetic CRDs for the kinds that aggregated API servers provide."""
        call = Call("GET", collection_path(DEFINITIONS), accept=_accept_header(DEFINITIONS), metadata=metadata)
        try:
            stored = (await self._request(call, timeout)).message(DEFINITIONS.list_message).items
        except errors.Forbidden:  # every user may read discovery
            stored = []
        definitions = [definition for definition in stored if not request.name or is_named(definition, request.name)]
        if not (request.name and definitions):
            served = (await self.Resources(pb.ResourcesRequest(), timeout, metadata)).resources
            others = synthesize_definitions(served, [definition.metadata.name for definition in stored])
            definitions += [
                definition for definition in others if not request.name or is_named(definition, request.name)
            ]
        return pb.DefinitionsResponse(definitions=[pack(definition) for definition in definitions])

    async def ReadElsewhere(
        self, request: pb.ReadElsewhereRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.ReadElsewhereResponse:
        """Read the document at an API path."""
        reply = await self._request(Call("GET", request.path, metadata=metadata), timeout)
        return pb.ReadElsewhereResponse(body=reply.body)

    async def Version(
        self, request: pb.VersionRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.VersionResponse:
        """The server's version."""
        version = (await self._request(Call("GET", "/version", metadata=metadata), timeout)).json()
        number = f"v{version.get('major')}.{str(version.get('minor')).rstrip('+')}"
        return pb.VersionResponse(version=str(version.get("gitVersion")), kubernetes=number)

    async def OpenPage(
        self, request: pb.OpenPageRequest, timeout: float | None = None, metadata: Metadata = ()
    ) -> pb.OpenPageResponse:
        """Raise NotImplementedYet, because only knarr's own API server has a web UI."""
        raise errors.NotImplementedYet("this API server has no web UI: 'ctl ui' serves one for it")

    async def _request(self, call: Call, timeout_s: float | None, repeats: int = RETRIES_MAX) -> Reply:
        """Send a request and return the response. Retries up to ``repeats`` times if the server sends Retry-After."""
        reply = await self._transport.request(call, timeout_s)
        for _ in range(repeats):
            if reply.wait_s is None:
                break
            await self._transport.pause(reply.wait_s)
            reply = await self._transport.request(call, timeout_s)
        if reply.status == 404 and call.accept != JSON and reply.error().message == NO_SUCH_RESOURCE:
            raise errors.NotFound(
                f"{NO_SUCH_RESOURCE} at {call.path}: if 'ctl api-resources' lists another version of it, "
                "name it as TYPE.VERSION.GROUP"
            )
        return reply.checked()


class ResponseStream:
    """A streaming response, like grpcio's: an async iterator that can be canceled."""

    def __init__(self, body: ResponseBody, messages: AsyncIterator[Any]) -> None:
        self._body = body
        self._messages = messages

    def __aiter__(self) -> AsyncIterator[Any]:
        return self._messages

    def cancel(self) -> None:
        """Close the response."""
        self._body.cancel()


def _kind(type_: pb.TypeRef) -> Kind:
    try:
        return by_kind(type_.api_version, type_.kind)
    except UnknownKind as err:
        raise errors.NotFound(str(err)) from err


def _accept_header(kind: Kind) -> str:
    return JSON if kind.custom else f"{PROTOBUF},{JSON}"


def _non_empty(**parameters: str) -> list[tuple[str, str]]:
    return [(name, value) for name, value in parameters.items() if value]


def _write_options(request: pb.CreateRequest | pb.UpdateRequest | pb.PatchRequest) -> list[tuple[str, str]]:
    return _non_empty(dryRun="All" if request.dry_run else "", fieldManager=request.field_manager)


class ResponseBody(Protocol):
    """The body of a streaming response, from either transport."""

    def chunks(self) -> AsyncIterator[bytes]: ...
    def cancel(self) -> None: ...


def _encode_json(body: object) -> bytes:
    return json.dumps(body).encode()


def _options(options: pb.DeleteOptions, kind: Kind | None = None) -> bytes:
    body: dict[str, Any] = {"apiVersion": "v1", "kind": "DeleteOptions"}
    if options.HasField("grace_period_seconds"):
        body["gracePeriodSeconds"] = options.grace_period_seconds
    if options.propagation in PROPAGATION:
        body["propagationPolicy"] = PROPAGATION[options.propagation]
    elif kind is not None and kind.native in ("Job", "ReplicationController"):
        body["propagationPolicy"] = "Background"  # as over gRPC; the HTTP API's default orphans their pods
    if conditions := _non_empty(uid=options.uid, resourceVersion=options.resource_version):
        body["preconditions"] = dict(conditions)
    if options.dry_run:
        body["dryRun"] = ["All"]
    return _encode_json(body)


def _unpack(packed: AnyMessage) -> ApiObject:
    cls: type[ApiObject] = KNOWN.object_class(packed.type_url.rpartition("/")[2])
    return cls.FromString(packed.value)


def _write(method: str, path: str, obj: ApiObject, query: Sequence[tuple[str, str]], metadata: Metadata) -> Call:
    kind = KNOWN.by_class(obj)
    if kind is not None and kind.custom:
        return Call(method, path, query, _encode_json(to_json(obj)), JSON, JSON, metadata)
    return Call(method, path, query, to_envelope(obj), PROTOBUF, f"{PROTOBUF},{JSON}", metadata)


def _object(reply: Reply, cls: type[Any]) -> pb.Object:
    return pb.Object(object=pack(reply.message(cls)), warnings=reply.texts())


def _list(reply: Reply, kind: Kind) -> pb.ListResponse:
    if kind.custom:
        data = reply.json()
        metadata = data.get("metadata") or {}
        items = [from_json(item, kind.message, unknown=[]) for item in data.get("items") or ()]
        paging = (metadata.get("resourceVersion"), metadata.get("continue"), metadata.get("remainingItemCount"))
    else:
        page = reply.message(kind.list_message)
        items = page.items
        metadata = page.metadata
        paging = (metadata.resourceVersion, getattr(metadata, "continue"), metadata.remainingItemCount)
    version, token, remaining = paging
    return pb.ListResponse(
        items=[pack(item) for item in items],
        resource_version=version or "",
        continue_token=token or "",
        remaining_item_count=remaining or 0,
        warnings=reply.texts(),
    )


async def _events(body: ResponseBody, kind: Kind) -> AsyncIterator[pb.WatchEvent]:
    """The events of a watch. Restarts the watch if the server's cache was not ready in time."""
    for left in reversed(range(RETRIES_MAX)):
        has_started = False
        try:
            async for event in _events_of(body, kind):
                has_started = True
                yield event
            return
        except errors.Timeout as err:
            if has_started or not left or err.__cause__ is not None:  # a cause means a client-side timeout
                raise


async def _events_of(body: ResponseBody, kind: Kind) -> AsyncIterator[pb.WatchEvent]:
    rest = b""
    async for chunk in body.chunks():
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            if line.strip():
                yield _event(json.loads(line), kind)


def _event(event: dict[str, Any], kind: Kind) -> pb.WatchEvent:
    type_ = event["type"]
    data = event["object"]
    if type_ == "ERROR":
        raise from_status(from_json(data, Status, unknown=[]))
    metadata = data.get("metadata") or {}
    version = str(metadata.get("resourceVersion") or "")
    if type_ == "BOOKMARK":
        is_end = (metadata.get("annotations") or {}).get(INITIAL_END) == "true"
        return pb.WatchEvent(type=pb.WatchEvent.BOOKMARK, resource_version=version, initial_events_end=is_end)
    obj = from_json(data, kind.message, unknown=[])
    return pb.WatchEvent(type=type_, object=pack(obj), resource_version=version)


async def _chunks(body: ResponseBody) -> AsyncIterator[stream.LogChunk]:
    async for chunk in body.chunks():
        yield stream.LogChunk(data=chunk)
