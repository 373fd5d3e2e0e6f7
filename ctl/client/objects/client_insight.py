"""Client-side ``why`` and ``tree``, for Kubernetes clusters whose API server does not provide them.

The functions of ``control.insight`` do the work, with the objects that the user may list. They cannot determine why an
object was deleted, the state in which the scheduler chose a node, or the sockets and callers of pods.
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
from control.insight.cluster_view import ClusterView, log_lines, log_request
from control.insight.gatewayapi import gateway_kind
from control.insight.overview import overview
from control.insight.tree import tree as grow
from control.insight.why import why as explain
from ctl.client.objects.discovery import discover_gateway_api
from knarr.rpc.blocking_client import run_blocking
from protos.knarr import insight_pb2 as pb

PAGE = 500
CONCURRENCY = 8
"""How many kinds are listed at the same time."""
LOGS_MAX = 50
WITHOUT_OWNER = ("Event", "Lease", "Endpoints")
ROUTING_KINDS = ("Service", "Ingress")
"""The kinds whose tree shows the path of a request instead of owned objects."""


def _read(client: Client, kind: Kind, namespace: str) -> Sequence[Any] | None:
    """The objects of a kind, as ``ClusterView`` reads them."""
    objects: list[Any] = []
    token = ""
    try:
        while True:
            page = run_blocking(client.list(kind.message, namespace, limit=PAGE, continue_token=token))
            objects += page.items
            if not (token := page.continue_token):
                return objects
    except errors.Forbidden:
        return None
    except errors.NotFound:  # the cluster does not have this kind
        return ()


def _may_be_owned(kind: Kind, namespace: str) -> bool:
    """Whether an owner in ``namespace``, or a cluster-scoped owner if it is empty, may own objects of this kind."""
    return kind.native not in WITHOUT_OWNER and (kind.namespaced or not namespace)


async def why(client: Client, ref: pb.ObjectRef) -> pb.WhyResponse:
    """Explain an object's state; without a name, list all problems. ``client`` blocks. Raises ApiError."""
    cluster = ClusterView(lambda kind, namespace: _read(client, kind, namespace), time.time())
    kind = by_kind(ref.api_version, ref.kind) if ref.kind else None
    obj = await client.get(kind.message, ref.name, ref.namespace) if kind and ref.name else None
    if kind is None or kind.group == GATEWAY_API:
        await discover_gateway_api(client)

    def build_response() -> pb.WhyResponse:
        if obj is None:
            return overview(cluster, ref.namespace, kind.resource if kind else "")
        return explain(obj, cluster, None, [stored.resource for stored in KNOWN.stored() if stored.namespaced])

    build_response()
    for question in [query for query in cluster.questions if query.topic.endswith("log")][:LOGS_MAX]:
        with suppress(errors.ApiError):
            chunks = [chunk.data async for chunk in client.log(log_request(question))]
            cluster.responses[question] = log_lines(b"".join(chunks))
    return build_response()


async def tree(client: Client, ref: pb.ObjectRef) -> pb.TreeResponse:
    """The objects that an object owns or routes to. ``client`` blocks. Raises ApiError."""
    obj = await client.get(by_kind(ref.api_version, ref.kind).message, ref.name, ref.namespace)
    is_routing = ref.kind in ROUTING_KINDS or bool(gateway_kind(obj))
    if gateway_kind(obj) or (ref.kind == "Service" and is_gateway_service(obj)):
        await discover_gateway_api(client)
    kinds = [kind for kind in KNOWN.stored() if not is_routing and _may_be_owned(kind, ref.namespace)]
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        listings = pool.map(lambda kind: _read(client, kind, ref.namespace), kinds)
        known = dict(zip(kinds, listings, strict=True))

    def read(kind: Kind, namespace: str) -> Sequence[Any] | None:
        return known[kind] if kind in known and namespace == ref.namespace else _read(client, kind, namespace)

    return pb.TreeResponse(root=grow(obj, ClusterView(read, time.time()), [kind.resource for kind in kinds]))
