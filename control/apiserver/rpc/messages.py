"""Converts between the messages of the gRPC service and the values of the registry."""

from collections.abc import Sequence
from typing import Any, Protocol

import grpc
from google.protobuf.message import Message

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.admission.warnings import deprecations
from knarr.control.api.kind import Kind
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.objects.reader import Event, Listing
from knarr.control.apiserver.objects.registry import DeleteOptions
from knarr.control.apiserver.store.cache import pack
from knarr.protos.knarr import cluster_pb2 as pb

PROPAGATION = {
    pb.DeleteOptions.PROPAGATION_UNSPECIFIED: "",
    pb.DeleteOptions.BACKGROUND: "Background",
    pb.DeleteOptions.FOREGROUND: "Foreground",
    pb.DeleteOptions.ORPHAN: "Orphan",
}
EVENT_TYPES: dict[str, Any] = {
    name: pb.WatchEvent.Type.Value(name) for name in ("ADDED", "MODIFIED", "DELETED", "BOOKMARK")
}


def object_response(obj: Message, warnings: Sequence[str] = ()) -> pb.Object:
    return pb.Object(object=pack(obj), warnings=warnings)


def list_response(listing: Listing, kind: Kind) -> pb.ListResponse:
    check_budget(len(listing.items))
    return pb.ListResponse(
        items=[pack(item) for item in listing.items],
        resource_version=str(listing.revision),
        continue_token=listing.continue_token,
        remaining_item_count=listing.remaining,
        warnings=deprecations(kind),
    )


def watch_event(event: Event) -> pb.WatchEvent:
    packed = None
    if event.change is not None:
        packed = event.change.packed(deleted=event.type == "DELETED")
    elif event.initial is not None:
        packed = pack(event.initial)
    return pb.WatchEvent(
        type=EVENT_TYPES[event.type],
        object=packed,
        resource_version=str(event.revision),
        initial_events_end=event.initial_end,
    )


class _WriteRequest(Protocol):
    @property
    def field_manager(self) -> str: ...


def as_writer(user: User, request: _WriteRequest, context: grpc.aio.ServicerContext) -> User:
    """Return ``user`` with the request's field manager, which defaults to the product name in the user agent."""
    if name := request.field_manager:
        # These are ctl's managers. kubectl has no gRPC, so the journal must not name it as the program.
        return user.using("" if name == "ctl" or name.startswith("kubectl") else name, name)
    return user.using("", str(dict(context.invocation_metadata() or ()).get("user-agent", "")).partition("/")[0])


def delete_options(options: pb.DeleteOptions) -> DeleteOptions:
    grace_s = options.grace_period_seconds if options.HasField("grace_period_seconds") else None
    propagation = PROPAGATION.get(options.propagation, "")
    preconditions = {"uid": options.uid, "resourceVersion": options.resource_version}
    as_sent = {
        "gracePeriodSeconds": grace_s,
        "propagationPolicy": propagation or None,
        "preconditions": {name: value for name, value in preconditions.items() if value} or None,
    }
    as_sent = {name: value for name, value in as_sent.items() if value is not None}
    return DeleteOptions(grace_s, propagation, options.uid, options.resource_version, options.dry_run, as_sent)


def describe_resource(kind: Kind) -> pb.Resource:
    return pb.Resource(
        type=pb.TypeRef(api_version=kind.api_version, kind=kind.kind),
        plural=kind.plural,
        singular=kind.singular,
        short_names=kind.short_names,
        namespaced=kind.namespaced,
        subresources=kind.subresources,
        categories=kind.categories,
        message=kind.message.DESCRIPTOR.full_name,
    )
