"""Explains the objects of clusters whose API server cannot: those of any other Kubernetes cluster.

The functions of ``control.insight`` do the work, with the objects that the user may list. What they cannot know there
is why an object is gone, in which situation the scheduler chose a node, and the sockets and callers of pods.
"""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from control.api.gateway.names import GROUP as GATEWAY_API
from control.api.gateway.names import is_gateway_service
from control.api.kind import Kind
from control.api.kinds import KNOWN, by_kind
from control.client import Client, errors
from control.insight.gatewayapi import gateway_kind
from control.insight.overview import overview
from control.insight.tree import tree as grow
from control.insight.why import why as explain
from control.insight.world import World, log_lines, log_request
from ctl.objects.learning import learn_gateway_api
from knarr.rpc.calls import finish
from protos.knarr import insight_pb2 as pb

PAGE = 500
AT_ONCE = 8
"""How many kinds are listed at the same time."""
LOGS_MAX = 50
WITHOUT_OWNER = ("Event", "Lease", "Endpoints")
LEADING = ("Service", "Ingress")
"""The kinds whose tree shows the way of a request, not what they own."""


def _read(client: Client, kind: Kind, namespace: str) -> Sequence[Any] | None:
    """The objects of a kind, as ``World`` reads them."""
    objects: list[Any] = []
    token = ""
    try:
        while True:
            page = finish(client.list(kind.message, namespace, limit=PAGE, continue_token=token))
            objects += page.items
            if not (token := page.continue_token):
                return objects
    except errors.Forbidden:
        return None
    except errors.NotFound:  # the cluster does not have this kind
        return ()


def _may_be_owned(kind: Kind, namespace: str) -> bool:
    """Whether objects of this kind may belong to an object in the namespace, or to one without."""
    return kind.native not in WITHOUT_OWNER and (kind.namespaced or not namespace)


async def why(client: Client, wanted: pb.ObjectRef) -> pb.WhyResponse:
    """Why an object is as it is; without a name, all problems. ``client`` blocks. Raises ApiError."""
    world = World(lambda kind, namespace: _read(client, kind, namespace), time.time())
    kind = by_kind(wanted.api_version, wanted.kind) if wanted.kind else None
    obj = await client.get(kind.message, wanted.name, wanted.namespace) if kind and wanted.name else None
    if kind is None or kind.group == GATEWAY_API:
        await learn_gateway_api(client)

    def explained() -> pb.WhyResponse:
        if obj is None:
            return overview(world, wanted.namespace, kind.resource if kind else "")
        return explain(obj, world, None, [each.resource for each in KNOWN.stored() if each.namespaced])

    explained()
    for question in [each for each in world.questions if each.topic.endswith("log")][:LOGS_MAX]:
        with suppress(errors.ApiError):
            chunks = [chunk.data async for chunk in client.log(log_request(question))]
            world.answers[question] = log_lines(b"".join(chunks))
    return explained()


async def tree(client: Client, wanted: pb.ObjectRef) -> pb.TreeResponse:
    """The objects that an object owns or leads to. ``client`` blocks. Raises ApiError."""
    obj = await client.get(by_kind(wanted.api_version, wanted.kind).message, wanted.name, wanted.namespace)
    is_routing = wanted.kind in LEADING or bool(gateway_kind(obj))
    if gateway_kind(obj) or (wanted.kind == "Service" and is_gateway_service(obj)):
        await learn_gateway_api(client)
    kinds = [kind for kind in KNOWN.stored() if not is_routing and _may_be_owned(kind, wanted.namespace)]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        listings = pool.map(lambda kind: _read(client, kind, wanted.namespace), kinds)
        known = dict(zip(kinds, listings, strict=True))

    def read(kind: Kind, namespace: str) -> Sequence[Any] | None:
        return known[kind] if kind in known and namespace == wanted.namespace else _read(client, kind, namespace)

    return pb.TreeResponse(root=grow(obj, World(read, time.time()), [kind.resource for kind in kinds]))
