"""The validation of volumes, claims, classes and disruption budgets, by field."""

from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.api.storage import claims
from knarr.control.api.validation import validate, validate_update

CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
VOLUME = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/v"}}


def object_of(kind: str, api_version: str = "v1", **fields: Any) -> Any:
    metadata = {"name": "x", **({"namespace": "default"} if kind in ("PersistentVolumeClaim", POLICY) else {})}
    obj = from_json({"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields})
    set_defaults(obj)
    return obj


POLICY = "PodDisruptionBudget"


def claim(**spec: Any) -> Any:
    return object_of("PersistentVolumeClaim", spec={**CLAIM, **spec})


LARGER = {"resources": {"requests": {"storage": "2Gi"}}}


def bound_claim(**spec: Any) -> Any:
    return object_of("PersistentVolumeClaim", spec={**CLAIM, **spec}, status={"phase": "Bound"})


def volume(**spec: Any) -> Any:
    return object_of("PersistentVolume", spec={**VOLUME, **spec})


def storage_class(**fields: Any) -> Any:
    return object_of("StorageClass", "storage.k8s.io/v1", **{"provisioner": "p", **fields})


def budget(**spec: Any) -> Any:
    return object_of(POLICY, "policy/v1", spec={"selector": {}, **spec})


def fields(causes: list[Any]) -> list[str]:
    return [cause.field for cause in causes]


@pytest.mark.parametrize(
    ("obj", "wrong"),
    [
        (claim(), []),
        (claim(accessModes=[]), ["spec.accessModes"]),
        (claim(accessModes=["Often"]), ["spec.accessModes"]),
        (claim(resources={}), ["spec.resources[storage]"]),
        (claim(volumeMode="Tape"), ["spec.volumeMode"]),
        (volume(), []),
        (volume(capacity={}), ["spec.capacity", "spec.capacity"]),
        (volume(persistentVolumeReclaimPolicy="Burn"), ["spec.persistentVolumeReclaimPolicy"]),
        (volume(hostPath=None), ["spec"]),
        (volume(hostPath={"path": ""}), ["spec.hostPath.path"]),
        (volume(local={"path": "/v"}), ["spec.local"]),
        (volume(hostPath=None, local={"path": "/v"}), ["spec.nodeAffinity"]),
        (storage_class(), []),
        (storage_class(provisioner=""), ["provisioner"]),
        (storage_class(volumeBindingMode="Soon"), ["volumeBindingMode"]),
        (budget(minAvailable=1), []),
        (budget(minAvailable=1, maxUnavailable=1), ["spec"]),
        (budget(maxUnavailable="half"), ["spec.maxUnavailable"]),
        (budget(unhealthyPodEvictionPolicy="Never"), ["spec.unhealthyPodEvictionPolicy"]),
    ],
)
def test_each_error_names_its_field(obj: Any, wrong: list[str]) -> None:
    assert fields(validate(obj)) == wrong


@pytest.mark.parametrize(
    ("old", "new", "wrong"),
    [
        (claim(), claim(volumeName="v", storageClassName="fast"), []),
        (bound_claim(), bound_claim(**LARGER), []),
        (claim(), claim(**LARGER), ["spec"]),
        (claim(volumeName="v"), claim(volumeName="w"), ["spec"]),
        (claim(volumeName="v"), claim(), ["spec"]),
        (claim(), claim(accessModes=["ReadWriteMany"]), ["spec"]),
        (volume(), volume(capacity={"storage": "2Gi"}), []),
        (volume(), volume(hostPath={"path": "/w"}), ["spec.persistentvolumesource"]),
        (storage_class(), storage_class(reclaimPolicy="Retain"), ["reclaimPolicy"]),
    ],
)
def test_only_the_mutable_fields_of_claims_and_volumes_may_change(old: Any, new: Any, wrong: list[str]) -> None:
    assert fields(validate_update(new, old)) == wrong


def test_a_claim_binds_only_a_volume_of_its_attributes_class() -> None:
    fast = claim(volumeAttributesClassName="fast")
    assert not claims.fits(object_of("PersistentVolume", spec=VOLUME), fast)
    assert claims.fits(object_of("PersistentVolume", spec={**VOLUME, "volumeAttributesClassName": "fast"}), fast)
    reserved = {**VOLUME, "claimRef": {"namespace": "default", "name": "x"}}
    assert claims.fits(object_of("PersistentVolume", spec=reserved), fast)
