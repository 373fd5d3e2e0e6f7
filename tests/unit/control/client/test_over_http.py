"""Control plane components that reach the cluster only through the Kubernetes HTTP API."""

import argparse
import asyncio
import json
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.client import Client
from knarr.control.controllers import main as controllers
from knarr.control.scheduler import main as scheduler
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

NODE = {
    "apiVersion": "v1",
    "kind": "Node",
    "metadata": {"name": "n1"},
    "status": {
        "allocatable": {"cpu": "4", "memory": "4Gi", "pods": "10"},
        "conditions": [{"type": "Ready", "status": "True"}],
    },
}
DEPLOYMENT = {
    "apiVersion": "apps/v1",
    "kind": "Deployment",
    "metadata": {"name": "web", "namespace": "default"},
    "spec": {
        "replicas": 2,
        "selector": {"matchLabels": {"app": "web"}},
        "template": {
            "metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "image": "i"}]},
        },
    },
}


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.mark.slow
async def test_a_deployment_becomes_pods_on_nodes(store: Any, make_server: Any, free_port: int, tmp_path: Path) -> None:
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    await server.start()
    config = tmp_path / "config"
    cluster = {"name": "c", "cluster": {"server": f"http://127.0.0.1:{free_port}"}}
    context = {"name": "c", "context": {"cluster": "c"}}
    config.write_text(json.dumps({"clusters": [cluster], "contexts": [context], "current-context": "c"}))
    tasks = []
    for module in (controllers, scheduler):
        parser = argparse.ArgumentParser()
        module.add_arguments(parser)
        args = parser.parse_args([f"--kubeconfig={config}", "--listen=127.0.0.1:0"])
        tasks.append(asyncio.create_task(module.serve(args)))
    async with Client.from_config(config) as client, asyncio.timeout(60):
        await client.create(from_json(NODE))
        await client.update_status(from_json(NODE))
        await client.create(from_json(DEPLOYMENT))
        assert await _wait_for_events(client, core.Pod, "ADDED", "MODIFIED") == {"n1"}
        since = (await client.list(apps.ReplicaSet)).resource_version  # the deletion may precede the watch
        await client.delete(apps.Deployment, "web", "default")
        await _wait_for_events(client, apps.ReplicaSet, "DELETED", since=since)
    for task in tasks:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
    await server.stop()


async def _wait_for_events(client: Client, cls: Any, *types: str, since: str = "") -> set[str]:
    """Wait for two pods with a node, or one other object, in events of these types. Returns the nodes."""
    nodes: dict[str, str] = {}
    async with aclosing(client.watch(cls, resource_version=since)) as events:
        async for event in events:
            if event.type in types and (cls is not core.Pod or event.object.spec.nodeName):
                nodes[event.object.metadata.name] = event.object.spec.nodeName if cls is core.Pod else ""
                if len(nodes) == (2 if cls is core.Pod else 1):
                    break
    return set(nodes.values())
