"""Creates a pod's volumes as host directories before its containers start.

``files_of`` is pure: it returns the files of a configMap, secret, downwardAPI or projected volume. ``Volumes`` writes
them as Kubernetes does: into a new timestamped directory, then it renames the ``..data`` link, so that readers see
either all old or all new files.
"""

import logging
import os
import shutil
import stat
import threading
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from knarr.control.api.formats import quantity
from knarr.control.api.pods.references import containers_of
from knarr.control.api.storage import claims
from knarr.control.kubelet.decisions import hugepages, qos
from knarr.control.kubelet.decisions.cri_config import fqdn_of
from knarr.control.kubelet.decisions.env import ConfigError, Sources, field_value, resource_value
from knarr.control.kubelet.decisions.hostpaths import relocate
from knarr.control.kubelet.decisions.keep_id import may_be_mapped
from knarr.control.kubelet.storage import exclusive
from knarr.control.kubelet.storage.csi.ownership import group_of
from knarr.control.kubelet.storage.mounts import mount_hugepages, mount_points_in, mount_tmpfs, unmount
from knarr.control.kubelet.storage.subpaths import bind_subpath, release_subpaths
from knarr.control.kubelet.userns import shift_of
from knarr.linux.privileges import PRIVILEGES
from knarr.linux.trees import remove_tree
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

DEFAULT_MODE = 0o644
NODE_HOSTS = Path("/etc/hosts")
SUBPATHS = "volume-subpaths"
"""Subdirectory of a pod's directory with the bind mounts of ``Volumes.subpath``."""


@dataclass(frozen=True)
class File:
    """One file of a volume."""

    path: str
    content: bytes
    mode: int
    owner: int = -1
    """The user id of its owner; -1 leaves it to root."""


def files_of(pod: core.Pod, volume: core.Volume, sources: Sources) -> list[File] | None:
    """The files of a configMap, secret, downwardAPI or projected volume; None for other kinds. Raises ConfigError."""
    source = volume.volumeSource
    if source.HasField("configMap"):
        ref = source.configMap
        data = _config_map(ref.localObjectReference.name, ref.optional, sources)
        return _select_files(data, ref.items, _mode(ref), f"configmap {ref.localObjectReference.name}", ref.optional)
    if source.HasField("secret"):
        secret_ref = source.secret
        secret_data = _secret(secret_ref.secretName, secret_ref.optional, sources)
        return _select_files(
            secret_data, secret_ref.items, _mode(secret_ref), f"secret {secret_ref.secretName}", secret_ref.optional
        )
    if source.HasField("downwardAPI"):
        return _downward(pod, source.downwardAPI.items, _mode(source.downwardAPI), sources)
    if source.HasField("projected"):
        return _projected_files(pod, source.projected, sources)
    return None


def _mode(
    source: core.ConfigMapVolumeSource
    | core.SecretVolumeSource
    | core.DownwardAPIVolumeSource
    | core.ProjectedVolumeSource,
) -> int:
    return int(source.defaultMode) if source.HasField("defaultMode") else DEFAULT_MODE


def _config_map(name: str, optional: bool, sources: Sources) -> dict[str, bytes]:
    config_map = sources.config_maps.get(name)
    if config_map is None:
        if optional:
            return {}
        raise ConfigError(f'configmap "{name}" not found')
    return {**{key: text.encode() for key, text in config_map.data.items()}, **config_map.binaryData}


def _secret(name: str, optional: bool, sources: Sources) -> dict[str, bytes]:
    secret = sources.secrets.get(name)
    if secret is None:
        if optional:
            return {}
        raise ConfigError(f'secret "{name}" not found')
    return dict(secret.data)


