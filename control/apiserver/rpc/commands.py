"""Runs ctl's short commands on the server: the RPCs of protos/knarr/answers.proto.

It uses ctl's own functions (``control/commands``) with an in-process client, so each call is authorized, audited and
journaled as if it had come over the network. If the first response is an error, ctl runs the command itself, so this
module need not explain what is wrong with a request.
"""

import asyncio
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Any

from grpc.aio import ServicerContext as Call

from knarr.concurrency.offload import compute
from knarr.control.api import errors
from knarr.control.api.describers import common
from knarr.control.api.formats.selector_parser import name_selector
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_class
from knarr.control.api.serialization.encode import to_json, without_managed_fields
from knarr.control.apiserver.objects.reader import select
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.rpc.decorators import stream_handler, unary_handler
from knarr.control.apiserver.rpc.tables import kinds_named
from knarr.control.commands.listing import list_all
from knarr.control.commands.messages import FORCE_WARNING, format_api_error, format_deleted, format_name
from knarr.control.commands.output import json_text, list_of, to_yaml
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta
from knarr.protos.knarr import answers_pb2 as pb
from knarr.protos.knarr.cluster_pb2_grpc import ClusterServicer
lazy from knarr.control.api.codec import DecodeError
lazy from knarr.control.api.serialization.documents import parse_manifests
lazy from knarr.control.client import Client
lazy from knarr.control.commands.apply import CLIENT_SIDE_MANAGER, apply_one
lazy from knarr.control.commands.describe import describe_object

if TYPE_CHECKING:
    from knarr.control.api.serialization.documents import Manifest

OBJECTS_MAX = 200
"""The maximum number of objects that the server formats, since other requests wait in the meantime."""

KindsAndObjects = list[tuple[Kind, Any]]


class CommandServicer(ClusterServicer):
    """Implements the gRPC methods that run ctl commands on the server."""

    _registry: Registry

    @unary_handler
    async def Documents(self, request: pb.DocumentsRequest, context: Call) -> pb.DocumentsResponse:
        """Return the requested objects formatted as YAML, JSON or names."""
        warnings = _Warnings()
        limit = 0 if request.form == "name" else OBJECTS_MAX
        objects, is_single = await _read(self._registry, _client(self, context, warnings), request, limit)
        text = await compute(_text, objects, request.form, request.with_owners, is_single)
        return pb.DocumentsResponse(text=text, warnings=warnings.all)

    @unary_handler
    async def Describe(self, request: pb.DescribeRequest, context: Call) -> pb.DescribeResponse:
        """Return the output of ``ctl describe``. Events are included only when a single object is described."""
        warnings = _Warnings()
        client = _client(self, context, warnings)
        objects, _ = await _read(self._registry, client, request)
        response = pb.DescribeResponse(mark=secrets.token_hex(8))
        token = common.mark.set(response.mark)
        try:
            for kind, obj in objects:
                response.descriptions.add(lines=await describe_object(client, kind, obj, len(objects) == 1, compute))
                await asyncio.sleep(0)
        finally:
            common.mark.reset(token)
        response.warnings.extend(warnings.all)
        return response

    @stream_handler
    async def Apply(self, request: pb.ApplyRequest, context: Call) -> AsyncGenerator[pb.Said]:
        """Create or update objects from manifests."""
        warnings = _Warnings()
        client = _client(self, context, warnings, CLIENT_SIDE_MANAGER)
        for kind, manifest in await compute(_parse_manifests, request):
            try:
                _, action = await apply_one(client, manifest, "none", compute)
            except errors.Unavailable:
                raise
            except errors.ApiError as err:
                yield pb.Said(err=f"{format_api_error(err)}\n", failed=True)
            else:
                yield pb.Said(out=f"{format_name(kind, manifest.obj.metadata.name)} {action}\n", err=warnings.new())

    @stream_handler
    async def Remove(self, request: pb.RemoveRequest, context: Call) -> AsyncGenerator[pb.Said]:
        """Delete objects, and keep the stream open until they are gone."""
        warnings = _Warnings()
        client = _client(self, context, warnings)
        targets = await _targets(self._registry, client, request)
        if request.force or not targets:
            yield pb.Said(err=f"{FORCE_WARNING if targets else 'No resources found'}\n")
        grace_s = request.grace_period_seconds if request.HasField("grace_period_seconds") else None
        deleted_objects = []
        for kind, namespace, name in targets:
            try:
                obj = await client.delete(kind.message, name, namespace, grace_s, "Background")
            except errors.Unavailable:
                raise
            except errors.ApiError as err:
                if not (request.ignore_not_found and isinstance(err, errors.NotFound)):
                    yield pb.Said(err=f"{format_api_error(err)}\n", failed=True)
                continue
            deleted_objects.append((kind, obj.metadata))
            line = format_deleted(kind, name, request.force, request.names_only)
            yield pb.Said(out=f"{line}\n", err=warnings.new())
        if request.wait and not request.force:
            for kind, metadata in deleted_objects:
                await _wait_for_deletion(self._registry, kind, metadata)


class _LoopbackStub:
    """An in-process stub of the service, which makes its calls as the caller of ``context``."""

    def __init__(self, service: CommandServicer, context: Call) -> None:
        self._service = service
        self._context = context

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        """Return a function that calls the unary RPC ``name`` in-process and raises ApiError on failure."""
        handle = getattr(type(self._service), name).within
        return lambda request, **options: handle(self._service, request, self._context)


