"""Writes the status of one pod to the API server."""

import asyncio
import logging
from collections.abc import Callable

from knarr.control.api import meta
from knarr.control.client import errors
from knarr.control.kubelet.shared_state import PodState
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

RETRY_S = 1.0


class StatusWriter:
    """Writes one pod's status to the API server.

    It passes each new version of the pod to ``store_pod``, and calls ``wake`` when a failed write can be retried.
    """

    def __init__(self, subject: PodState, store_pod: Callable[[core.Pod], None], wake: Callable[[], None]) -> None:
        self.subject = subject
        self._store_pod = store_pod
        self._wake = wake
        self._last_report: tuple[str, core.PodStatus] | None = None
        self._reported_backoffs: set[tuple[str, str, int]] = set()

    async def write(self, pod: core.Pod, status: core.PodStatus) -> bool:
        """Write the pod's status if it has changed. Return False after a conflict or another temporary failure."""
        self._record_backoff(pod, status)
        if status == pod.status or self._last_report == (pod.metadata.resourceVersion, status):
            return True
        changed: core.Pod = meta.copy_of(pod)
        changed.status.CopyFrom(status)
        try:
            self._store_pod(stored := await self.subject.services.client.update_status(changed))
            # Kubernetes drops the fields that its version lacks, so the stored status may never equal the reported one.
            self._last_report = None if stored.status == status else (stored.metadata.resourceVersion, status)
        except errors.Conflict:
            await self._reread(pod)
            return False
        except errors.NotFound:
            log.debug("pod is gone", extra={"pod": self.subject.key})
        except errors.ApiError as err:
            log.info("cannot report pod status", extra={"pod": self.subject.key, "cause": err.message})
            self._wake_after(RETRY_S)
            return not isinstance(err, errors.Unavailable | errors.Timeout | errors.TooManyRequests)
        return True

    async def _reread(self, pod: core.Pod) -> None:
        try:
            newest = await self.subject.services.client.get(core.Pod, pod.metadata.name, pod.metadata.namespace)
        except errors.ApiError as err:
            log.debug("cannot read pod", extra={"pod": self.subject.key, "cause": err.message})
            self._wake_after(RETRY_S)
            return
        newer = newest.metadata.resourceVersion != pod.metadata.resourceVersion
        if newest.metadata.uid == self.subject.uid and newer:
            self._store_pod(newest)
            self._wake()
        else:
            self._wake_after(RETRY_S)

    def _wake_after(self, delay_s: float) -> None:
        asyncio.get_running_loop().call_later(delay_s, self._wake)

    def _record_backoff(self, pod: core.Pod, status: core.PodStatus) -> None:
        for container in (*status.initContainerStatuses, *status.containerStatuses):
            reason = container.state.waiting.reason
            key = (container.name, reason, container.restartCount)
            if reason in ("CrashLoopBackOff", "ImagePullBackOff") and key not in self._reported_backoffs:
                self._reported_backoffs.add(key)
                self.subject.event("Warning", "BackOff", _backoff_text(pod, container), container.name)


def _backoff_text(pod: core.Pod, container: core.ContainerStatus) -> str:
    if container.state.waiting.reason == "ImagePullBackOff":
        return f'Back-off pulling image "{container.image}"'
    pod_ref = f"{pod.metadata.name}_{pod.metadata.namespace}({pod.metadata.uid})"
    return f"Back-off restarting failed container {container.name} in pod {pod_ref}"
