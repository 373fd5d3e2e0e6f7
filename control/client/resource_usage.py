"""Reads NodeMetrics and PodMetrics from metrics.k8s.io/v1, or from v1beta1 if the cluster does not have v1."""

from knarr.control.api import errors
from knarr.control.client.client import Client
from knarr.protos.k8s import metrics_v1beta1_pb2 as older
from knarr.protos.k8s.metrics_v1_pb2 import NodeMetrics, PodMetrics


async def list_usage[MetricsT: (NodeMetrics, PodMetrics)](
    client: Client, cls: type[MetricsT], namespace: str = "", labels: str = ""
) -> list[MetricsT]:
    """List the metrics that match the label selector. Raises NotFound if the cluster has neither version."""
    try:
        return (await client.list(cls, namespace, label_selector=labels)).items
    except errors.NotFound:
        page = await client.list(getattr(older, cls.__name__), namespace, label_selector=labels)
        return [cls.FromString(item.SerializeToString()) for item in page.items]


async def get_usage[MetricsT: (NodeMetrics, PodMetrics)](
    client: Client, cls: type[MetricsT], name: str, namespace: str = ""
) -> MetricsT:
    """Return the metrics of one node or pod. Raises NotFound."""
    try:
        return await client.get(cls, name, namespace=namespace)
    except errors.NotFound:
        item = await client.get(getattr(older, cls.__name__), name, namespace=namespace)
        return cls.FromString(item.SerializeToString())
