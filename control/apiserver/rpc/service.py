"""The gRPC service ``knarr.cluster.v1.Cluster``, which authorizes requests and passes them to the registry."""

import asyncio
import json
import logging
import random
from collections.abc import AsyncGenerator
from contextlib import aclosing
from socket import gethostname
from typing import Any

import grpc
from google.protobuf.any_pb2 import Any as AnyMessage
from google.protobuf.message import DecodeError as ProtobufError

from knarr.concurrency.offload import compute
from knarr.control.api import errors
from knarr.control.api.admission.warnings import deprecations
from knarr.control.api.custom.definitions import is_named
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import UnknownKind
from knarr.control.apiserver.admission.warnings import collect_warnings
from knarr.control.apiserver.diagnostics import insight
from knarr.control.apiserver.nodes.relay import NodeRelay
from knarr.control.apiserver.objects import account_tokens, pods
from knarr.control.apiserver.objects.apply import require_manager
from knarr.control.apiserver.objects.reader import select
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.objects.workload_images import wait_for_change, workload_images
from knarr.control.apiserver.rpc import tables
from knarr.control.apiserver.rpc.commands import CommandServicer
from knarr.control.apiserver.rpc.decorators import stream_handler, unary_handler
from knarr.control.apiserver.rpc.messages import (
    as_writer,
    delete_options,
    describe_resource,
    list_response,
    object_response,
    watch_event,
)
from knarr.control.apiserver.rpc.streams import PODS, PodStreams
from knarr.control.apiserver.store.cache import pack
from knarr.control.apiserver.store.feed import DEFINITIONS
from knarr.control.apiserver.ui.server import WebUI
from knarr.control.client.http.discovery import resources_in
from knarr.formats import go_json
from knarr.installation.portable import boot_id
from knarr.installation.release import KUBERNETES_MINOR, VERSION
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.protos.k8s.authentication_v1_pb2 import TokenRequest
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale
from knarr.protos.knarr import cluster_pb2 as pb
from knarr.protos.knarr import insight_pb2 as insight_pb
from knarr.protos.knarr.tables_pb2 import Table, TablesRequest, TablesResponse

log = logging.getLogger(__name__)

KUBERNETES = f"v{KUBERNETES_MINOR}"
WATCH_S_MIN, WATCH_S_MAX = 1800.0, 3600.0
READABLE = ("", "status", "approval", "ephemeralcontainers", "resize")
"""The subresources for which Get returns the whole object. The empty string means the main resource."""

PATCH_TYPES = {
    pb.PatchRequest.JSON: "json",
    pb.PatchRequest.MERGE: "merge",
    pb.PatchRequest.STRATEGIC: "strategic",
    pb.PatchRequest.APPLY: "apply",
}


