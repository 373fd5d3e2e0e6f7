"""What the kubelet does with volumes when a request or its reply is lost, or when a watch lags."""

import asyncio
import json
from unittest.mock import AsyncMock, Mock

import pytest
from support.clocks import run_in_virtual_time
from support.memory_client import MemoryClient, fill
from support.waiting import until_async
from support.watch_caches import make

from knarr.concurrency.tasks import TaskSet
from knarr.control.api import errors
from knarr.control.api.storage import claims
from knarr.control.kubelet.storage.csi.inuse import VolumesInUseReporter
from knarr.control.kubelet.storage.provisioner import Provisioner, volume_for
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import StorageClass

CLASS = StorageClass(metadata={"name": "disk"}, provisioner=claims.NODE_DISK)
CLAIM = make(
    "persistentvolumeclaims",
    "a/data",
    "spec: {storageClassName: disk, resources: {requests: {storage: 1Gi}}}",
    annotations={claims.SELECTED_NODE: "n1"},
)
VOLUME = "pvc-uid-data"
RECORD = json.dumps({"driverName": "disk", "volumeHandle": "1", "attached": True})


@pytest.fixture
async def provisioner(tmp_path):
    return Provisioner(MemoryClient(CLASS), Mock(), "n1", tmp_path)


def names(directory):
    return sorted(path.name for path in directory.iterdir())


@pytest.mark.parametrize(("was_deleting", "left"), [(False, [VOLUME]), (True, [])])
async def test_a_vanished_volume_keeps_its_data_if_it_may_have_been_retained(provisioner, tmp_path, was_deleting, left):
    volume = volume_for(CLAIM, CLASS, "n1", tmp_path)
    volume.status.phase = "Released"
    if was_deleting:
        volume.metadata.deletionTimestamp.seconds = 1
    (tmp_path / VOLUME).mkdir()
    fill(provisioner.volumes, volume)
    await provisioner._next()
    assert names(tmp_path) == left


@pytest.mark.parametrize(("lost", "left"), [("request", []), ("reply", [VOLUME])])
async def test_a_directory_outlives_its_claim_only_if_its_volume_was_created(provisioner, tmp_path, lost, left):
    async def create(volume):
        if lost == "reply":
            await MemoryClient.create(provisioner.client, volume)
        raise errors.Unavailable(f"the {lost} was lost")

    provisioner.client.create = create
    provisioner.queue.add_rate_limited = Mock()
    fill(provisioner.claims, CLAIM)
    while len(provisioner.queue):
        await provisioner._next()
    provisioner.claims._replace({})
    while len(provisioner.queue):
        await provisioner._next()
    assert names(tmp_path) == left


async def test_a_directory_that_cannot_be_created_is_reported_on_the_claim(provisioner, tmp_path):
    provisioner.root = tmp_path / "file"
    provisioner.root.touch()
    fill(provisioner.claims, CLAIM)
    await provisioner._next()
    assert provisioner.recorder.warning.call_args.args[:2] == (CLAIM, "ProvisioningFailed")
    assert not provisioner.client.all(core.PersistentVolume)


async def test_a_new_kubelet_completes_or_deletes_the_staged_directories(provisioner, tmp_path):
    for name in (f"{VOLUME}.new", "pvc-gone.new", "pvc-clone.new.partial", "pvc-retained"):
        (tmp_path / name).mkdir()
        (tmp_path / f"{name.removesuffix('.partial')}.owners").touch()
    fill(provisioner.volumes, volume_for(CLAIM, CLASS, "n1", tmp_path))
    for informer in (provisioner.claims, provisioner.volumes):
        informer.run = informer.synced = AsyncMock()
    async with TaskSet() as tasks:
        tasks.start(provisioner.run())
        await until_async(lambda: not any(tmp_path.glob("*.new*")))
    assert names(tmp_path) == ["pvc-retained", "pvc-retained.owners", VOLUME, f"{VOLUME}.owners"]


class NodeClient:
    """Stores a node's ``volumesInUse``, and loses the reply to each write that empties the list."""

    in_use = ()

    async def get(self, *args):
        return core.Node(status={"volumesInUse": self.in_use})

    async def patch(self, cls, name, body, subresource):
        self.in_use = body["status"]["volumesInUse"]
        if not self.in_use:
            raise errors.Unavailable("the reply was lost")


async def test_a_volume_that_is_mounted_again_is_reported_after_a_lost_reply(tmp_path):
    reporter = VolumesInUseReporter(client := NodeClient(), "n1", tmp_path, "record")
    (tmp_path / "record").write_text(RECORD)
    await reporter.report()
    (tmp_path / "record").unlink()
    with pytest.raises(errors.Unavailable):
        await reporter.report()
    (tmp_path / "record").write_text(RECORD)
    await reporter.report()
    assert client.in_use == ["kubernetes.io/csi/disk^1"]


def test_a_mounted_volume_is_reported_again_if_the_status_is_replaced(tmp_path):
    reporter = VolumesInUseReporter(client := NodeClient(), "n1", tmp_path, "record")

    async def scenario():
        async with TaskSet() as tasks:
            tasks.start(reporter.run())
            await asyncio.sleep(1)
            (tmp_path / "record").write_text(RECORD)
            await reporter.report()
            await asyncio.sleep(1)
            client.in_use = []
            await asyncio.sleep(15)

    run_in_virtual_time(scenario())
    assert client.in_use == ["kubernetes.io/csi/disk^1"]
