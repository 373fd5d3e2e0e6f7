"""Resets the DisruptionTarget condition of a pod that was not deleted after all.

An eviction or a preemption first sets the condition and then deletes the pod. If the deletion never follows, the
condition would make a Job's pod failure policy treat any later failure of the pod as a disruption.
"""

from contextlib import suppress

from knarr.control.api import meta
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import core_v1_pb2 as core

STALE_AFTER_S = 120


def stale_at(pod: core.Pod) -> float | None:
    """Return the time at which the pod's DisruptionTarget condition must be reset, or None if no reset is needed."""
    condition = meta.find_condition(pod.status.conditions, "DisruptionTarget")
    if condition is None or condition.status != "True" or meta.is_deleting(pod) or meta.pod_is_finished(pod):
        return None
    if condition.reason == "TerminationByKubelet":  # the kubelet stops a pod without deleting it
        return None
    return float(condition.lastTransitionTime.seconds + STALE_AFTER_S)


class StaleDisruptionController(Controller):
    """Sets stale DisruptionTarget conditions to False."""

    name = "stale-disruption"
    workers = 1

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.pods = env.informer(core.Pod)
        self.pods.add_handler(self._pod_changed)

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        if new is not None and stale_at(new) is not None:
            self.queue.add(meta.key(new))

    async def sync(self, key: str) -> None:
        """Reset the condition of pod ``key`` if it is stale, or check again when it will be."""
        pod = self.pods.get(key)
        if pod is None or (deadline := stale_at(pod)) is None:
            return
        remaining_s = deadline - self.env.now()
        if remaining_s > 0:
            self.queue.add_after(key, remaining_s)
            return
        changed: core.Pod = meta.copy_of(pod)
        meta.set_pod_condition(changed, "DisruptionTarget", "False")
        with suppress(errors.NotFound):
            await self.client.update_status(changed)
