"""Records an event for settings that Kubernetes' API server accepts, but that knarr's nodes do not implement."""

from knarr.control.api.meta import ApiObject
from knarr.control.api.support.check import find_unsupported
from knarr.control.apiserver.background.unsupported_events import MESSAGE_MAX, REASON
from knarr.control.controllers.controller import Environment
from knarr.protos.k8s.core_v1_pb2 import PersistentVolume, PersistentVolumeClaim, Pod, Service
from knarr.protos.k8s.networking_v1_pb2 import Ingress
from knarr.protos.k8s.storage_v1_pb2 import StorageClass

IN_CONTROL_PLANE = (
    "core.PodSpec.schedulingGroup",
    "core.PersistentVolumeSpec.persistentVolumeReclaimPolicy",
    "volume.beta.kubernetes.io/storage-class",
)
"""Fields and annotations that need no warning, because the upstream control plane implements them."""


def report_unsupported_fields(env: Environment) -> None:
    """Register informer handlers that record a warning event when an object uses an unsupported field."""

    def changed(old: ApiObject | None, new: ApiObject | None) -> None:
        if new is not None and (message := _describe(new)) and (old is None or _describe(old) != message):
            env.recorder.warning(new, REASON, message)

    for kind in (Pod, Service, Ingress, PersistentVolume, PersistentVolumeClaim, StorageClass):
        env.informer(kind).add_handler(changed)


def _describe(obj: ApiObject) -> str:
    findings = (
        item for item in find_unsupported(obj) if (item.gap.annotation or item.gap.fields) not in IN_CONTROL_PLANE
    )
    return "; ".join(map(str, findings))[:MESSAGE_MAX]
