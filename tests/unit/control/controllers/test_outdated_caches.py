"""A controller whose cache lags behind the API server deletes nothing that the user has decided to keep."""

import asyncio
from contextlib import suppress

import pytest

from control.client import errors
from control.client.events import EventRecorder
from control.controllers.cleanup.garbage_collector import GarbageCollector
from control.controllers.controller import Environment
from control.kubelet.storage.provisioner import Provisioner, volume_for
from protos.k8s import core_v1_pb2 as core
from protos.k8s.storage_v1_pb2 import StorageClass


async def fill_once(informer):
    """Let an informer list its objects, and miss all later changes."""
    task = asyncio.create_task(informer.run())
    await informer.synced()
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


@pytest.mark.parametrize(("cleared", "is_kept"), [("ownerReferences", True), ("labels", False)])
async def test_the_garbage_collector_keeps_a_dependent_that_was_orphaned(client, cleared, is_kept):
    owner = {"apiVersion": "v1", "kind": "Secret", "name": "gone", "uid": "u1"}
    metadata = {"name": "data", "namespace": "default", "labels": {"a": "b"}, "ownerReferences": [owner]}
    dependent = await client.create(core.ConfigMap(metadata=metadata))
    collector = GarbageCollector(Environment(client))
    await fill_once(collector.env.informer(core.ConfigMap))
    dependent.metadata.ClearField(cleared)
    await client.update(dependent)

    with suppress(errors.Conflict):
        await collector.sync("configmaps|default/data")

    assert ("data" in [item.metadata.name for item in (await client.list(core.ConfigMap, "default")).items]) is is_kept


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
async def test_the_provisioner_follows_the_current_reclaim_policy(client, tmp_path, policy):
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": {"string": "1Gi"}}}}
    claim = core.PersistentVolumeClaim(metadata={"name": "data", "namespace": "default", "uid": "u1"}, spec=spec)
    volume = await client.create(volume_for(claim, StorageClass(), "n1", tmp_path))
    volume.status.phase = "Released"
    name = (await client.update_status(volume)).metadata.name
    (tmp_path / name).mkdir()
    provisioner = Provisioner(client, EventRecorder(client, "kubelet"), "n1", tmp_path)
    await fill_once(provisioner.volumes)
    await client.patch(core.PersistentVolume, name, {"spec": {"persistentVolumeReclaimPolicy": policy}})

    await provisioner._next()

    assert (tmp_path / name).exists() is (policy == "Retain")