class _Warnings:
    """Collects the warnings from a command's API calls, without duplicates."""

    def __init__(self) -> None:
        self.all: list[str] = []
        self._sent = 0

    def add(self, text: str) -> None:
        """Record a warning from an API call."""
        if text not in self.all:
            self.all.append(text)

    def new(self) -> str:
        """The lines to print for the warnings that were added since the last call."""
        start, self._sent = self._sent, len(self.all)
        return "".join(f"Warning: {text}\n" for text in self.all[start:])


def _client(service: CommandServicer, context: Call, warnings: _Warnings, field_manager: str = "") -> Client:
    """A client with the caller's permissions."""
    return Client("", service=_LoopbackStub(service, context), warn=warnings.add, field_manager=field_manager)


async def _read(
    registry: Registry, client: Client, request: pb.DocumentsRequest | pb.DescribeRequest, limit: int = OBJECTS_MAX
) -> tuple[KindsAndObjects, bool]:
    """Fetch the requested objects. Return (kind, object) pairs, and whether a single object was requested by name.

    Raises BadRequest if a list has more than ``limit`` objects, and ApiError if a read fails.
    """
    by_kind: dict[Kind, list[Any]] = {}
    requests = 0
    for resource in request.wanted:
        for kind in kinds_named(registry, resource.type):
            if kind in by_kind and not resource.names:  # by another of its names
                continue
            requests += 1
            namespace = request.namespace if kind.namespaced else ""
            objects = by_kind.setdefault(kind, [])
            for name in resource.names:
                objects.append(await client.get(kind.message, name, namespace))
            if not resource.names:
                selectors = request.label_selector, request.field_selector
                page = await client.list(kind.message, namespace, *selectors, limit=limit)
                if page.continue_token:
                    raise errors.BadRequest(f"more than {limit} objects: list them, and format them in the client")
                objects += page.items
    is_single = requests == 1 and len(request.wanted[0].names) == 1
    return [(kind, obj) for kind, objects in by_kind.items() for obj in objects], is_single


def _text(objects: KindsAndObjects, form: str, with_owners: bool, is_single: bool) -> str:
    """Format objects as "yaml", "json", "name" or "data". Raises BadRequest for any other format."""
    if form == "name":
        return "".join(f"{format_name(kind, obj.metadata.name)}\n" for kind, obj in objects)
    items = [to_json(obj) if with_owners else without_managed_fields(obj) for _, obj in objects]
    document = items[0] if is_single else list_of(items)
    if form == "yaml":
        return to_yaml(document)
    if form not in ("json", "data"):
        raise errors.BadRequest(f"unknown form {form!r}: use yaml, json, name or data")
    return json_text(document, 4) + "\n" if form == "json" else json_text(document)


def _parse_manifests(request: pb.ApplyRequest | pb.RemoveRequest) -> list[tuple[Kind, Manifest]]:
    """Parse the request's manifests and default their namespaces.

    Raises BadRequest for invalid or unsupported objects.
    """
    try:
        manifests = [manifest for text in request.manifests for manifest in parse_manifests(text)]
    except DecodeError as err:
        raise errors.BadRequest(str(err)) from err
    pairs = [(_require_supported(by_class(manifest.obj)), manifest) for manifest in manifests]
    for kind, manifest in pairs:
        obj = manifest.obj
        own = obj.metadata.namespace
        if not kind.namespaced:
            obj.metadata.namespace = ""
        elif own and request.is_namespace_given and own != request.namespace:
            raise errors.BadRequest(f"{format_name(kind, obj.metadata.name)} is in the namespace {own}")
        elif not own:
            obj.metadata.namespace = request.namespace
    if not pairs:
        raise errors.BadRequest("no objects")
    return pairs


def _require_supported(kind: Kind | None) -> Kind:
    """Return ``kind``. Raises BadRequest for unknown kinds, CRDs and Nodes, which ctl must handle itself."""
    if kind is None or kind.native in ("CustomResourceDefinition", "Node"):
        raise errors.BadRequest(f"ctl must do this itself for objects of kind {kind.kind if kind else 'unknown'}")
    return kind


async def _targets(registry: Registry, client: Client, request: pb.RemoveRequest) -> list[tuple[Kind, str, str]]:
    """Kind, namespace and name of the objects to delete. Raises an ApiError if something is wrong with the request."""
    has_selectors = bool(request.label_selector or request.field_selector or request.everything)
    if request.manifests:
        if has_selectors:
            raise errors.BadRequest("selectors cannot be combined with manifests")
        manifests = await compute(_parse_manifests, request)
        return [(kind, manifest.obj.metadata.namespace, manifest.obj.metadata.name) for kind, manifest in manifests]
    targets: dict[tuple[Kind, str, str], None] = {}
    for resource in request.wanted:
        if has_selectors == bool(resource.names):
            raise errors.BadRequest("specify either names or selectors")
        for kind in map(_require_supported, kinds_named(registry, resource.type)):
            namespace = request.namespace if kind.namespaced else ""
            selected = [(kind, namespace, name) for name in resource.names]
            if has_selectors:
                objects = await list_all(client, kind, namespace, request.label_selector, request.field_selector)
                selected = [(kind, obj.metadata.namespace, obj.metadata.name) for obj in objects]
            targets.update(dict.fromkeys(selected))
    return list(targets)


async def _wait_for_deletion(registry: Registry, kind: Kind, metadata: ObjectMeta) -> None:
    """Wait until the object with the given UID no longer exists."""
    selection = select(kind, metadata.namespace, "", name_selector(metadata.name))
    while True:
        page = await registry.list(selection)
        if not any(obj.metadata.uid == metadata.uid for obj in page.items):
            return
        try:
            async with aclosing(registry.watch(selection, str(page.revision), False, False)) as events:
                async for event in events:
                    if event.type == "DELETED":
                        break
        except errors.Expired:
            continue
