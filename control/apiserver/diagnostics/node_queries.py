"""Query kubelets for the runtime data that ``ctl why`` needs, such as logs, listening sockets and probe results.

Each query requires a permission that would also let the user get the same data directly. Probes connect only to sandbox
addresses and cluster IPs, which users cannot choose freely. If a node is not ready, times out or does not run knarr's
kubelet, the explanation is built without that node's data.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from google.protobuf.message import Message

from knarr.concurrency.offload import compute
from knarr.concurrency.tasks import gather
from knarr.control.api import errors
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.auth.authorization import is_allowed
from knarr.control.apiserver.diagnostics.snapshots import current_snapshot
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.kubelets import GrpcKubelet, Kubelet
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.requests.request import Attributes
from knarr.control.insight.cluster_view import TOPICS, ClusterView, NodeQuery, log_lines, log_request
from knarr.control.insight.node_queries import QUERIES_MAX, QUERY_TIMEOUT_S, ROUNDS, node_of, run_query, timeout_of
from knarr.protos.k8s.core_v1_pb2 import Node
from knarr.protos.knarr import node_pb2


async def explain_with_node_data[T](
    registry: Registry, user: User, explain: Callable[[ClusterView], T], passive: bool = False
) -> T:
    """Run ``explain`` on the objects that ``user`` may read, fetching data from the nodes as needed.

    If ``passive`` is true, the nodes do not connect to applications.
    """
    results = dict[NodeQuery, Any]()
    denied = set[str]()
    cluster = current_snapshot(registry, None)

    def run_explanation() -> tuple[T, list[NodeQuery]]:
        cluster = current_snapshot(registry, user)  # a new one: an interrupted explanation leaves the old one half read
        cluster.is_passive = passive
        cluster.denied.update(denied)
        cluster.responses.update(results)
        return explain(cluster), list(cluster.questions)

    async def fetch(question: NodeQuery) -> None:
        if not _is_permitted(registry, user, question, *TOPICS[question.topic]):
            denied.add(question.topic)
            return
        with suppress(errors.ApiError, TimeoutError):
            async with asyncio.timeout(timeout_of(question)):
                results[question] = await _run_query(registry, user, cluster, question)

    for _ in range(ROUNDS):
        result, questions = await compute(run_explanation)
        questions = questions[: QUERIES_MAX - len(results)]
        if not questions:
            return result
        results.update(dict.fromkeys(questions))
        await gather([fetch(question) for question in questions])
    return (await compute(run_explanation))[0]


def _is_permitted(registry: Registry, user: User, question: NodeQuery, verb: str, resource: str) -> bool:
    plural, _, subresource = resource.partition("/")
    name = "" if question.topic == "callers" else question.name
    return is_allowed(user, Attributes.of(verb, by_name(plural), question.namespace, name, subresource), registry.feed)


async def _run_query(registry: Registry, user: User, cluster: ClusterView, question: NodeQuery) -> object:
    if question.topic.endswith("log"):
        kubelet = _kubelet(registry, node_of(question, cluster))
        return log_lines(b"".join([chunk.data async for chunk in kubelet.log(log_request(question))]))
    with_files = _is_permitted(registry, user, question, "create", "pods/exec")
    return await run_query(question, cluster, _GrpcKubelets(registry), with_files)


class _GrpcKubelets:
    """Makes diagnostic calls to kubelets over gRPC. Implements ``insight.node_queries.Kubelets``."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry

    async def call(self, node: Node, rpc: str, request: Message, timeout_s: float | None = None) -> Any:
        if not isinstance(kubelet := _kubelet(self._registry, node), GrpcKubelet):
            raise errors.Unavailable("the node does not run knarr's kubelet")
        return await kubelet.call(lambda stub: getattr(stub, rpc)(request, timeout=timeout_s))

    async def callers(self, nodes: Sequence[Node], request: node_pb2.CallersRequest) -> list[node_pb2.CallersResponse]:
        responses = []

        async def fetch(node: Node) -> None:
            with suppress(errors.ApiError):
                responses.append(await self.call(node, "Callers", request, QUERY_TIMEOUT_S - 1))

        await gather([fetch(node) for node in nodes])
        return responses


def _kubelet(registry: Registry, node: Node | None) -> Kubelet:
    """The kubelet of a node. Raises Unavailable."""
    try:
        if node is not None and registry.kubelet_of is not None:
            return registry.kubelet_of(node)
    except errors.BadRequest:  # the node is hollow
        pass
    raise errors.Unavailable("the node has no reachable kubelet")
