"""Fetches the diagnostic data that ``ctl why`` needs from the kubelets."""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

from knarr.control.api import errors, meta
from knarr.control.api.cluster.nodes import HOLLOW, host_address, runs_knarr_kubelet
from knarr.control.insight.cluster_view import ABSENT, ClusterView, NodeQuery
from knarr.protos.k8s.core_v1_pb2 import Node, Service
from knarr.protos.knarr import node_pb2, stream_pb2

if TYPE_CHECKING:
    from knarr.protos.calls_pb2 import NodeCall

QUERY_TIMEOUT_S = 3.0
"""Timeout for one round of queries, in seconds."""
PROBE_TIMEOUT_S = 7.0
"""The timeout for a test connection to an application, in seconds."""
ROUNDS = 4
"""The maximum number of rounds of node queries. One query's result may lead to further queries."""
QUERIES_MAX = 800
HOSTS_MAX = 50
"""The maximum number of hosts to ask for a Service's recent clients."""


class Kubelets(Protocol):
    """Calls the unary RPCs of node.proto."""

    @property
    def call(self) -> NodeCall:
        """A function that calls one node's kubelet, as in ``await call(node, rpc, request)``. It raises ApiError."""

    async def callers(self, nodes: Sequence[Node], request: node_pb2.CallersRequest) -> list[node_pb2.CallersResponse]:
        """Call the Callers RPC on several nodes, and return the responses that arrive in time."""


def timeout_of(question: NodeQuery) -> float:
    """How many seconds a query may take."""
    return PROBE_TIMEOUT_S if question.port else QUERY_TIMEOUT_S


def node_of(question: NodeQuery, cluster: ClusterView) -> Node | None:
    """Return the node that runs the queried pod, or None if the node is unknown or not ready."""
    pod = cluster.peek("pods", f"{question.namespace}/{question.name}")
    node: Node | None = cluster.peek("nodes", pod.spec.nodeName) if pod is not None else None
    return node if node is not None and meta.condition_is(node.status.conditions, "Ready") else None


async def run_query(question: NodeQuery, cluster: ClusterView, kubelets: Kubelets, with_files: bool) -> object:
    """Run a node query and return its result, or None if no result is available. Log queries are not handled here.

    ``with_files`` says whether the user may see information about a container's files. Raises ApiError.
    """
    if question.topic in ("callers", "listener"):
        service = cluster.peek("services", f"{question.namespace}/{question.name}")
        nodes = [*filter(_can_be_queried, cluster.visible("nodes") or ())]
        if service is None:
            return None
        if question.topic == "callers":
            return await _callers(service, nodes, kubelets)
        return await _probe_listener(question, service, nodes, kubelets)
    node = node_of(question, cluster)
    if node is None or not _can_be_queried(node):
        return None
    if question.topic == "probe":
        request = node_pb2.ProbeRequest(namespace=question.namespace, pod=question.name, port=question.port)
        request.protocol = question.protocol
        request.host = question.host
        request.path = question.path
        return await kubelets.call(node, "Probe", request)
    target = stream_pb2.ContainerRef(namespace=question.namespace, pod=question.name, container=question.container)
    if question.topic == "container":
        return await kubelets.call(node, "Inspect", node_pb2.InspectRequest(target=target, with_files=with_files))
    try:
        return (await kubelets.call(node, "Sockets", target)).sockets
    except errors.NotFound, errors.BadRequest:
        return ABSENT


async def _probe_listener(question: NodeQuery, service: Service, nodes: Sequence[Node], kubelets: Kubelets) -> object:
    if service.spec.clusterIP in ("", "None"):
        return None
    request = node_pb2.ProbeRequest(cluster_ip=service.spec.clusterIP, port=question.port)
    for node in nodes:
        if question.node in ("", node.metadata.name):
            with suppress(errors.Unavailable):
                return await kubelets.call(node, "Probe", request)
    return None


async def _callers(service: Service, nodes: Sequence[Node], kubelets: Kubelets) -> list[node_pb2.Caller] | None:
    """Collect a Service's recent clients from the hosts, each of which tracks only its own connections."""
    balancer_ips = [entry.ip for entry in service.status.loadBalancer.ingress]
    addresses = [
        address for address in (*service.spec.clusterIPs, *service.spec.externalIPs, *balancer_ips) if "." in address
    ]
    hosts = [*{host_address(node): node for node in nodes}.values()][:HOSTS_MAX]
    responses = await kubelets.callers(hosts, node_pb2.CallersRequest(addresses=addresses))
    return [caller for response in responses for caller in response.callers] if responses else None


def _can_be_queried(node: Node) -> bool:
    is_ready = meta.condition_is(node.status.conditions, "Ready")
    return is_ready and runs_knarr_kubelet(node) and HOLLOW not in node.metadata.labels
