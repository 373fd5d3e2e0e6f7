"""Mirror pods of static pods."""

import asyncio
import time
from typing import Any
from unittest.mock import Mock

import pytest

from knarr.control.api.pods.staticpods import MIRROR
from knarr.control.client import Client, errors
from knarr.control.kubelet.decisions.actions import StopContainer
from knarr.control.kubelet.decisions.plan import View, plan_pod
from knarr.control.kubelet.decisions.state import Container, PodRuntime, State
from knarr.control.kubelet.staticpods import Mirror
from knarr.protos.k8s import core_v1_pb2 as core


class RacingClient:
    """A client wrapper that finishes the pod while its status is being written."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.mirror: Mirror | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    async def update_status(self, pod: core.Pod) -> core.Pod:
        assert self.mirror is not None
        self.mirror.finish()
        return await self._client.update_status(pod)


@pytest.mark.parametrize("store_kind", ["raftstore"])
async def test_a_mirror_pod_is_deleted_even_if_its_pod_finishes_during_a_write(client: Client) -> None:
    await client.create(core.Node(metadata={"name": "n"}))
    pod = core.Pod(metadata={"name": "steady-n", "namespace": "default", "uid": "u", "annotations": {MIRROR: "u"}})
    pod.spec.nodeName = "n"
    pod.spec.containers.add(name="main", image="i")
    api: Any = RacingClient(client)
    api.mirror = mirror = Mirror(api, pod)
    pod.status.phase = "Running"
    mirror.is_reported = True
    async with asyncio.timeout(60):
        await mirror.run()
    with pytest.raises(errors.NotFound):
        await client.get(core.Pod, "steady-n", namespace="default")


def test_a_stopped_static_pod_gets_its_whole_grace_period() -> None:
    mirror = Mirror(Mock(), core.Pod(spec={"terminationGracePeriodSeconds": 45, "containers": [{"name": "main"}]}))
    runtime = PodRuntime("u", containers=(Container("c", "main", 0, "s", State.RUNNING),))
    now = time.time()
    mirror.stop()
    (action,) = plan_pod(mirror.pod, runtime, View(), now).actions
    assert isinstance(action, StopContainer)
    assert action.grace_s == 45