def _select_files(
    data: Mapping[str, bytes], items: Iterable[core.KeyToPath], mode: int, what: str, optional: bool
) -> list[File]:
    selected = list(items)
    if not selected:
        return [File(key, content, mode) for key, content in sorted(data.items())]
    files = []
    for item in selected:
        if item.key in data:
            files.append(
                File(_require_relative(item.path), data[item.key], item.mode if item.HasField("mode") else mode)
            )
        elif not optional:
            raise ConfigError(f"{what} references non-existent key: {item.key}")
    return files


def _require_relative(path: str) -> str:
    if path.startswith("/") or ".." in path.split("/"):
        raise ConfigError(f"volume path {path} must be relative and stay inside the volume")
    return path


def _downward(pod: core.Pod, items: Iterable[core.DownwardAPIVolumeFile], mode: int, sources: Sources) -> list[File]:
    files = []
    for item in items:
        if item.HasField("fieldRef"):
            text = field_value(pod, item.fieldRef.fieldPath, sources)
        else:
            text = resource_value(pod, pod.spec.containers[0], item.resourceFieldRef, sources.allocatable)
        files.append(File(_require_relative(item.path), text.encode(), item.mode if item.HasField("mode") else mode))
    return files


def _projected_files(pod: core.Pod, projected: core.ProjectedVolumeSource, sources: Sources) -> list[File]:
    mode = _mode(projected)
    files: list[File] = []
    for source in projected.sources:
        if source.HasField("configMap"):
            name, optional = source.configMap.localObjectReference.name, source.configMap.optional
            files += _select_files(
                _config_map(name, optional, sources), source.configMap.items, mode, f"configmap {name}", optional
            )
        elif source.HasField("secret"):
            name, optional = source.secret.localObjectReference.name, source.secret.optional
            files += _select_files(
                _secret(name, optional, sources), source.secret.items, mode, f"secret {name}", optional
            )
        elif source.HasField("downwardAPI"):
            files += _downward(pod, source.downwardAPI.items, mode, sources)
        elif source.HasField("serviceAccountToken"):
            token = source.serviceAccountToken
            content = sources.tokens[token.audience, token.expirationSeconds].encode()
            # With keep-id, the same user has another ID on the node.
            user = -1 if sources.keeps_id and may_be_mapped(pod) else _user(pod)
            is_private = user >= 0 or group_of(pod) is not None
            files.append(File(_require_relative(token.path), content, 0o600 if is_private else mode, user))
        else:
            kind = source.ListFields()[0][0].name if source.ListFields() else "empty"
            raise ConfigError(f"projected volume source {kind} is not supported by this kubelet")
    return files


def _user(pod: core.Pod) -> int:
    """The ``runAsUser`` that all containers of the pod have in common; -1 if there is none."""
    shared = pod.spec.securityContext
    default = shared.runAsUser if shared.HasField("runAsUser") else -1
    contexts = (spec.securityContext for spec in (*pod.spec.initContainers, *pod.spec.containers))
    users = {own.runAsUser if own.HasField("runAsUser") else default for own in contexts}
    return users.pop() if len(users) == 1 else -1


def referenced_objects(pod: core.Pod) -> tuple[set[str], set[str]]:
    """(ConfigMap names, Secret names) that the pod's environment and volumes refer to, optional ones included."""
    maps: set[str] = set()
    secrets: set[str] = set()
    for spec in containers_of(pod.spec):
        for source in spec.envFrom:
            maps.add(source.configMapRef.localObjectReference.name)
            secrets.add(source.secretRef.localObjectReference.name)
        for variable in spec.env:
            maps.add(variable.valueFrom.configMapKeyRef.localObjectReference.name)
            secrets.add(variable.valueFrom.secretKeyRef.localObjectReference.name)
    for volume in pod.spec.volumes:
        maps.add(volume.volumeSource.configMap.localObjectReference.name)
        secrets.add(volume.volumeSource.secret.secretName)
        for projection in volume.volumeSource.projected.sources:
            maps.add(projection.configMap.localObjectReference.name)
            secrets.add(projection.secret.localObjectReference.name)
    return maps - {""}, secrets - {""}


