"""Claims and volumes that select their storage class with the deprecated annotation."""

import pytest

from knarr.control.api.storage.claims import DEFAULT_CLASS
from knarr.control.api.support.unsupported import STORAGE_CLASS
from knarr.control.client import Client
from knarr.protos.k8s.core_v1_pb2 import PersistentVolume, PersistentVolumeClaim
from knarr.protos.k8s.storage_v1_pb2 import StorageClass


@pytest.mark.parametrize("name", ["manual", ""])
async def test_the_annotation_takes_precedence_over_the_default_class(client: Client, name: str) -> None:
    await client.create(StorageClass(metadata={"name": "a", "annotations": {DEFAULT_CLASS: "true"}}, provisioner="a/b"))
    metadata = {"name": "data", "annotations": {STORAGE_CLASS: name}}
    size = {"storage": {"string": "1Gi"}}
    modes = {"accessModes": ["ReadWriteOnce"]}
    claim = PersistentVolumeClaim(
        metadata=metadata | {"namespace": "default"}, spec=modes | {"resources": {"requests": size}}
    )
    source = {"hostPath": {"path": "/data"}}
    volume = PersistentVolume(metadata=metadata, spec=modes | {"capacity": size, "persistentVolumeSource": source})
    assert [(await client.create(obj)).spec.storageClassName for obj in (claim, volume)] == [name, name]
