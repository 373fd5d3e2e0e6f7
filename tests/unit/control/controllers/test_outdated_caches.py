"""A controller whose cache lags behind the API server deletes nothing that the user has decided to keep.

It also replaces an object of its own whose whole life the cache has missed.
"""

import asyncio
import time
from contextlib import suppress

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from knarr.concurrency.tasks import TaskSet
from knarr.control.api.security import jointokens
from knarr.control.client import errors
from knarr.control.client.events import EventRecorder
from knarr.control.controllers import controller
from knarr.control.controllers.auth.bootstrap_tokens import JoinTokenController
from knarr.control.controllers.auth.csr_cleaner import CSRCleanerController
from knarr.control.controllers.cleanup.garbage_collector import GarbageCollector
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.workloads.deployment import DeploymentController
from knarr.control.kubelet.storage.provisioner import Provisioner, volume_for
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
from knarr.protos.k8s.storage_v1_pb2 import StorageClass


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


@pytest.mark.parametrize(("year", "is_kept"), [(2999, True), (2001, False)])
async def test_a_join_token_that_was_extended_is_kept(client, year, is_kept):
    metadata = {"name": "bootstrap-token-abcdef", "namespace": jointokens.NAMESPACE}
    data = {"expiration": b"2001-01-01T00:00:00Z"}
    token = await client.create(core.Secret(metadata=metadata, type=jointokens.TYPE, data=data))
    controller = JoinTokenController(Environment(client))
    await fill_once(controller.env.informer(core.Secret))
    token.data["expiration"] = f"{year}-01-01T00:00:00Z".encode()
    await client.update(token)

    with suppress(errors.Conflict):
        await controller.sync("tokens")

    assert bool((await client.list(core.Secret, jointokens.NAMESPACE)).items) is is_kept


@pytest.mark.parametrize("is_replaced", [True, False])
async def test_a_new_signing_request_with_the_name_of_an_expired_one_is_kept(client, is_replaced):
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    signed = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    pem = signed.public_bytes(serialization.Encoding.PEM)
    spec = {"request": pem, "signerName": "example.com/ours", "usages": ["client auth"]}
    await client.create(CertificateSigningRequest(metadata={"name": "web"}, spec=spec))
    controller = CSRCleanerController(Environment(client, now=lambda: time.time() + 25 * 3600))
    await fill_once(controller.env.informer(CertificateSigningRequest))
    if is_replaced:
        await client.delete(CertificateSigningRequest, "web")
        await client.create(CertificateSigningRequest(metadata={"name": "web"}, spec=spec))

    with suppress(errors.Conflict):
        await controller.sync("web")

    assert bool((await client.list(CertificateSigningRequest)).items) is is_replaced


async def test_a_replica_set_that_the_cache_never_saw_is_replaced(client, monkeypatch):
    monkeypatch.setattr(controller, "CREATION_CHECK_S", 0.05)
    template = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "app"}]}}
    spec = {"selector": {"matchLabels": {"a": "b"}}, "template": template}
    await client.create(apps.Deployment(metadata={"name": "web", "namespace": "default"}, spec=spec))
    deployments = DeploymentController(Environment(client))
    await fill_once(deployments.deployments)
    async with asyncio.timeout(20), TaskSet() as tasks:
        tasks.start(deployments._work())
        uids = set()
        while len(uids) < 2:
            for rs in (await client.list(apps.ReplicaSet, "default")).items:
                uids.add(rs.metadata.uid)
                await client.delete(apps.ReplicaSet, rs.metadata.name, "default")
            await asyncio.sleep(0.01)
    assert not deployments.sets.list()