def refuse_block_volumes(pod: core.Pod, claimed: Mapping[str, core.PersistentVolume | None]) -> None:
    """Raise ConfigError if the pod uses a raw block volume: mounting it as a file system could format it."""
    for spec in containers_of(pod.spec):
        if spec.volumeDevices:
            raise ConfigError(f"container {spec.name}: volumeDevices is not supported: use volumeMounts")
    for name, volume in claimed.items():
        if volume is not None and volume.spec.volumeMode == "Block":
            raise ConfigError(f'persistentvolumeclaim "{name}": volumeMode Block is not supported: use Filesystem')


class Volumes:
    """The volumes of this node's pods, below ``root``: ``<root>/<pod uid>/volumes/<volume name>``."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._writing = threading.Lock()  # threads prepare the containers of a pod in parallel

    def uids(self) -> set[str]:
        """The uids of the pods that have a directory."""
        return {entry.name for entry in self.root.iterdir()}

    def pod_dir(self, uid: str) -> Path:
        """The directory of everything the kubelet keeps for a pod, except logs."""
        return self.root / uid

    def mount(self, pod: core.Pod, sources: Sources) -> dict[str, str]:
        """Set up every volume of ``pod`` and return their host paths by name. Raises ConfigError, OSError.

        Images are left out: the runtime mounts them.
        """
        prepared = (volume for volume in pod.spec.volumes if not volume.volumeSource.HasField("image"))
        return {volume.name: str(self._mount_one(pod, volume, sources)) for volume in prepared}

    def _mount_one(self, pod: core.Pod, volume: core.Volume, sources: Sources) -> Path:
        source = volume.volumeSource
        if volume.name in sources.mounted:
            return Path(sources.mounted[volume.name])
        if source.HasField("hostPath"):
            path = relocate(source.hostPath.path, self.root.parent)
            return _host_path(core.HostPathVolumeSource(path=str(path), type=source.hostPath.type), volume.name)
        if claim := claims.name_for(pod, volume):
            return _claim_path(claim, sources)
        path = self.pod_dir(pod.metadata.uid) / "volumes" / volume.name
        files = files_of(pod, volume, sources)
        shift = shift_of(self.pod_dir(pod.metadata.uid))
        if files is not None:
            with self._writing:
                write_files(path, files, group_of(pod), shift)
        elif source.HasField("emptyDir") or not source.ListFields():
            with self._writing:
                _create_empty_dir(path, pod, source.emptyDir, sources, shift)
        else:
            kind = source.ListFields()[0][0].name
            raise ConfigError(f"volume {volume.name}: {kind} is not supported by this kubelet")
        return path

    def hosts_file(self, pod: core.Pod, hostname: str, ips: tuple[str, ...], domain: str) -> Path:
        """Write the pod's /etc/hosts and return its path."""
        path = self.pod_dir(pod.metadata.uid) / "etc-hosts"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(hosts_text(pod, hostname, ips, domain))
        return path

    def message_file(self, pod: core.Pod, container: str, attempt: int) -> Path:
        """Create the termination message file of instance ``attempt`` of a container."""
        path = self.pod_dir(pod.metadata.uid) / "messages" / f"{container}.{attempt}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        path.chmod(0o666)
        return path

    def subpath(self, pod: core.Pod, container: str, index: int, volume: str, path: str) -> Path:
        """Bind-mount ``path`` of a volume for volumeMount ``index`` of a container, and return the mount point. The
        mount lasts until the pod's directory is removed. Raises ConfigError, OSError."""
        target = self.pod_dir(pod.metadata.uid) / SUBPATHS / container / str(index)
        bind_subpath(volume, path, target)
        return target

    def unmount(self, uid: str) -> None:
        """Unmount the sub-paths, NFS volumes and volumes in memory of a pod that has terminated. Raises OSError."""
        exclusive.release(self.pod_dir(uid))
        release_subpaths(self.pod_dir(uid) / SUBPATHS)  # they would keep the memory in use
        for path in mount_points_in(self.pod_dir(uid) / "volumes"):
            unmount(path)

    def remove(self, uid: str) -> None:
        """Remove a pod's directory. If something in it cannot be unmounted, keep it and log a warning."""
        if any((self.pod_dir(uid) / "volumes").glob("kubernetes.io~csi/*")):  # a bind mount would lose its data
            log.warning("a storage driver has not released the pod's volumes", extra={"uid": uid})
            return
        try:
            self.unmount(uid)
        except OSError as err:
            log.warning("cannot remove the pod's directory", extra={"uid": uid, "cause": str(err)})
        else:
            remove_tree(self.pod_dir(uid))


