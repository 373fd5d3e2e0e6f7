"""Describes the progress of a rollout with kubectl's messages. This module is pure (it does no I/O)."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from knarr.ctl.lib.errors import CtlError

if TYPE_CHECKING:
    from knarr.protos.k8s import apps_v1_pb2 as apps

REVISION = "deployment.kubernetes.io/revision"


def progress(obj: Any) -> tuple[str, bool]:
    """Return a rollout's status message and whether the rollout is complete. Raises CtlError if it has failed."""
    kind = obj.DESCRIPTOR.name
    if kind != "Deployment" and obj.spec.updateStrategy.type != "RollingUpdate":
        raise CtlError(f"rollout status is only available for RollingUpdate strategy type: {obj.metadata.name}")
    if obj.metadata.generation > obj.status.observedGeneration:
        return f"Waiting for {_KIND_NAMES[kind]} spec update to be observed...", False
    return _PROGRESS[kind](obj)


def _of_deployment(deployment: apps.Deployment) -> tuple[str, bool]:
    name = deployment.metadata.name
    spec = deployment.spec
    status = deployment.status
    for condition in status.conditions:
        if condition.type == "Progressing" and condition.reason == "ProgressDeadlineExceeded":
            raise CtlError(f'deployment "{name}" exceeded its progress deadline')
    waiting = f'Waiting for deployment "{name}" rollout to finish: '
    if status.updatedReplicas < spec.replicas:
        return f"{waiting}{status.updatedReplicas} out of {spec.replicas} new replicas have been updated...", False
    if status.replicas > status.updatedReplicas:
        old = status.replicas - status.updatedReplicas
        return f"{waiting}{old} old replicas are pending termination...", False
    if status.availableReplicas < status.updatedReplicas:
        available = status.availableReplicas
        updated = status.updatedReplicas
        return f"{waiting}{available} of {updated} updated replicas are available...", False
    return f'deployment "{name}" successfully rolled out', True


def _of_daemon_set(daemons: apps.DaemonSet) -> tuple[str, bool]:
    name = daemons.metadata.name
    status = daemons.status
    waiting = f'Waiting for daemon set "{name}" rollout to finish: '
    desired = status.desiredNumberScheduled
    if status.updatedNumberScheduled < desired:
        return f"{waiting}{status.updatedNumberScheduled} out of {desired} new pods have been updated...", False
    if status.numberAvailable < desired:
        return f"{waiting}{status.numberAvailable} of {desired} updated pods are available...", False
    return f'daemon set "{name}" successfully rolled out', True


def _of_stateful_set(stateful: apps.StatefulSet) -> tuple[str, bool]:
    spec, status = stateful.spec, stateful.status
    if status.readyReplicas < spec.replicas:
        return f"Waiting for {spec.replicas - status.readyReplicas} pods to be ready...", False
    desired = spec.replicas - spec.updateStrategy.rollingUpdate.partition
    updated = status.updatedReplicas
    if updated < desired:
        progress = f"{updated} out of {desired} new pods have been updated..."
        return f"Waiting for partitioned roll out to finish: {progress}", False
    return f"partitioned roll out complete: {updated} new pods have been updated...", True


_KIND_NAMES = {"Deployment": "deployment", "DaemonSet": "daemon set", "StatefulSet": "statefulset"}
_PROGRESS: dict[str, Callable[[Any], tuple[str, bool]]] = {
    "Deployment": _of_deployment,
    "DaemonSet": _of_daemon_set,
    "StatefulSet": _of_stateful_set,
}
