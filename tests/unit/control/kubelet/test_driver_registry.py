"""The registration of CSI and DRA drivers."""

from pathlib import Path
from unittest.mock import Mock

from knarr.control.client import Client
from knarr.control.kubelet.storage.csi.csinode import Driver, publish_drivers
from knarr.control.kubelet.storage.csi.plugins import DEVICE_PLUGIN, Plugins
from knarr.protos.k8s.core_v1_pb2 import Node
from knarr.protos.k8s.storage_v1_pb2 import CSINode


def test_storage_and_device_drivers_with_the_same_name_are_forgotten_separately(tmp_path: Path) -> None:
    name = "driver.example.com"
    plugins = Plugins(Mock(), "node", tmp_path)
    plugins.drivers[name] = Driver(name, "csi.sock", "node", stages=False)
    plugins.device_drivers[name] = "dra.sock"
    plugins._known = {tmp_path / "csi": (1, name), tmp_path / "dra": (2, f"{DEVICE_PLUGIN} {name}")}

    plugins._forget(tmp_path / "csi")
    assert (plugins.drivers, plugins.device_drivers) == ({}, {name: "dra.sock"})
    plugins._forget(tmp_path / "dra")
    assert plugins.device_drivers == {}


async def published(client: Client) -> tuple[list[tuple[str, int]], str | None]:
    node = await client.get(Node, "n")
    csi_node = await client.get(CSINode, "n")
    assert [owner.uid for owner in csi_node.metadata.ownerReferences] == [node.metadata.uid]
    entries = [(entry.nodeID, entry.allocatable.count) for entry in csi_node.spec.drivers]
    return entries, node.metadata.annotations.get("csi.volume.kubernetes.io/nodeid")


async def test_drivers_are_published_whatever_was_published_before(client: Client) -> None:
    await client.create(Node(metadata={"name": "n"}))
    await publish_drivers(client, "n", [])
    assert await published(client) == ([], None)
    for node_id, limit, count in (("here", 9, 9), ("there", 2**63 - 1, 2**31 - 1), ("there", -1, 0)):
        await publish_drivers(client, "n", [Driver("a.test", "", node_id, stages=False, volumes_max=limit)])
        assert await published(client) == ([(node_id, count)], f'{{"a.test":"{node_id}"}}')
    await publish_drivers(client, "n", [])
    assert await published(client) == ([], None)


async def test_publishing_is_retried_until_a_deleted_node_is_back(client: Client, tmp_path: Path) -> None:
    await client.create(Node(metadata={"name": "n"}))
    await publish_drivers(client, "n", [Driver("gone.test", "", "here", stages=False)])
    await client.delete(Node, "n")
    plugins = Plugins(client, "n", tmp_path / "registry")
    plugins.publish_soon()
    assert not await plugins._reconcile()
    await client.create(Node(metadata={"name": "n"}))
    assert await plugins._reconcile()
    assert await published(client) == ([], None)