class Cluster(PodStreams, CommandServicer):
    """Implements the service defined in protos/knarr/cluster.proto."""

    def __init__(self, registry: Registry, relay: NodeRelay, page: WebUI | None = None) -> None:
        self._registry = registry
        self._relay = relay
        self._page = page

    @unary_handler
    async def Get(self, request: pb.GetRequest, context: grpc.aio.ServicerContext) -> pb.Object:
        """Read an object or its Scale."""
        kind = self._kind(request.type)
        self._authorize(context, "get", kind, request.namespace, request.name, request.subresource)
        if request.subresource == "scale":
            return object_response(
                await self._registry.get_scale(kind, request.namespace, request.name), deprecations(kind)
            )
        if request.subresource not in READABLE:
            raise errors.MethodNotAllowed(f"{kind.resource}/{request.subresource} cannot be read with Get")
        return object_response(await self._registry.get(kind, request.namespace, request.name), deprecations(kind))

    @unary_handler
    async def List(self, request: pb.ListRequest, context: grpc.aio.ServicerContext) -> pb.ListResponse:
        """List the objects of a kind."""
        kind = self._kind(request.type)
        self._authorize(context, "list", kind, request.namespace, fields=request.field_selector)
        if request.limit < 0:
            raise errors.BadRequest(f"limit must not be negative, got {request.limit}")
        selection = await compute(select, kind, request.namespace, request.label_selector, request.field_selector)
        version = request.resource_version, request.resource_version_match
        page = await self._registry.list(selection, request.limit, request.continue_token, *version)
        return await compute(list_response, page, kind)

    @unary_handler
    async def Tables(self, request: TablesRequest, context: grpc.aio.ServicerContext) -> TablesResponse:
        """Read objects of several kinds as tables."""
        return await tables.tables(self._registry, self._caller(context), request)

    @stream_handler
    async def WatchTables(self, request: TablesRequest, context: grpc.aio.ServicerContext) -> AsyncGenerator[Table]:
        """Stream the objects of a kind, and their changes, as tables."""
        async with aclosing(tables.watch_tables(self._registry, self._caller(context), request)) as updates:
            async for table in updates:
                yield table

    @stream_handler
    async def Watch(self, request: pb.WatchRequest, context: grpc.aio.ServicerContext) -> AsyncGenerator[pb.WatchEvent]:
        """Stream the changes of a kind until the timeout."""
        kind = self._kind(request.type)
        self._authorize(context, "watch", kind, request.namespace, fields=request.field_selector)
        selection = await compute(select, kind, request.namespace, request.label_selector, request.field_selector)
        limit_s = float(request.timeout_seconds) or random.uniform(WATCH_S_MIN, WATCH_S_MAX)
        events = self._registry.watch(
            selection, request.resource_version, request.allow_bookmarks, request.send_initial_events
        )
        try:
            async with asyncio.timeout(limit_s), aclosing(events) as stream_of_events:
                async for event in stream_of_events:
                    yield watch_event(event)
        except TimeoutError:
            return

    @unary_handler
    async def Create(self, request: pb.CreateRequest, context: grpc.aio.ServicerContext) -> pb.Object:
        """Create an object."""
        obj, kind = self._unpack(request.object)
        namespace = request.namespace or obj.metadata.namespace
        user = as_writer(self._authorize(context, "create", kind, namespace), request, context)
        with collect_warnings(kind) as warnings:
            return object_response(await self._registry.create(obj, request.namespace, user, request.dry_run), warnings)

    @unary_handler
    async def Update(self, request: pb.UpdateRequest, context: grpc.aio.ServicerContext) -> pb.Object:
        """Replace an object, its status or its scale."""
        if request.subresource == "scale":
            return await self._update_scale(request, context)
        obj, kind = self._unpack(request.object)
        name, namespace = obj.metadata.name, obj.metadata.namespace
        user = self._authorize(context, "update", kind, namespace, name, request.subresource)
        user = as_writer(user, request, context)
        with collect_warnings(kind) as warnings:
            # Over gRPC, a status update writes nothing else. Over HTTP, Kubernetes' rule applies.
            changed = await self._registry.update(
                obj, request.subresource, user, request.dry_run, only_status=request.subresource == "status"
            )
            return object_response(changed, warnings)

    async def _update_scale(self, request: pb.UpdateRequest, context: grpc.aio.ServicerContext) -> pb.Object:
        kind = self._kind(request.type)
        scale = Scale()
        if not request.object.Unpack(scale):
            raise errors.BadRequest(f"subresource scale takes an autoscaling/v1 Scale, got {request.object.type_url!r}")
        user = self._authorize(context, "update", kind, scale.metadata.namespace, scale.metadata.name, "scale")
        user = as_writer(user, request, context)
        return object_response(
            await self._registry.update_scale(kind, scale, user, request.dry_run), deprecations(kind)
        )

    @unary_handler
    async def Patch(self, request: pb.PatchRequest, context: grpc.aio.ServicerContext) -> pb.Object:
        """Change part of an object."""
        kind = self._kind(request.type)
        user = self._authorize(context, "patch", kind, request.namespace, request.name, request.subresource)
        patch_type = PATCH_TYPES.get(request.patch_type)
        if patch_type is None:
            raise errors.BadRequest("patch_type is not set: use JSON, MERGE, STRATEGIC or APPLY")
        try:
            body = await compute(lambda patch: json.loads(go_json.repair(patch)), request.patch)
        except ValueError as err:
            raise errors.BadRequest(f"the patch is not JSON: {err}") from err
        target = kind, request.namespace, request.name
        write_args = request.subresource, as_writer(user, request, context), request.dry_run
        with collect_warnings(kind) as warnings:
            if patch_type == "apply":
                require_manager(request.field_manager)
                return object_response(
                    (await self._registry.apply(*target, body, *write_args, request.force))[0], warnings
                )
            return object_response(await self._registry.patch(*target, patch_type, body, *write_args), warnings)

    @unary_handler
    async def Delete(self, request: pb.DeleteRequest, context: grpc.aio.ServicerContext) -> pb.DeleteResponse:
        """Delete an object, or mark it for deletion."""
        kind = self._kind(request.type)
        user = self._authorize(context, "delete", kind, request.namespace, request.name)
        options = delete_options(request.options)
        obj, gone = await self._registry.delete(kind, request.namespace, request.name, options, user)
        return pb.DeleteResponse(object=pack(obj), gone=gone, warnings=deprecations(kind))

    @unary_handler
    async def DeleteCollection(
        self, request: pb.DeleteCollectionRequest, context: grpc.aio.ServicerContext
    ) -> pb.ListResponse:
        """Delete every object that matches the selectors."""
        kind = self._kind(request.type)
        user = self._authorize(context, "deletecollection", kind, request.namespace, fields=request.field_selector)
        selection = await compute(select, kind, request.namespace, request.label_selector, request.field_selector)
        return list_response(
            await self._registry.delete_collection(selection, delete_options(request.options), user), kind
        )

    @unary_handler
    async def Bind(self, request: pb.BindRequest, context: grpc.aio.ServicerContext) -> pb.BindResponse:
        """Assign a pod to a node."""
        user = self._authorize(context, "create", PODS, request.namespace, request.pod, "binding")
        target = (request.namespace, request.pod, request.node, request.uid)
        return pb.BindResponse(has_event=await pods.bind(self._registry, *target, user, request.with_event))

    @unary_handler
    async def Evict(self, request: pb.EvictRequest, context: grpc.aio.ServicerContext) -> pb.EvictResponse:
        """Delete a pod if its disruption budget allows it."""
        user = self._authorize(context, "create", PODS, request.namespace, request.pod, "eviction")
        await pods.evict(self._registry, request.namespace, request.pod, delete_options(request.options), user)
        return pb.EvictResponse()

    @unary_handler
    async def CreateToken(self, request: pb.CreateTokenRequest, context: grpc.aio.ServicerContext) -> pb.Object:
        """Create a token for a service account."""
        token_request = TokenRequest()
        (namespace, name) = (request.namespace, request.service_account)
        if not request.request.Unpack(token_request):
            raise errors.BadRequest(f"not an authentication.k8s.io/v1 TokenRequest: {request.request.type_url!r}")
        user = self._authorize(context, "create", account_tokens.ACCOUNTS, namespace, name, "token")
        return object_response(await account_tokens.create_token(self._registry, namespace, name, token_request, user))

    @unary_handler
    async def Moment(self, request: insight_pb.MomentRequest, context: grpc.aio.ServicerContext) -> insight_pb.Moment:
        """The store's revision at a point in time."""
        return await insight.moment(self._registry, self._caller(context), request)

    @unary_handler
    async def History(
        self, request: insight_pb.HistoryRequest, context: grpc.aio.ServicerContext
    ) -> insight_pb.HistoryResponse:
        """The versions of one object."""
        return await insight.versions(self._registry, self._caller(context), request)

    @unary_handler
    async def Changes(
        self, request: insight_pb.ChangesRequest, context: grpc.aio.ServicerContext
    ) -> insight_pb.ChangesResponse:
        """The most recent writes of all objects."""
        return await insight.writes(self._registry, self._caller(context), request)

    @unary_handler
    async def Why(self, request: insight_pb.WhyRequest, context: grpc.aio.ServicerContext) -> insight_pb.WhyResponse:
        """Explain the state of an object, or why a user may not do something."""
        return await insight.why(self._registry, self._caller(context), request)

    @unary_handler
    async def Tree(self, request: insight_pb.TreeRequest, context: grpc.aio.ServicerContext) -> insight_pb.TreeResponse:
        """Return the tree of owned and related objects for ``ctl tree``."""
        return await insight.tree(self._registry, self._caller(context), request)

    @unary_handler
    async def Trace(
        self, request: insight_pb.TraceRequest, context: grpc.aio.ServicerContext
    ) -> insight_pb.TraceResponse:
        """Return a pod's timeline for ``ctl trace``."""
        return await insight.trace(self._registry, self._caller(context), request)

    @unary_handler
    async def Resources(self, request: pb.ResourcesRequest, context: grpc.aio.ServicerContext) -> pb.ResourcesResponse:
        """List the served kinds, including kinds served by extension API servers."""
        self._authenticate(context)
        resources = [describe_resource(kind) for kind in self._registry.feed.kinds.served()]
        if self._registry.extension_servers is not None:
            others = self._registry.extension_servers.extend({"kind": "APIGroupDiscoveryList", "items": []})
            resources += [resource for resource in resources_in(others) if not resource.message]
        return pb.ResourcesResponse(resources=resources)

    @unary_handler
    async def Definitions(
        self, request: pb.DefinitionsRequest, context: grpc.aio.ServicerContext
    ) -> pb.DefinitionsResponse:
        """List the CRDs, which clients need to encode and decode custom objects."""
        self._authenticate(context)
        cached = (entry.obj for entry in self._registry.feed.cache(DEFINITIONS).items(DEFINITIONS.registry_prefix))
        definitions = [definition for definition in cached if not request.name or is_named(definition, request.name)]
        bare = [
            CustomResourceDefinition(
                metadata={"name": definition.metadata.name}, spec=definition.spec, status=definition.status
            )
            for definition in definitions
        ]
        return pb.DefinitionsResponse(definitions=[pack(definition) for definition in bare])

    @unary_handler
    async def ReadElsewhere(
        self, request: pb.ReadElsewhereRequest, context: grpc.aio.ServicerContext
    ) -> pb.ReadElsewhereResponse:
        """Forward a GET request to an extension API server."""
        user = self._caller(context)
        if self._registry.extension_servers is None:
            raise errors.NotFound("this apiserver cannot reach extension API servers: set --rest-listen")
        return pb.ReadElsewhereResponse(body=await self._registry.extension_servers.read(request.path, user))

    @unary_handler
    async def Version(self, request: pb.VersionRequest, context: grpc.aio.ServicerContext) -> pb.VersionResponse:
        """The versions of knarr and of the Kubernetes API."""
        self._authenticate(context)
        return pb.VersionResponse(version=VERSION, kubernetes=KUBERNETES)

    @unary_handler
    async def OpenPage(self, request: pb.OpenPageRequest, context: grpc.aio.ServicerContext) -> pb.OpenPageResponse:
        """Start the web UI if it is not running yet, and return a sign-in secret for the caller's browser."""
        user = self._caller(context)
        if self._page is None:
            raise errors.NotImplementedYet("this apiserver does not serve the web UI: set --ui-listen")
        address, secret = await self._page.invite(user, request.owner if request.HasField("owner") else None)
        return pb.OpenPageResponse(address=address, secret=secret, machine=gethostname(), boot_id=boot_id())

    @unary_handler
    async def WorkloadImages(
        self, request: pb.WorkloadImagesRequest, context: grpc.aio.ServicerContext
    ) -> pb.WorkloadImagesResponse:
        """List the images that the cluster's workloads use."""
        feed = self._registry.feed
        if not self._caller(context).node:
            self._authorize(context, "watch", PODS, "")
        if request.wait:
            await wait_for_change(feed, request.known)
        else:
            await self._registry.has_caught_up(feed.revision)
        return pb.WorkloadImagesResponse(images=sorted(workload_images(feed)))

    def _kind(self, type_: pb.TypeRef) -> Kind:
        """Look up the requested kind.

        Raises NotFound if it is unknown, for example because its CRD was just deleted.
        """
        try:
            return self._registry.feed.kinds.by_kind(type_.api_version, type_.kind)
        except UnknownKind as err:
            raise errors.NotFound(str(err)) from err

    def _unpack(self, packed: AnyMessage) -> tuple[Any, Kind]:
        """Unpack a protobuf Any, and return the object and its kind. Raises BadRequest."""
        name = packed.type_url.rpartition("/")[2]
        try:
            kinds = self._registry.feed.kinds
            obj = kinds.object_class(name).FromString(packed.value)
            return obj, kinds.by_message(obj)
        except KeyError as err:
            raise errors.BadRequest(
                f"the object has unknown type {packed.type_url!r}; Resources lists the types"
            ) from err
        except UnknownKind as err:
            raise errors.BadRequest(str(err)) from err
        except ProtobufError as err:
            raise errors.BadRequest(f"the object is not a {name}: {err}") from err
