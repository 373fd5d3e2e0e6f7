"""Measures how much memory, disk space and process ids pods use.

This is expensive, since it walks all directories that pods wrote to. It runs only to choose a pod for eviction, and for
pods with storage limits.
"""

import asyncio
import logging
import os
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path

from knarr.control.kubelet.cri import cgroups
from knarr.control.kubelet.cri.runtime import Runtime
from knarr.control.kubelet.decisions import qos
from knarr.control.kubelet.decisions.eviction.usage import ContainerUsage, PodUsage, Space
from knarr.control.kubelet.decisions.state import CONTAINER_NAME, POD_UID
from knarr.control.kubelet.shared_state import PodState
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)


class UsageMeter:
    """Measures the usage of pods. ``measure`` raises RuntimeCallError."""

    def __init__(self, runtime: Runtime, volumes: Path, cgroup_root: str) -> None:
        """``volumes`` is the directory that contains the per-pod directories."""
        self._runtime = runtime
        self._volumes = volumes
        self._cgroup_root = cgroup_root

    async def measure(self, subjects: Iterable[PodState], per_pod: bool = False) -> dict[str, PodUsage]:
        """Return each pod's resource usage, by UID.

        With ``per_pod``, the runtime is queried separately for each pod.
        """
        known = [subject for subject in subjects if subject.pod is not None]
        selectors = [{POD_UID: subject.uid} for subject in known] if per_pod else [{}]
        stats = [row for selector in selectors for row in await self._stats(selector)]
        paths = {path for subject in known for path in self._directories(subject).values()}
        sizes = await asyncio.to_thread(disk_usage, paths)
        return {subject.uid: self._usage(subject, stats, sizes) for subject in known}

    async def _stats(self, labels: dict[str, str]) -> list[cri.ContainerStats]:
        request = cri.ListContainerStatsRequest(filter=cri.ContainerStatsFilter(label_selector=labels))
        return list((await self._runtime.call("ListContainerStats", request)).stats)

    def _directories(self, subject: PodState) -> dict[tuple[str, str], Path]:
        """The directories to measure: emptyDirs, and the containers' log directories."""
        if subject.pod is None:  # it was deleted during the measurement
            return {}
        top = self._volumes / subject.uid / "volumes"
        paths = {("volume", name): top / name for name in empty_dirs(subject.pod)}
        known = subject.runtime.containers if subject.runtime is not None else ()
        return paths | {
            ("log", container.name): Path(container.log_path).parent for container in known if container.log_path
        }

    def _usage(self, subject: PodState, stats: list[cri.ContainerStats], sizes: Mapping[Path, Space]) -> PodUsage:
        paths = self._directories(subject)
        containers = {}
        for row in stats:
            labels = row.attributes.labels
            if labels.get(POD_UID) == subject.uid:
                name = labels.get(CONTAINER_NAME, "")
                layer = Space(row.writable_layer.used_bytes.value, row.writable_layer.inodes_used.value)
                logs = sizes.get(paths.get(("log", name), Path()), Space())
                containers[name] = ContainerUsage(row.memory.working_set_bytes.value, layer, logs)
        volumes = {name: sizes.get(path, Space()) for (kind, name), path in paths.items() if kind == "volume"}
        return PodUsage(containers, volumes, self._processes(subject.uid))

    def _processes(self, uid: str) -> int:
        """Return the number of processes in a pod's cgroup, or 0 if it cannot be read."""
        for parent in qos.cgroups_of(uid, self._cgroup_root):
            for top in cgroups.hierarchies():
                try:
                    return int((top / parent.lstrip("/") / "pids.current").read_text())
                except OSError, ValueError:
                    continue
        return 0


def empty_dirs(pod: core.Pod) -> list[str]:
    """The names of the pod's emptyDir volumes."""
    return [volume.name for volume in pod.spec.volumes if volume.volumeSource.HasField("emptyDir")]


def disk_usage(paths: Iterable[Path]) -> dict[Path, Space]:
    """The disk usage of each directory that exists."""
    existing = sorted(str(path) for path in paths if path.is_dir())
    if not existing:
        return {}
    sizes = _du(existing, "--block-size=1")
    inodes = _du(existing, "--inodes")
    return {Path(path): Space(sizes.get(path, 0), inodes.get(path, 0)) for path in existing}


def _du(paths: list[str], unit: str) -> dict[str, int]:
    """Run ``du``, which is faster than walking in Python. Ignore its exit code: files may vanish while it runs."""
    command = ["du", "--summarize", "--one-file-system", "--null", unit, "--", *paths]
    result = subprocess.run(command, capture_output=True, check=False, env={**os.environ, "LC_ALL": "C"})
    rows = (row.partition(b"\t") for row in result.stdout.split(b"\0") if row)
    return {os.fsdecode(path): int(count) for count, _, path in rows}