def memory_size(pod: core.Pod, source: core.EmptyDirVolumeSource, sources: Sources) -> int | None:
    """The size in bytes of an emptyDir in memory; None for one on disk. Raises ConfigError for other media.

    It is the smallest of ``sizeLimit``, the pod's memory limit and the node's memory; 0 if none of them is known.
    """
    if source.medium not in ("", "Memory"):
        raise ConfigError(f"emptyDir medium {source.medium} is not supported: use Memory, HugePages, or none")
    if not source.medium:
        return None
    limits = (
        quantity.ceil_value(source.sizeLimit.string or "0"),
        qos.pod_resources(pod).memory_limit_in_bytes,
        quantity.ceil_value(sources.allocatable.get("memory", "0")),
    )
    return min((limit for limit in limits if limit > 0), default=0)


def _set_owner(path: Path, user: int, group: int | None, shift: int) -> None:
    """Set the owner of a file. A user of -1 and a group of None change nothing; see ``shift_of`` for ``shift``."""
    group = -1 if group is None else group
    if shift:
        user, group = max(user, 0) + shift, max(group, 0) + shift
    if (user, group) != (-1, -1):
        os.chown(path, *PRIVILEGES.owner(user, group))


def _create_empty_dir(
    path: Path, pod: core.Pod, source: core.EmptyDirVolumeSource, sources: Sources, shift: int
) -> None:
    """Create an emptyDir on disk, in memory or in huge pages. Raises ConfigError, OSError."""
    is_huge = source.medium.startswith(hugepages.MEDIUM)
    try:
        size = hugepages.page_bytes(pod, source.medium) if is_huge else memory_size(pod, source, sources)
    except hugepages.HugePageSizeError as err:
        raise ConfigError(f"emptyDir: {err}") from err
    path.mkdir(parents=True, exist_ok=True)
    if size is not None and not path.is_mount():
        (mount_hugepages if is_huge else mount_tmpfs)(path, size)
    # As in Kubernetes, only a tmpfs is sticky: on disk, containers of different users may replace each other's files.
    mode = 0o1777 if source.medium == "Memory" else 0o777
    _set_owner(path, -1, group_of(pod), shift)
    if group_of(pod) is not None:
        mode |= stat.S_ISGID
    path.chmod(mode)


HOST_PATH_TESTS = {
    "Directory": stat.S_ISDIR,
    "File": stat.S_ISREG,
    "Socket": stat.S_ISSOCK,
    "CharDevice": stat.S_ISCHR,
    "BlockDevice": stat.S_ISBLK,
}


def _host_path(source: core.HostPathVolumeSource, name: str) -> Path:
    path, kind = Path(source.path), source.type
    if kind == "DirectoryOrCreate" or (not kind and not path.exists()):  # no type: as with containerd
        path.mkdir(parents=True, exist_ok=True)
    elif kind == "FileOrCreate" and not path.exists():
        path.touch()
    test = HOST_PATH_TESTS.get(kind.removesuffix("OrCreate"))
    if test is not None and not (path.exists() and test(path.stat().st_mode)):
        raise ConfigError(f"volume {name}: hostPath type check failed: {path} is not a {kind}")
    return path


