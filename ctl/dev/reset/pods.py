"""Resets a service that runs on pods: its claims are replaced by new ones, and its pods by its controller."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

from knarr.control.api import errors, meta
from knarr.control.api.storage.claims import used_by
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
"""The kinds that replace a deleted pod."""
USERS = (*RESETTABLE, ReplicaSet, ReplicationController, Job, CronJob, Pod)
BINDING = "pv.kubernetes.io/"
"""The prefix of the annotations that tie a claim to its volume."""


class PodService:
    """A workload of the project. ``own`` are the objects that have the project's mark."""

    def __init__(self, objects: Objects, workload: Any, own: Sequence[Any]) -> None:
        self._objects, self._workload = objects, workload
        self._own = {obj.metadata.uid for obj in own}
        self._claims: dict[str, PersistentVolumeClaim] = {}

    def find_volumes(self) -> list[Volume]:
        """Its claims, and the directories of the host that it may write to."""
        everything = [obj for kind in USERS for obj in self._list(kind)]
        own = owned_by(self._workload, everything)
        others = [obj for obj in everything if obj.metadata.uid not in own]
        volumes = []
        for claim in self._list(PersistentVolumeClaim):
            if uses(self._workload, claim):
                name = str(key_of_object(claim))
                self._claims[name] = claim
                users = [obj for obj in others if uses(obj, claim)]
                names = [str(key_of_object(obj)) for obj in _top_level(users)]
                volumes.append(Volume(name, claim.metadata.uid in self._own, names, self._is_retained(claim)))
        paths = (volume.volumeSource.hostPath.path for volume in _pod_spec(self._workload).volumes)
        return volumes + [Volume(f"the host's {path}", is_own=False) for path in paths if path]

    def reset(self, names: Collection[str]) -> None:
        """Replace these volumes of ``find_volumes``. A claim remains until its pods have stopped."""
        claims, client = [self._claims[name] for name in names], self._objects.client
        for claim in claims:
            run_blocking(self._objects.delete(claim))
        pods = self._list(Pod)
        own = owned_by(self._workload, [*self._list(ReplicaSet), *pods])
        for pod in pods:
            if pod.metadata.uid in own:
                run_blocking(self._objects.delete(pod))
        for claim in claims:
            run_blocking(self._objects.wait_until_gone(claim, key_of_object(claim)))
            with suppress(errors.AlreadyExists):  # a StatefulSet may have been faster
                run_blocking(client.create(empty_copy(claim)))

    def _list(self, kind: Any) -> list[Any]:
        return [*run_blocking(self._objects.client.list(kind, self._workload.metadata.namespace)).items]

    def _is_retained(self, claim: PersistentVolumeClaim) -> bool:
        if not claim.spec.volumeName:
            return False
        with suppress(errors.NotFound):
            volume = run_blocking(self._objects.client.get(PersistentVolume, claim.spec.volumeName))
            return bool(volume.spec.persistentVolumeReclaimPolicy != "Delete")
        return False


def owned_by(workload: Any, objects: Sequence[Any]) -> set[str]:
    """The UIDs of a workload, its ReplicaSets and its pods. Pure."""
    uids = {workload.metadata.uid}
    for _ in range(2):
        uids |= {obj.metadata.uid for obj in objects if (owner := meta.controller_of(obj)) and owner.uid in uids}
    return uids


def uses(obj: Any, claim: PersistentVolumeClaim) -> bool:
    """Whether a pod mounts a claim, or the pods of a workload would. Pure."""
    if isinstance(obj, StatefulSet) and is_named_by(claim, obj):
        return True
    return claim.metadata.name in used_by(Pod(metadata=obj.metadata, spec=_pod_spec(obj)))


def empty_copy(claim: PersistentVolumeClaim) -> PersistentVolumeClaim:
    """A claim like this one, for which a new volume is provisioned. Pure."""
    old, copy = claim.metadata, PersistentVolumeClaim(spec=claim.spec)
    copy.spec.ClearField("volumeName")
    copy.metadata.name, copy.metadata.namespace = old.name, old.namespace
    copy.metadata.labels.update(old.labels)
    copy.metadata.annotations.update(
        {key: text for key, text in old.annotations.items() if not key.startswith(BINDING)}
    )
    copy.metadata.ownerReferences.extend(old.ownerReferences)
    return copy


def _top_level(objects: Sequence[Any]) -> list[Any]:
    uids = {obj.metadata.uid for obj in objects}
    return [obj for obj in objects if not any(owner.uid in uids for owner in obj.metadata.ownerReferences)]


def _pod_spec(obj: Any) -> PodSpec:
    if isinstance(obj, Pod):
        return obj.spec
    spec: PodSpec = (obj.spec.jobTemplate if isinstance(obj, CronJob) else obj).spec.template.spec
    return spec
