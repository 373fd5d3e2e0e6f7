"""Client-side ``why`` and ``tree``, for Kubernetes clusters whose API server does not provide them.

The functions of ``control/insight`` do the work, with the objects that the user may list. They cannot determine why an
object was deleted, or the state in which the scheduler chose a node. Sockets, probes and callers need knarr's kubelet,
and the permission to get ``nodes/proxy``.
"""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cache, partial
from typing import Any

from google.protobuf.message import Message

from knarr.control.api.gateway.names import GROUP as GATEWAY_API
from knarr.control.api.gateway.names import is_gateway_service
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KNOWN, by_kind
from knarr.control.client import Client, errors
from knarr.control.insight.cluster_view import ClusterView, NodeQuery, Read, log_lines, log_request
from knarr.control.insight.gatewayapi import gateway_kind
from knarr.control.insight.node_queries import ROUNDS, run_query, timeout_of
from knarr.control.insight.overview import overview
from knarr.control.insight.tree import tree as grow
from knarr.control.insight.why import why as explain
from knarr.ctl.client.objects.discovery import discover_gateway_api, discover_kinds
from knarr.protos.k8s.authorization_v1_pb2 import SubjectAccessReview
from knarr.protos.k8s.core_v1_pb2 import Node
from knarr.protos.knarr import insight_pb2 as pb
from knarr.protos.knarr import node_pb2
from knarr.rpc.blocking_client import run_blocking

PAGE = 500
CONCURRENCY = 8
"""How many kinds are listed at the same time."""
CUSTOM_TIMEOUT_S = 10
"""The total time limit for listing all custom kinds. Kinds that are not listed in time are reported as not checked."""
LISTED_BY_NAMESPACE = ("Secret", "ConfigMap")
"""The kinds that are listed per namespace, because they are large and rarely needed when checking other namespaces."""
QUERIES_MAX = 200
WITHOUT_OWNER = ("Event", "Lease", "Endpoints")
ROUTING_KINDS = ("Service", "Ingress")
"""The kinds whose tree shows the path of a request instead of owned objects."""


def _read(client: Client, kind: Kind, namespace: str) -> Sequence[Any] | None:
    """List all objects of a kind, or return None if that is forbidden or if a custom kind cannot be listed."""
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
    except errors.ApiError:
        if not kind.custom:
            raise
        return None  # its conversion webhook or its aggregated API server may be down


def _overview_reader(client: Client, request: pb.WhyRequest) -> Read:
    """Return a reader that lists each kind only once, and has already listed the custom kinds concurrently."""
    deadline = time.monotonic() + CUSTOM_TIMEOUT_S

    @cache
    def fetch(kind: Kind, namespace: str) -> Sequence[Any] | None:
        if not kind.custom or kind.group == GATEWAY_API:
            return _read(client, kind, namespace)
        left_s = deadline - time.monotonic()
        return _read(client.with_timeout(left_s), kind, namespace) if left_s > 0 else None

    is_wide = request.with_other_namespaces and fetch(by_kind("v1", "Pod"), "") is not None

    @cache
    def read(kind: Kind, namespace: str) -> Sequence[Any] | None:
        everywhere = fetch(kind, "") if is_wide and kind.native not in LISTED_BY_NAMESPACE else None
        if everywhere is None:
            return fetch(kind, namespace)
        return [obj for obj in everywhere if namespace in ("", obj.metadata.namespace)]

    kinds = [kind for kind in KNOWN.stored() if kind.custom]
    namespaces = [request.object.namespace if kind.namespaced else "" for kind in kinds]
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        list(pool.map(read, kinds, namespaces))
    return read


def _is_custom_group(group: str) -> bool:
    """Return whether an API group may have custom resources. The metrics APIs cannot, as they store no objects."""
    return not group.endswith("metrics.k8s.io") and all(
        kind.group != group for kind in KNOWN.served() if not kind.custom
    )