def _claim_path(name: str, sources: Sources) -> Path:
    """The directory of a claim's volume on this node."""
    volume = sources.claimed.get(name)
    if volume is None:
        raise ConfigError(f'persistentvolumeclaim "{name}" is not bound')
    source = volume.spec.persistentVolumeSource
    if source.HasField("hostPath"):
        return _host_path(source.hostPath, volume.metadata.name)
    if not source.HasField("local"):
        kind = source.ListFields()[0][0].name if source.ListFields() else "none"
        raise ConfigError(f"persistent volume {volume.metadata.name}: {kind} is not supported by this kubelet")
    if not Path(source.local.path).exists():
        raise ConfigError(f"persistent volume {volume.metadata.name}: {source.local.path} is not on this node")
    return Path(source.local.path)


def write_files(path: Path, files: Iterable[File], group: int | None = None, shift: int = 0) -> None:
    """Replace the files of a volume atomically; do nothing if they are the same already.

    ``group``, if given, owns the files and may read them whatever their mode is.
    """
    path.mkdir(parents=True, exist_ok=True)
    desired = list(files)
    data = path / "..data"
    if data.is_symlink() and _has_content(data, desired):
        return
    fresh = path / f"..{time.time_ns()}"
    for file in desired:
        target = fresh / file.path
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(file.content)
        _set_owner(target, file.owner, group, shift)
        target.chmod(file.mode if group is None else file.mode | 0o440)
    fresh.mkdir(exist_ok=True)
    old = path / data.readlink() if data.is_symlink() else None
    link = path / "..data_tmp"
    link.unlink(missing_ok=True)
    link.symlink_to(fresh.name)
    link.rename(data)
    _link_names(path, desired)
    if old is not None:
        shutil.rmtree(old, ignore_errors=True)


def _has_content(data: Path, files: list[File]) -> bool:
    existing = {str(entry.relative_to(data)): entry for entry in data.rglob("*") if entry.is_file()}
    return set(existing) == {file.path for file in files} and all(
        existing[file.path].read_bytes() == file.content for file in files
    )


def _link_names(path: Path, files: list[File]) -> None:
    """Create the visible names: links into ``..data``, which need no change when the data changes."""
    names = {file.path.split("/")[0] for file in files}
    for name in names:
        link = path / name
        if not link.is_symlink():
            link.symlink_to(f"..data/{name}")
    for entry in path.iterdir():
        if not entry.name.startswith("..") and entry.name not in names:
            entry.unlink()


def hosts_text(pod: core.Pod, hostname: str, ips: tuple[str, ...], domain: str) -> str:
    """The text of a pod's hosts(5) file. With hostNetwork it begins with the node's."""
    if pod.spec.hostNetwork:
        node_lines = NODE_HOSTS.read_text(errors="replace").splitlines() if NODE_HOSTS.exists() else []
        return _with_aliases(pod, ["# Kubernetes-managed hosts file (host network).", *node_lines])
    lines = [
        "# Kubernetes-managed hosts file.",
        "127.0.0.1\tlocalhost",
        "::1\tlocalhost ip6-localhost ip6-loopback",
        "fe00::0\tip6-localnet",
        "fe00::1\tip6-allnodes",
        "fe00::2\tip6-allrouters",
    ]
    names = "\t".join(filter(None, (fqdn_of(pod, domain), hostname)))
    return _with_aliases(pod, lines + [f"{ip}\t{names}" for ip in ips])


def _with_aliases(pod: core.Pod, lines: list[str]) -> str:
    if pod.spec.hostAliases:
        lines += ["", "# Entries added by HostAliases."]
        lines += ["\t".join([alias.ip, *alias.hostnames]) for alias in pod.spec.hostAliases]
    return "\n".join(lines) + "\n"
