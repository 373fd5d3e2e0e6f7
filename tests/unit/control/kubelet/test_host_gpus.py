"""The GPUs that a node offers by itself, and how it yields them to device plugins and DRA drivers."""

from pathlib import Path
from typing import Any

import pytest

from knarr.containers.gpus import NVIDIA, Gpu, HostGpus, Problem
from knarr.control.api.cluster.nodes import NVIDIA_PRESENT
from knarr.control.kubelet.decisions.env import ConfigError
from knarr.control.kubelet.devices import host_gpus
from knarr.control.kubelet.devices.device_plugins import RECORD, DevicePlugins, Plugin
from knarr.control.kubelet.storage.records import write_record
from knarr.protos.deviceplugin.deviceplugin_pb2 import DevicePluginOptions
from knarr.protos.k8s import core_v1_pb2 as core


class Host:
    """A host with the GPUs "a" and "b"."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.found = HostGpus([Gpu(index, uuid, "", NVIDIA, "") for index, uuid in enumerate("ab")])
        self.drivers: list[str] = []
        self.time = 0.0

    async def start_kubelet(self, shares: int = 1) -> DevicePlugins:
        offer = host_gpus.GpuOffer(self.root / "gpus.json", shares, lambda: self.time)
        await offer.search()
        return DevicePlugins(self.root / "device-plugins", self.root / "pods", offer, lambda: self.drivers)


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    host = Host(tmp_path)
    monkeypatch.setattr(host_gpus, "find_gpus", lambda: host.found)
    return host


async def allocate(manager: DevicePlugins, uid: str, count: int = 1) -> str:
    """Return the UUIDs of the GPUs that a pod gets."""
    container = core.Container(name="main", resources={"limits": {NVIDIA: {"string": str(count)}}})
    config = await manager.of(core.Pod(metadata={"uid": uid}), container)
    return "".join(device.name.removeprefix(f"{NVIDIA}=") for device in config.CDI_devices)


async def test_a_pod_keeps_its_gpu_across_a_restart_and_no_other_pod_gets_it(host: Host) -> None:
    first = await host.start_kubelet()
    assert [await allocate(first, uid) for uid in "12"] == ["a", "b"]
    second = await host.start_kubelet()
    with pytest.raises(ConfigError, match="0 free"):
        await allocate(second, "3")
    await second.release("1")
    assert [await allocate(second, uid) for uid in "23"] == ["b", "a"]


async def test_shared_gpus_are_used_evenly(host: Host) -> None:
    manager = await host.start_kubelet(shares=3)
    assert manager.counts() == {NVIDIA: (6, 6)}
    assert [await allocate(manager, uid) for uid in "123"] == ["a", "b", "a"]
    assert await allocate(manager, "4", count=2) == "ab"


@pytest.mark.parametrize(("driver", "count"), [("gpu.nvidia.com", 0), ("compute-domain.nvidia.com", 2)])
async def test_the_node_yields_to_a_dra_driver_until_it_has_been_gone_for_a_while(
    host: Host, driver: str, count: int
) -> None:
    manager = await host.start_kubelet()
    host.drivers = [driver]
    assert manager.counts() == {NVIDIA: (count, count)}
    host.drivers = []
    manager = await host.start_kubelet()
    assert manager.counts() == {NVIDIA: (count, count)}
    host.time += host_gpus.HANDOVER_S
    assert manager.counts() == {NVIDIA: (2, 2)}


@pytest.mark.parametrize("resource", [NVIDIA, "nvidia.com/gpu.shared", "nvidia.com/mig-1g.5gb"])
async def test_the_node_yields_to_a_plugin_as_long_as_a_pod_has_its_device(host: Host, resource: str) -> None:
    manager = await host.start_kubelet()
    assert await allocate(manager, "early") == "a"
    stub: Any = None
    manager.plugins[resource] = Plugin(stub, DevicePluginOptions(), 5, ["x"])
    assert manager.counts() == {NVIDIA: (0, 0), resource: (5, 1)}
    write_record(host.root / "pods/late" / RECORD, {resource: {"main": {"ids": ["x"], "answer": ""}}})
    manager.plugins.clear()
    host.time += host_gpus.HANDOVER_S
    with pytest.raises(ConfigError, match="plugin"):
        await allocate(manager, "new")
    assert await allocate(manager, "early") == "a"
    await manager.release("late")
    host.time += host_gpus.HANDOVER_S
    assert await allocate(manager, "new") == "b"


async def test_gpus_are_offered_once_the_driver_lacks_nothing(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    whole = host.found
    host.found = HostGpus(whole.gpus, [Problem(NVIDIA, "no nvidia-uvm", "load it")])
    manager = await host.start_kubelet()
    with pytest.raises(ConfigError, match="ctl doctor"):
        await allocate(manager, "1")
    host.found = whole
    monkeypatch.setattr(host_gpus, "SEARCH_S", 0)
    await manager.gpus.run(lambda: None)
    assert await allocate(manager, "1") == "a"


async def test_gpus_that_are_gone_are_withdrawn_with_their_label(host: Host) -> None:
    manager = await host.start_kubelet()
    assert (manager.counts(), manager.gpus.label_changes(core.Node())) == ({NVIDIA: (2, 2)}, {NVIDIA_PRESENT: "true"})
    manager = await host.start_kubelet(shares=0)
    node = core.Node(metadata={"labels": {NVIDIA_PRESENT: "true"}}, status={"capacity": {NVIDIA: {"string": "2"}}})
    assert (manager.counts(), manager.gpus.label_changes(node)) == ({NVIDIA: (0, 0)}, {NVIDIA_PRESENT: None})
    node.status.capacity[NVIDIA].string = "0"
    assert not manager.gpus.label_changes(node)


async def test_a_host_without_gpus_reports_and_stores_nothing(host: Host) -> None:
    host.found = HostGpus()
    manager = await host.start_kubelet()
    assert (manager.counts(), manager.gpus.label_changes(core.Node()), [*host.root.iterdir()]) == ({}, {}, [])
