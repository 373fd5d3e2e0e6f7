"""A node whose pod CIDR is assigned after it has started."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from knarr.cri_runtime.network import BridgeNetwork
from knarr.cri_runtime.network.assigned_cidr import AssignedNetwork
from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.network.types import PodIdentity

POD = PodIdentity("default", "a", "1")


async def test_pods_start_once_the_range_is_known(make_pod: Callable, tmp_path: Path) -> None:
    def make(pod_cidr: str) -> BridgeNetwork:
        return BridgeNetwork("ktest0", pod_cidr, tmp_path / "network")

    network = AssignedNetwork(tmp_path / "range", make)
    pod = make_pod()
    assert network.ready()[:2] == (False, "NetworkPluginNotReady")
    await network.reconcile(set())
    monitor = asyncio.create_task(network.keep())
    with pytest.raises(NetworkError, match="has not assigned a pod CIDR"):
        await network.attach(pod.sandbox_id, pod.netns, POD)
    for bad in ("10.250.1.7/24", "fd00::/64", "all"):
        with pytest.raises(NetworkError, match="is not an IPv4 network"):
            await network.assign(bad)
    await network.assign("10.250.7.0/24")
    assert network.ready()[0]
    assert (await network.attach(pod.sandbox_id, pod.netns, POD)).ips == ["10.250.7.2"]
    await network.assign("10.250.7.0/24")  # again, as after a restart of the kubelet
    with pytest.raises(NetworkError, match="run 'ctl down' and 'ctl up'"):
        await network.assign("10.250.8.0/24")
    monitor.cancel()
    await network.aclose()
    after = AssignedNetwork(tmp_path / "range", make)
    await after.setup()
    assert after.ready()[0]
    await after.teardown()
    await after.aclose()
    assert not (tmp_path / "range").exists()

    stopped = AssignedNetwork(tmp_path / "range", make)  # as after 'ctl down', when only the runtime starts
    assert not stopped.ready()[0]
    container = make_pod()
    assert (await stopped.attach(container.sandbox_id, container.netns, POD)).ips == ["10.250.8.2"]
    await stopped.teardown()
    await stopped.aclose()
