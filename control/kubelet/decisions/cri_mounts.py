"""Translates a container's volumeMounts to CRI mounts. This module is pure (it does no I/O)."""

from collections.abc import Iterable, Mapping
from pathlib import Path

from knarr.control.api.pods.annotations import FILL_VOLUMES
from knarr.control.kubelet.decisions.cri_inputs import Inputs
from knarr.control.kubelet.decisions.env import ConfigError, expand
from knarr.control.kubelet.decisions.hostpaths import STANDARD_ROOT, with_node_mounts
from knarr.formats.references import referenced_names
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

PROPAGATION = {
    "HostToContainer": cri.PROPAGATION_HOST_TO_CONTAINER,
    "Bidirectional": cri.PROPAGATION_BIDIRECTIONAL,
}


def container_mounts(pod: core.Pod, spec: core.Container, inputs: Inputs) -> Iterable[cri.Mount]:
    """Yield the CRI mounts for a container's volumes, followed by extra mounts such as /etc/hosts.

    Raises ConfigError.
    """
    readonly = {volume.name for volume in pod.spec.volumes if _is_readonly(volume)}
    taken = {mount.mountPath for mount in spec.volumeMounts}
    for index, mount in enumerate(spec.volumeMounts):
        target = mount.mountPath if mount.mountPath.startswith("/") else "/" + mount.mountPath
        if (image := inputs.images.get(mount.name)) is not None:
            part = subpath_of(mount, inputs.environment)
            yield cri.Mount(container_path=target, image=image, image_sub_path=part, readonly=True)
            continue
        result = cri.Mount(
            container_path=target,
            host_path=inputs.subpaths.get(index) or volume_path(mount, inputs.volumes),
            readonly=mount.readOnly or mount.name in readonly,
            recursive_read_only=_is_recursive(mount, inputs.can_protect_submounts),
            propagation=PROPAGATION.get(mount.mountPropagation, cri.PROPAGATION_PRIVATE),
        )
        part = subpath_of(mount, inputs.environment) if mount.name in inputs.node_mounts else ""
        result, *nested = with_node_mounts(result, inputs.node_mounts.get(mount.name, ()), part)
        yield result
        yield from (inner for inner in nested if inner.container_path not in taken)
        if _needs_real_path(pod, spec, mount, result.host_path):
            duplicate = cri.Mount()
            duplicate.CopyFrom(result)
            duplicate.container_path = result.host_path
            yield duplicate
    yield from (mount for mount in inputs.mounts if mount.container_path not in taken)


def _needs_real_path(pod: core.Pod, spec: core.Container, mount: core.VolumeMount, real: str) -> bool:
    """Return whether a hostPath volume under /var/lib/kubelet must also be mounted at its real host path.

    CSI drivers need this if the kubelet uses another directory, because the kubelet sends them real host paths.
    """
    target = Path(mount.mountPath)
    if not target.is_relative_to(STANDARD_ROOT) or mount.subPath or mount.subPathExpr:
        return False
    sources = (volume.volumeSource.hostPath.path for volume in pod.spec.volumes if volume.name == mount.name)
    return target in map(Path, sources) and all(Path(other.mountPath) != Path(real) for other in spec.volumeMounts)


def subpath_of(mount: core.VolumeMount, environment: Mapping[str, str | bytes]) -> str:
    """Return a mount's expanded subPath, or "" if the whole volume is mounted. Raises ConfigError."""
    if missing := sorted(name for name in referenced_names(mount.subPathExpr) if not environment.get(name)):
        raise ConfigError(f"volumeMount {mount.mountPath}: subPathExpr: missing value for {', '.join(missing)}")
    path = expand(mount.subPathExpr, environment) if mount.subPathExpr else mount.subPath
    if path.startswith("/") or ".." in path.split("/"):
        raise ConfigError(f"volumeMount {mount.mountPath}: subPath must be relative and stay inside the volume")
    return path


def volume_path(mount: core.VolumeMount, volumes: Mapping[str, str]) -> str:
    """Return the host path of a mount's volume. Raises ConfigError if the volume does not exist."""
    if mount.name not in volumes:
        raise ConfigError(f"volumeMount {mount.mountPath}: the pod has no volume {mount.name}")
    return volumes[mount.name]


def wants_recursion(mount: core.VolumeMount) -> bool:
    """Return whether a volume mount asks for its submounts to be read-only too."""
    return mount.recursiveReadOnly in ("IfPossible", "Enabled")


def _is_recursive(mount: core.VolumeMount, is_possible: bool) -> bool:
    if mount.recursiveReadOnly == "Enabled" and not is_possible:
        raise ConfigError(
            f"volumeMount {mount.mountPath}: the runtime of this node does not support recursiveReadOnly: "
            "use knarr's runtime or containerd 2.0 or later, or set IfPossible"
        )
    return wants_recursion(mount) and is_possible


def _is_readonly(volume: core.Volume) -> bool:
    return is_projected(volume) or volume.volumeSource.persistentVolumeClaim.readOnly


def is_projected(volume: core.Volume) -> bool:
    """Return whether the kubelet writes the volume's files, as it does for a ConfigMap or Secret.

    Such volumes are mounted read-only, so that a container cannot redirect the kubelet's writes with symlinks
    (CVE-2017-1002102).
    """
    return any(volume.volumeSource.HasField(kind) for kind in ("configMap", "secret", "downwardAPI", "projected"))


def host_path_sources(pod: core.Pod, spec: core.Container, inputs: Inputs) -> list[tuple[str, bool]]:
    """Return ``(host path, read-only)`` for each of a container's hostPath mounts."""
    names = {volume.name for volume in pod.spec.volumes if volume.volumeSource.HasField("hostPath")}
    return [
        (inputs.subpaths.get(index) or volume_path(mount, inputs.volumes), mount.readOnly)
        for index, mount in enumerate(spec.volumeMounts)
        if mount.name in names
    ]


def paths_to_fill(pod: core.Pod, spec: core.Container) -> list[str]:
    """Return the mount paths whose volumes should be populated from the image, as requested by a pod annotation.

    Only emptyDir volumes and writable claims qualify, because the pod could write to these anyway.
    """
    requested = pod.metadata.annotations.get(FILL_VOLUMES, "").split("\n")
    writable = {
        volume.name
        for volume in pod.spec.volumes
        if any(map(volume.volumeSource.HasField, ("emptyDir", "persistentVolumeClaim"))) and not _is_readonly(volume)
    }
    return [mount.mountPath for mount in spec.volumeMounts if mount.mountPath in requested and mount.name in writable]
