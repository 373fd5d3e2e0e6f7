"""Collects the resource usage of nodes and pods from the kubelets, as objects of metrics.k8s.io."""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Mapping
from fractions import Fraction
from typing import Any

from knarr.concurrency.tasks import gather
from knarr.control.api import errors
from knarr.control.api.cluster.nodes import HOLLOW
from knarr.control.api.formats.quantity import format_value
from knarr.control.api.kind import Kind
from knarr.control.apiserver.kubelets import Kubelet
from knarr.control.apiserver.nodes.relay import NODES, PODS, NodeRelay
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import key_of
from knarr.protos.k8s.core_v1_pb2 import Node, Pod
from knarr.protos.k8s.metrics_v1_pb2 import NodeMetrics, PodMetrics
from knarr.protos.k8s.resource_pb2 import Quantity
from knarr.protos.knarr import node_pb2 as pb

log = logging.getLogger(__name__)

INTERVAL_S = 5.0
"""How long a response is cached, in seconds. A node measures CPU time between two requests, so frequent requests
would make that interval too short to be meaningful."""
TIMEOUT_S = 5.0


class UsageCollector:
    """Fetches resource usage from all nodes concurrently, and caches it for a few seconds."""

    def __init__(
        self,
        nodes: Callable[[], Iterable[Node]],
        pod_of: Callable[[str, str], Pod | None],
        kubelet_of: Callable[[Node], Kubelet],
    ) -> None:
        """Create a collector. ``pod_of(namespace, name)`` looks up a pod."""
        self._nodes = nodes
        self._pod_of = pod_of
        self._kubelet_of = kubelet_of
        self._responses: dict[str, pb.StatsResponse] = {}
        self._fetched_at = -INTERVAL_S
        self._fetch_lock = asyncio.Lock()

    async def objects(self, kind: Kind) -> list[Any]:
        """All NodeMetrics or PodMetrics. A node that does not respond is omitted, with its pods."""
        async with self._fetch_lock:
            if time.monotonic() - self._fetched_at >= INTERVAL_S:
                nodes = [node for node in self._nodes() if HOLLOW not in node.metadata.labels]
                responses = await gather([self._fetch(node) for node in nodes])
                names = (node.metadata.name for node in nodes)
                self._responses = {name: response for name, response in zip(names, responses, strict=True) if response}
                self._fetched_at = time.monotonic()
        objects: list[Any]
        if kind.kind == "NodeMetrics":
            objects = [self._node_metrics(node) for node in self._nodes() if node.metadata.name in self._responses]
        else:
            objects = [self._pod_metrics(pod) for response in self._responses.values() for pod in response.pods]
        # Convert the objects to the API version that the client has requested.
        return [kind.message.FromString(obj.SerializeToString()) for obj in objects]

    async def _fetch(self, node: Node) -> pb.StatsResponse | None:
        try:
            return await self._kubelet_of(node).stats(TIMEOUT_S)
        except errors.ApiError as err:
            log.info("node does not report its usage", extra={"node": node.metadata.name, "cause": err.message})
            return None

    def _node_metrics(self, node: Node) -> NodeMetrics:
        metrics = node_metrics(node.metadata.name, self._responses[node.metadata.name].node)
        metrics.metadata.labels.update(node.metadata.labels)
        return metrics

    def _pod_metrics(self, stats: pb.PodStats) -> PodMetrics:
        """Build a PodMetrics object, copying the pod's labels so that label selectors work."""
        metrics = pod_metrics(stats)
        if pod := self._pod_of(stats.namespace, stats.name):
            metrics.metadata.labels.update(pod.metadata.labels)
        return metrics


class Usage(UsageCollector):
    """A UsageCollector that looks up nodes and pods in the API server's watch caches."""

    def __init__(self, feed: Feed, relay: NodeRelay) -> None:
        super().__init__(
            lambda: [item.obj for item in feed.cache(NODES).items(NODES.registry_prefix)],
            lambda namespace, name: feed.cache(PODS).get(key_of(PODS, namespace, name)),
            relay.kubelet_of,
        )


def node_metrics(name: str, usage: pb.Usage) -> NodeMetrics:
    """The NodeMetrics for a node's usage."""
    metrics = NodeMetrics()
    metrics.metadata.name = name
    _stamp(metrics, [usage])
    _fill(metrics.usage, usage)
    return metrics


def pod_metrics(stats: pb.PodStats) -> PodMetrics:
    """The PodMetrics for a pod's usage, by container."""
    metrics = PodMetrics()
    metrics.metadata.name, metrics.metadata.namespace = stats.name, stats.namespace
    _stamp(metrics, [container.usage for container in stats.containers])
    for container in stats.containers:
        _fill(metrics.containers.add(name=container.name).usage, container.usage)
    return metrics


def _stamp(metrics: NodeMetrics | PodMetrics, usages: Iterable[pb.Usage]) -> None:
    newest = max((usage.timestamp_ns for usage in usages), default=0)
    metrics.timestamp.seconds = metrics.metadata.creationTimestamp.seconds = newest // 10**9
    metrics.window.duration = int(INTERVAL_S * 10**9)


def _fill(resources: Mapping[str, Quantity], usage: pb.Usage) -> None:
    resources["cpu"].string = format_value(Fraction(usage.cpu_nano_cores, 10**9))
    resources["memory"].string = format_value(usage.memory_working_set_bytes, "binary")
