"""Generates what ``debug`` sends: an ephemeral container, a modified copy of a pod, or a node debugging pod.

Source: kubectl's profiles "general" and "sysadmin".

This module is pure (it does no I/O).
"""

from knarr.control.api.codec import to_json
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s import core_v1_pb2 as core

PROFILES = ("general", "sysadmin")
"""The privilege levels of a debug container. ``general`` may trace other processes, and ``sysadmin`` is privileged."""
PROBES = ("livenessProbe", "readinessProbe", "startupProbe")


def ephemeral_container_patch(pod: core.Pod, container: core.Container, target: str, profile: str) -> dict[str, object]:
    """Return the patch that adds an ephemeral container to a running pod.

    If ``target`` is set, the new container shares the target container's PID namespace.
    """
    _apply_profile(container, profile)
    desired = core.Pod()
    desired.CopyFrom(pod)
    added = desired.spec.ephemeralContainers.add(targetContainerName=target or None)
    added.ephemeralContainerCommon.ParseFromString(container.SerializeToString())  # the same fields
    return {"spec": {"ephemeralContainers": to_json(desired)["spec"]["ephemeralContainers"][-1:]}}


def copy_of(pod: core.Pod, name: str, container: core.Container, share_processes: bool, profile: str) -> core.Pod:
    """A copy of ``pod`` with ``container`` added, and without labels, so that no controller or service selects it.

    If the pod has a container of that name, change its image (if one is given) and its command instead.
    """
    copy = core.Pod(spec=pod.spec)
    copy.metadata.name, copy.metadata.namespace = name, pod.metadata.namespace
    copy.spec.ClearField("nodeName")
    copy.spec.ClearField("ephemeralContainers")
    copy.spec.shareProcessNamespace = share_processes
    target = next((existing for existing in copy.spec.containers if existing.name == container.name), None)
    if target is None and not container.image:
        raise CtlError("you must specify image when creating new container")
    if target is None:
        target = copy.spec.containers.add(name=container.name)
    elif container.command:
        target.ClearField("command")
        target.ClearField("args")
    target.MergeFrom(container)
    _apply_profile(target, profile)
    for item in copy.spec.containers:
        for probe in PROBES:
            item.ClearField(probe)
    return copy


def node_debug_pod(node: str, container: core.Container, profile: str) -> core.Pod:
    """A pod in the host namespaces of ``node``, with the node's file system at /host."""
    pod = core.Pod()
    pod.metadata.generateName = f"node-debugger-{node}-"
    spec = pod.spec
    spec.nodeName = node
    spec.restartPolicy = "Never"
    spec.hostNetwork = spec.hostPID = spec.hostIPC = True
    spec.tolerations.add(operator="Exists")
    spec.volumes.add(name="host-root").volumeSource.hostPath.path = "/"
    spec.containers.add().CopyFrom(container)
    spec.containers[0].volumeMounts.add(name="host-root", mountPath="/host")
    if profile == "sysadmin":
        _apply_profile(spec.containers[0], profile)
    return pod


def _apply_profile(container: core.Container, profile: str) -> None:
    if profile == "sysadmin":
        container.securityContext.privileged = True
    elif "SYS_PTRACE" not in container.securityContext.capabilities.add:
        container.securityContext.capabilities.add.append("SYS_PTRACE")
