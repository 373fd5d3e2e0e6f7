"""Concise builders for nodes and pods."""

from collections.abc import Callable
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.formats.selectors import NOTHING, Selector
from knarr.control.scheduler.cache import Cache, record_of
from knarr.control.scheduler.decision import Decision, decide, with_cluster_state
from knarr.protos.k8s import core_v1_pb2 as core


@pytest.fixture
def node() -> Callable[..., core.Node]:
    """``node("n1", cpu="4", labels={...}, taints=["key=value:NoSchedule"], ready="True", unschedulable=False)``."""

    def make(
        name: str,
        cpu: str = "4",
        memory: str = "8Gi",
        pods: str = "110",
        labels: dict[str, str] | None = None,
        taints: tuple[str, ...] = (),
        ready: str = "True",
        unschedulable: bool = False,
    ) -> core.Node:
        status = {
            "allocatable": {"cpu": cpu, "memory": memory, "pods": pods},
            "conditions": [{"type": "Ready", "status": ready}],
        }
        spec: dict[str, Any] = {"unschedulable": unschedulable, "taints": [_taint(text) for text in taints]}
        metadata = {"name": name, "labels": labels or {}}
        obj: core.Node = from_json(
            {"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": spec, "status": status}
        )
        return obj

    return make


def _taint(text: str) -> dict[str, str]:
    pair, _, effect = text.partition(":")
    key, _, value = pair.partition("=")
    return {"key": key, "value": value, "effect": effect}


@pytest.fixture
def pod() -> Callable[..., core.Pod]:
    """``pod("web", cpu="500m", app="web", on="n1", ports=[80])``; the rest is spec fields."""

    def make(
        name: str = "web",
        cpu: str = "",
        memory: str = "",
        app: str = "",
        on: str = "",
        ports: tuple[int, ...] = (),
        **spec: Any,
    ) -> core.Pod:
        requests = {key: value for key, value in (("cpu", cpu), ("memory", memory)) if value}
        container = {
            "name": "c",
            "image": "i",
            "resources": {"requests": requests},
            "ports": [{"containerPort": port, "hostPort": port} for port in ports],
        }
        metadata: dict[str, Any] = {"name": name, "namespace": "default", "uid": f"uid-{name}"}
        if app:
            metadata["labels"] = {"app": app}
        body = {"containers": [container], **({"nodeName": on} if on else {}), **spec}
        obj: core.Pod = from_json({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": body})
        return obj

    return make


@pytest.fixture
def place() -> Callable[..., Decision]:
    """Decide for a pod on these nodes, with these pods on them already."""

    def run(
        pod: core.Pod, nodes: list[core.Node], others: tuple[core.Pod, ...] = (), spread: Selector = NOTHING
    ) -> Decision:
        cache = Cache()
        for node in nodes:
            cache.set_node(node)
        for other in others:
            cache.set_pod(other)
        return decide(pod, with_cluster_state(pod, record_of(pod), cache, lambda name: {}, spread), cache.nodes())

    return run
