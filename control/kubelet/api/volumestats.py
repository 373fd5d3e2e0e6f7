"""The usage of the persistent volumes of pods, for ``/stats/summary`` and ``/metrics``."""

import asyncio
import os
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from knarr.control.api.storage import claims
from knarr.control.kubelet.worker import PodWorker

WAIT_S = 2.0
"""The timeout, in seconds, for querying a file system. NFS does not respond at all while its server is down."""


@dataclass(frozen=True)
class VolumeUsage:
    """The disk usage of one of a pod's persistent volumes."""

    pod_uid: str
    volume: str
    namespace: str
    claim: str
    disk: os.statvfs_result


class VolumeStats:
    """Measures each volume in its own thread, and omits those that do not respond."""

    def __init__(self) -> None:
        self._blocked: dict[str, threading.Thread] = {}
        """The threads that are still waiting for a file system, by path. No second thread is started for a path."""

    async def read(self, workers: Iterable[PodWorker]) -> list[VolumeUsage]:
        """Return the disk usage of the persistent volumes of all active pods."""
        claims = [claim for worker in workers if worker.is_active for claim in _claims(worker)]
        disks = await asyncio.to_thread(self._measure, {path for path, _ in claims})
        return [VolumeUsage(*names, disks[path]) for path, names in claims if path in disks]

    def _measure(self, paths: set[str]) -> dict[str, os.statvfs_result]:
        disks: dict[str, os.statvfs_result] = {}

        def measure(path: str) -> None:
            with suppress(OSError):
                disks[path] = os.statvfs(path)

        blocked = {path: thread for path, thread in self._blocked.items() if thread.is_alive()}
        threads = {path: threading.Thread(target=measure, args=(path,), daemon=True) for path in paths - blocked.keys()}
        for thread in threads.values():
            thread.start()
        deadline = time.monotonic() + WAIT_S
        for thread in threads.values():
            thread.join(max(deadline - time.monotonic(), 0))
        self._blocked = blocked | {path: thread for path, thread in threads.items() if thread.is_alive()}
        return dict(disks)


def _claims(worker: PodWorker) -> Iterator[tuple[str, tuple[str, str, str, str]]]:
    """Yield ``(path, (pod UID, volume name, namespace, claim name))`` for each mounted claim of a pod."""
    pod = worker.subject.pod
    paths = worker.subject.volume_paths
    assert pod is not None
    for volume in pod.spec.volumes:
        if (claim := claims.name_for(pod, volume)) and volume.name in paths:
            yield paths[volume.name], (worker.uid, volume.name, pod.metadata.namespace, claim)
