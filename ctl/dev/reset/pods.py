"""Deletes the data of a service that runs on pods, by recreating its PersistentVolumeClaims and pods."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

from knarr.control.api import errors, meta
from knarr.control.api.storage.claims import used_by
from knarr.ctl.dev.project.documents import Key
from knarr.ctl.dev.reset.decisions import Volume
from knarr.ctl.dev.targets.pods.objects.claims import is_named_by
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import key_of_object
from knarr.protos.k8s.apps_v1_pb2 import DaemonSet, Deployment, ReplicaSet, StatefulSet
from knarr.protos.k8s.batch_v1_pb2 import CronJob, Job
from knarr.protos.k8s.core_v1_pb2 import (
    PersistentVolume,
    PersistentVolumeClaim,
    Pod,
    PodSpec,
    ReplicationController,
)
from knarr.rpc.blocking_client import run_blocking

RESETTABLE = (Deployment, StatefulSet, DaemonSet)
"""The workload kinds that can be reset, because their controller replaces deleted pods."""
KINDS_WITH_PODS = (*RESETTABLE, ReplicaSet, ReplicationController, Job, CronJob, Pod)
BINDING = "pv.kubernetes.io/"
"""The prefix of the annotations that tie a claim to its volume."""


class PodService:
    """A workload whose data can be reset. ``own`` lists the objects that the project owns."""

    def __init__(self, objects: Objects, workload: Any, own: Sequence[Any]) -> None:
        self._objects = objects
        self._workload = workload
        self._own = {obj.metadata.uid for obj in own}
        self._claims: dict[str, PersistentVolumeClaim] = {}

    def find_volumes(self) -> list[Volume]:
        """Return the workload's PersistentVolumeClaims and hostPath volumes."""
        everything = [obj for kind in KINDS_WITH_PODS for obj in self._list(kind)]
        own = owned_by(self._workload, everything)
        others = [obj for obj in everything if obj.metadata.uid not in own]
        volumes = []
        for claim in self._list(PersistentVolumeClaim):
            if not uses(self._workload, claim):
                continue
            name = str(key_of_object(claim))
            self._claims[name] = claim
            users = [obj for obj in others if uses(obj, claim)]
            user_names = [str(key_of_object(obj)) for obj in _top_level(users)]
            is_own = claim.metadata.uid in self._own
            volumes.append(Volume(name, is_own, user_names, self._is_retained(claim)))
        for volume in _pod_spec(self._workload).volumes:
            path = volume.volumeSource.hostPath.path
            if path:
                volumes.append(Volume(f"the host's {path}", is_own=False))
        return volumes

    def reset(self, names: Collection[str]) -> None:
        """Replace the named claims with empty claims, and delete the workload's pods."""
        claims = [self._claims[name] for name in names]
        for claim in claims:
            run_blocking(self._objects.delete(claim))
        # A deleted claim remains until the pods that use it have stopped.
        pods = self._list(Pod)
        own = owned_by(self._workload, [*self._list(ReplicaSet), *pods])
        for pod in pods:
            if pod.metadata.uid in own:
                run_blocking(self._objects.delete(pod))
        for claim in claims:
            run_blocking(self._objects.wait_until_gone(claim))
            with suppress(errors.AlreadyExists):  # a StatefulSet may have been faster
                run_blocking(self._objects.client.create(empty_copy(claim)))

    def _list(self, kind: Any) -> list[Any]:
        namespace = self._workload.metadata.namespace
        response = run_blocking(self._objects.client.list(kind, namespace))
        return list(response.items)

    def _is_retained(self, claim: PersistentVolumeClaim) -> bool:
        key = Key("PersistentVolume", "", claim.spec.volumeName)
        volume = run_blocking(self._objects.find_by_key(PersistentVolume, key))
        return volume is not None and volume.spec.persistentVolumeReclaimPolicy != "Delete"


def owned_by(workload: Any, objects: Sequence[Any]) -> set[str]:
    """Return the UIDs of a workload, its ReplicaSets and its pods."""
    uids = {workload.metadata.uid}
    for _ in range(2):  # first the ReplicaSets, and then their pods
        uids |= {obj.metadata.uid for obj in objects if _is_controlled_by(obj, uids)}
    return uids


def _is_controlled_by(obj: Any, uids: Collection[str]) -> bool:
    owner = meta.controller_of(obj)
    return owner is not None and owner.uid in uids


def uses(obj: Any, claim: PersistentVolumeClaim) -> bool:
    """Return whether a pod or workload uses a PersistentVolumeClaim."""
    if isinstance(obj, StatefulSet) and is_named_by(claim, obj):
        return True
    pod = Pod(metadata=obj.metadata, spec=_pod_spec(obj))
    return claim.metadata.name in used_by(pod)


def empty_copy(claim: PersistentVolumeClaim) -> PersistentVolumeClaim:
    """Return an unbound copy of a claim, for which a new volume will be provisioned."""
    old = claim.metadata
    copy = PersistentVolumeClaim(spec=claim.spec)
    copy.spec.ClearField("volumeName")
    copy.metadata.name = old.name
    copy.metadata.namespace = old.namespace
    copy.metadata.labels.update(old.labels)
    for key, text in old.annotations.items():
        if not key.startswith(BINDING):
            copy.metadata.annotations[key] = text
    copy.metadata.ownerReferences.extend(old.ownerReferences)
    return copy


def _top_level(objects: Sequence[Any]) -> list[Any]:
    uids = {obj.metadata.uid for obj in objects}
    return [obj for obj in objects if uids.isdisjoint(owner.uid for owner in obj.metadata.ownerReferences)]


def _pod_spec(obj: Any) -> PodSpec:
    if isinstance(obj, Pod):
        return obj.spec
    workload = obj.spec.jobTemplate if isinstance(obj, CronJob) else obj
    spec: PodSpec = workload.spec.template.spec
    return spec
