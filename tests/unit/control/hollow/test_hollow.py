"""Hollow nodes on a real API server: their pods start, become ready and exit according to their manifests."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from knarr.concurrency.tasks import TaskSet
from knarr.control.api import errors, meta
from knarr.control.api.codec import from_json
from knarr.control.apiserver.nodes.relay import kubelet_address
from knarr.control.client import Client, Informer
from knarr.control.hollow.main import simulate
from knarr.control.hollow.runtime import simulated_exit
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.coordination_v1_pb2 import Lease


def pod(name: str, *command: str, cpu: str = "1", **spec: Any) -> core.Pod:
    container = {"name": "c", "image": "localhost:1/none", "resources": {"requests": {"cpu": cpu}}}
    if command:
        container["command"] = list(command)
    body = {"nodeName": "hollow-1", "containers": [container], **spec}
    obj: core.Pod = from_json({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": body})
    return obj


@pytest.mark.parametrize(
    ("policy", "command", "end"),
    [
        ("Always", [], None),
        ("Never", [], (0, 0)),
        ("OnFailure", ["sh", "-c", "sleep 2; sleep 0.5; exit 3"], (2.5, 3)),
        ("Always", ["sh", "-c", "exit 1"], (0, 1)),
        ("Never", ["sh", "-c", "while true; do sleep 1; done"], None),
        ("Never", ["sleep", "infinity"], None),
    ],
)
def test_the_simulated_exit_follows_the_manifest(policy: str, command: list[str], end: Any) -> None:
    obj = pod("a", *command, restartPolicy=policy)
    assert simulated_exit(obj, obj.spec.containers[0]) == end


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
async def hollow(client: Client) -> AsyncIterator[Client]:
    """Two nodes."""
    task = asyncio.create_task(simulate(client, 2, 20.0))
    yield client
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task


async def watch_until(
    client: Client, cls: Any, name: str, predicate: Callable[[Any], bool], namespace: str = ""
) -> Any:
    """Return the object as soon as it satisfies the predicate."""
    async with (
        asyncio.timeout(60),
        contextlib.aclosing(client.watch(cls, namespace=namespace, field_selector=f"metadata.name={name}")) as events,
    ):
        async for event in events:
            if event.type != "BOOKMARK" and predicate(event.object if event.type != "DELETED" else None):
                return event.object
    raise AssertionError("the watch has ended")


async def test_pods_run_and_terminate(hollow: Client) -> None:
    def is_ready(node: Any) -> bool:
        return node is not None and meta.condition_is(node.status.conditions, "Ready")

    node = await watch_until(hollow, core.Node, "hollow-2", is_ready)
    await watch_until(hollow, core.Node, "hollow-1", is_ready)
    assert [taint.effect for taint in node.spec.taints] == ["NoSchedule"], "pods that need containers stay away"
    with pytest.raises(errors.BadRequest, match="hollow"):
        kubelet_address(node)
    probed = pod("web")
    probed.spec.containers[0].readinessProbe.handler.exec.command.append("/no/such/program")
    for manifest in (
        probed,
        pod("done", restartPolicy="Never"),
        pod("bad", "sh", "-c", "exit 3", restartPolicy="Never"),
        pod("large", cpu="64"),
    ):
        await hollow.create(manifest)
    pods = {
        name: await watch_until(hollow, core.Pod, name, lambda each, phase=phase: each.status.phase == phase, "default")
        for name, phase in {"web": "Running", "done": "Succeeded", "bad": "Failed", "large": "Failed"}.items()
    }
    assert pods["bad"].status.containerStatuses[0].state.terminated.exitCode == 3
    assert pods["large"].status.reason == "OutOfcpu"
    web = await watch_until(hollow, core.Pod, "web", meta.pod_is_ready, "default")
    assert web.status.podIP == "198.18.0.1"
    assert (await hollow.get(Lease, "hollow-1", namespace="kube-node-lease")).spec.holderIdentity == "hollow-1"
    await hollow.delete(core.Pod, "web", namespace="default")
    await watch_until(hollow, core.Pod, "web", lambda obj: obj is None, "default")


async def test_a_deleted_node_is_registered_again_even_if_the_watch_never_saw_it(client, monkeypatch):
    def blind_informer(client, kind, **selectors):
        return Informer(client, kind, label_selector="never=true")

    monkeypatch.setattr("knarr.control.hollow.main.Informer", blind_informer)
    async with TaskSet() as tasks:
        tasks.start(simulate(client, 1, 0.05))
        await watch_until(client, Lease, "hollow-1", bool, "kube-node-lease")
        first = await client.get(core.Node, "hollow-1")
        await client.delete(core.Node, "hollow-1")
        second = await watch_until(
            client, core.Node, "hollow-1", lambda node: node and node.metadata.uid != first.metadata.uid
        )
    assert second.status.capacity == first.status.capacity