def _may_be_owned(kind: Kind, namespace: str) -> bool:
    """Whether an owner in ``namespace``, or a cluster-scoped owner if it is empty, may own objects of this kind."""
    return kind.native not in WITHOUT_OWNER and (kind.namespaced or not namespace)


async def why(client: Client, request: pb.WhyRequest) -> pb.WhyResponse:
    """Explain an object's state, or list all problems if no name is given. ``client`` must be a blocking client."""
    ref = request.object
    read: Read = cache(partial(_read, client))
    allows = cache(partial(_allows, client))
    kind = by_kind(ref.api_version, ref.kind) if ref.kind else None
    obj = await client.get(kind.message, ref.name, ref.namespace) if kind and ref.name else None
    if kind is None:
        await discover_kinds(client, _is_custom_group)
        read = _overview_reader(client, request)
    elif kind.group == GATEWAY_API:
        await discover_gateway_api(client)

    results: dict[NodeQuery, Any] = {}
    for rounds_left in reversed(range(ROUNDS + 1)):
        # Each round needs a new view, because the previous view has cached its missing answers.
        cluster = ClusterView(read, time.time(), allows=allows)
        cluster.is_passive = request.passive
        cluster.responses = results
        if obj is None:
            response = overview(cluster, ref.namespace, kind.resource if kind else "", request.with_other_namespaces)
        else:
            response = explain(obj, cluster, None, [stored.resource for stored in KNOWN.stored() if stored.namespaced])
        questions = [*cluster.questions][: QUERIES_MAX - len(results)]
        if not (questions and rounds_left):
            break
        with ThreadPoolExecutor(CONCURRENCY) as pool:
            responses = pool.map(run_blocking, [_query(client, cluster, question) for question in questions])
            results.update(zip(questions, responses, strict=True))
    return response


def _allows(client: Client, account: str, verb: str, group: str, resource: str, namespace: str) -> bool:
    """Return whether a service account may perform an action, using a SubjectAccessReview."""
    groups = ["system:authenticated", "system:serviceaccounts", f"system:serviceaccounts:{account.split(':')[2]}"]
    attributes = {"verb": verb, "group": group, "resource": resource, "namespace": namespace}
    review = SubjectAccessReview(spec={"user": account, "groups": groups, "resourceAttributes": attributes})
    with suppress(errors.Forbidden):
        return run_blocking(client.create(review)).status.allowed
    return False


async def _query(client: Client, cluster: ClusterView, question: NodeQuery) -> object:
    """Run a diagnostic query against a node. Return None if the request fails."""
    with suppress(errors.ApiError):
        if question.topic.endswith("log"):
            return log_lines(b"".join([chunk.data async for chunk in client.log(log_request(question))]))
        # A user of the node proxy may also run commands in the containers.
        return await run_query(question, cluster, _NodeProxy(client.with_timeout(timeout_of(question))), True)
    return None


class _NodeProxy:
    """Calls the kubelets' diagnostic endpoints through the API server's node proxy."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def call(self, node: Node, rpc: str, request: Message) -> Any:
        path = f"/api/v1/nodes/{node.metadata.name}/proxy/knarr/{rpc}?request={request.SerializeToString().hex()}"
        try:
            return getattr(node_pb2, f"{rpc}Response").FromString(await self._client.read_bytes(path))
        except errors.NotFound as err:
            raise errors.Unavailable("the node's kubelet does not offer knarr's diagnostics") from err

    async def callers(self, nodes: Sequence[Node], request: node_pb2.CallersRequest) -> list[node_pb2.CallersResponse]:
        responses = []
        for node in nodes:
            with suppress(errors.ApiError):
                responses.append(await self.call(node, "Callers", request))
        return responses


async def tree(client: Client, ref: pb.ObjectRef) -> pb.TreeResponse:
    """Return the tree of objects that an object owns or routes to. ``client`` must be a blocking client."""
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
