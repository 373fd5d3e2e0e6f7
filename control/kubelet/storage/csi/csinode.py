"""Publishes a node's storage drivers in its CSINode and Node, where the scheduler and the drivers' sidecars look."""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSINode

NODE_IDS = "csi.volume.kubernetes.io/nodeid"
"""The node annotation that maps each driver's name to that driver's ID for the node, as JSON."""
COUNT_MAX = 2**31 - 1
"""The largest volume limit that fits into a CSINode. A driver may report a 64-bit number."""


@dataclass(frozen=True)
class Driver:
    """A registered storage driver."""

    name: str
    endpoint: str
    node_id: str
    stages: bool
    """Whether the driver supports NodeStageVolume."""
    grows: bool = False
    """Whether the file system of an expanded volume must also be expanded on the node."""
    sets_group: bool = False
    """Whether the driver applies the pod's fsGroup itself."""
    volumes_max: int = 0
    topology: dict[str, str] = field(default_factory=dict)


async def publish_drivers(client: Client, node_name: str, drivers: Sequence[Driver]) -> None:
    """Replace the published drivers of a node. Raises ApiError."""
    node = await client.get(core.Node, node_name)
    await _update_node(client, node, drivers)
    desired = _csi_node(node, drivers)
    with suppress(errors.NotFound):
        stored = await client.get(CSINode, node_name)
        if stored.metadata.ownerReferences == desired.metadata.ownerReferences:
            await _update_csi_node(client, stored, desired)
            return
        # The object belongs to an earlier Node of this name, so the garbage collector is about to delete it.
        await client.delete(CSINode, node_name, uid=stored.metadata.uid)
    await client.create(desired)


async def _update_node(client: Client, node: core.Node, drivers: Sequence[Driver]) -> None:
    """Write the drivers' node IDs and topology labels. As in Kubernetes, the labels of a removed driver stay."""
    labels = {key: value for driver in drivers for key, value in driver.topology.items()}
    node_ids = {driver.name: driver.node_id for driver in drivers}
    annotation = json.dumps(node_ids, separators=(",", ":"), sort_keys=True) if node_ids else None
    has_labels = all(node.metadata.labels.get(key) == value for key, value in labels.items())
    if not has_labels or node.metadata.annotations.get(NODE_IDS) != annotation:
        body = {"metadata": {"labels": labels, "annotations": {NODE_IDS: annotation}}}
        await client.patch(core.Node, node.metadata.name, body, patch_type="merge")


async def _update_csi_node(client: Client, stored: CSINode, desired: CSINode) -> None:
    """Update a CSINode by removing outdated drivers and then adding new ones, because driver entries are immutable."""
    unchanged = [entry for entry in desired.spec.drivers if entry in stored.spec.drivers]
    for entries in (unchanged, list(desired.spec.drivers)):
        if len(entries) != len(stored.spec.drivers):
            stored = await client.update(CSINode(metadata=stored.metadata, spec={"drivers": entries}))


def _csi_node(node: core.Node, drivers: Sequence[Driver]) -> CSINode:
    result = CSINode(metadata={"name": node.metadata.name})
    result.metadata.ownerReferences.add(apiVersion="v1", kind="Node", name=node.metadata.name, uid=node.metadata.uid)
    for driver in drivers:
        entry = result.spec.drivers.add(name=driver.name, nodeID=driver.node_id, topologyKeys=sorted(driver.topology))
        if driver.volumes_max > 0:
            entry.allocatable.count = min(driver.volumes_max, COUNT_MAX)
    return result
