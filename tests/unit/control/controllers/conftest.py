"""Concise object builders, and all controllers on an API server in this process."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.client import Client
from knarr.control.controllers.autoscaling.autoscaler import AutoscalerController
from knarr.control.controllers.cleanup.garbage_collector import GarbageCollector
from knarr.control.controllers.cleanup.pod_gc import PodGCController
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.network.endpoints import EndpointsController
from knarr.control.controllers.network.endpointslices import EndpointSliceController
from knarr.control.controllers.network.gateway import GatewayController
from knarr.control.controllers.network.ingress import IngressController
from knarr.control.controllers.network.load_balancer import ServiceLBController
from knarr.control.controllers.network.mirroring import MirroringController
from knarr.control.controllers.nodes.lifecycle import NodeController
from knarr.control.controllers.workloads.daemonset import DaemonSetController
from knarr.control.controllers.workloads.deployment import DeploymentController
from knarr.control.controllers.workloads.disruption import DisruptionController
from knarr.control.controllers.workloads.replicaset import ReplicaSetController, ReplicationManager
from knarr.control.controllers.workloads.statefulset import StatefulSetController
from knarr.protos.k8s import core_v1_pb2 as core

NOW = 1_000_000.0


@pytest.fixture
def now() -> float:
    """The current time, in seconds since the epoch."""
    return NOW


@pytest.fixture
def make() -> Callable[[dict[str, Any]], Any]:
    """Convert JSON to a message."""
    return from_json


@pytest.fixture
def pod() -> Callable[..., core.Pod]:
    """``pod("p1", ready=True, on="n1", owner=rc, labels={...}, ip="10.0.0.1", deleting=False, phase="Running")``."""

    def build(
        name: str,
        ready: bool = True,
        on: str = "n1",
        owner: Any = None,
        labels: dict[str, str] | None = None,
        ip: str = "10.0.0.1",
        deleting: bool = False,
        phase: str = "Running",
        ready_for: int = 100,
        age: int = 200,
        ports: tuple[tuple[str, int], ...] = (("http", 8080),),
        **spec: Any,
    ) -> core.Pod:
        container = {
            "name": "c",
            "image": "i",
            "ports": [{"name": port, "containerPort": number} for port, number in ports],
        }
        metadata = {"name": name, "namespace": "default", "uid": f"uid-{name}", "labels": labels or {"app": "web"}}
        obj: core.Pod = from_json(
            {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [container], **spec}}
        )
        obj.metadata.creationTimestamp.seconds = int(NOW) - age
        obj.spec.nodeName = on
        obj.status.phase = phase
        obj.status.podIP = ip
        condition = obj.status.conditions.add(type="Ready", status="True" if ready else "False")
        condition.lastTransitionTime.seconds = int(NOW) - ready_for
        if owner is not None:
            reference = obj.metadata.ownerReferences.add(kind="ReplicationController", apiVersion="v1")
            reference.name = owner.metadata.name
            reference.uid = owner.metadata.uid
            reference.controller = True
        if deleting:
            obj.metadata.deletionTimestamp.seconds = int(NOW)
        return obj

    return build


@pytest.fixture
def rc() -> core.ReplicationController:
    """A ReplicationController with three desired replicas labeled app=web."""
    template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
    obj: core.ReplicationController = from_json(
        {
            "apiVersion": "v1",
            "kind": "ReplicationController",
            "metadata": {"name": "web", "namespace": "default", "uid": "uid-rc"},
            "spec": {"replicas": 3, "selector": {"app": "web"}, "template": template},
        }
    )
    return obj


@pytest.fixture
def service() -> Callable[..., core.Service]:
    """``service(port=80, target=8080, **spec)`` selecting app=web."""

    def build(port: int = 80, target: Any = 8080, **spec: Any) -> core.Service:
        body = {
            "selector": {"app": "web"},
            "clusterIP": "10.96.0.9",
            "ports": [{"port": port, "targetPort": target, "protocol": "TCP"}],
            **spec,
        }
        metadata = {"name": "web", "namespace": "default", "uid": "uid-svc", "labels": {"tier": "front"}}
        obj: core.Service = from_json({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": body})
        return obj

    return build


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
def node_grace_s() -> float:
    """The nodes have no kubelet. They become unreachable only in tests that override this."""
    return 3600


@pytest.fixture
async def controllers(client: Client, node_grace_s: float) -> AsyncIterator[Environment]:
    """All controllers, running."""
    env = Environment(client)
    instances = [
        ReplicationManager(env),
        ReplicaSetController(env),
        DeploymentController(env),
        AutoscalerController(env, sync_s=0.1),
        DisruptionController(env),
        DaemonSetController(env),
        StatefulSetController(env),
        EndpointsController(env),
        MirroringController(env),
        EndpointSliceController(env),
        ServiceLBController(env, "10.98.0.0/29"),
        IngressController(env),
        GatewayController(env),
        NodeController(env, grace_s=node_grace_s, eviction_timeout_s=0.5),
        PodGCController(env, quarantine_s=0.2),
        GarbageCollector(env),
    ]
    tasks = [asyncio.create_task(env.run()), *(asyncio.create_task(c.run()) for c in instances)]
    try:
        yield env
    finally:
        for task in tasks:
            task.cancel()
        for task in tasks:
            with contextlib.suppress(asyncio.CancelledError):
                await task
