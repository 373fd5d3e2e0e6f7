"""The Job controller, and a controller that removes the Job tracking finalizer from orphaned pods."""

import logging

from knarr.concurrency.tasks import run_all
from knarr.control.api import meta
from knarr.control.client import Client, errors
from knarr.control.client.informer import latest
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.indexers import list_controlled
from knarr.control.controllers.jobs.job_plan import expires_in, finished_condition, is_managed, reconcile
from knarr.control.controllers.jobs.tracking import TRACKING, is_tracked
from knarr.control.controllers.workloads.pod_owner import PodOwner, followed_by
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)


class JobController(PodOwner):
    """Creates and deletes the pods of Jobs, and updates the Jobs' status."""

    name = "job"
    kind = batch.Job
    finalizers = (TRACKING,)

    async def sync(self, key: str) -> None:
        """Reconcile the pods and status of Job ``key``, or delete the Job if its TTL has expired."""
        job = self.owners.get(key)
        if job is None or not is_managed(job):
            return
        if finished_condition(job):
            await self._expire(job)
            return
        actions = reconcile(job, self.pods_for(job), self.settled(key), self.env.now())

        async def report() -> None:
            if actions.status is not None and actions.status != job.status:
                await self._report(job, actions.status)

        async with followed_by(report):
            await self.claim(job, actions.claim)
            await run_all(*(remove_tracking_finalizer(self.client, pod) for pod in actions.free))
            await self.change(job, actions.create, actions.delete)
            for leniency, subject in actions.leniencies:
                self.recorder.not_portable(job, leniency, subject)
        if actions.requeue_after_s is not None:
            self.queue.add_after(key, actions.requeue_after_s)

    async def _report(self, job: batch.Job, status: batch.JobStatus) -> None:
        changed: batch.Job = meta.copy_of(job)
        changed.status.CopyFrom(status)
        try:
            await self.client.update_status(changed)
        except errors.NotFound:
            log.debug("job is gone", extra={"job": meta.key(job)})
            return
        for condition in status.conditions:
            if not meta.condition_is(job.status.conditions, condition.type, condition.status):
                self._record_event(job, condition)

    def _record_event(self, job: batch.Job, condition: batch.JobCondition) -> None:
        if condition.type == "Failed":
            self.recorder.warning(job, condition.reason, condition.message)
        elif condition.type == "Complete":
            self.recorder.normal(job, "Completed", "Job completed")
        elif condition.type == "Suspended":
            self.recorder.normal(job, condition.reason.removeprefix("Job"), condition.message)

    async def _expire(self, job: batch.Job) -> None:
        """Delete a finished job when its TTL has expired."""
        wait_s = expires_in(job, self.env.now())
        if wait_s is None or meta.is_deleting(job):
            return
        if wait_s > 0:
            self.queue.add_after(meta.key(job), wait_s)
            return
        metadata = job.metadata
        try:
            await self.client.delete(
                batch.Job,
                metadata.name,
                namespace=metadata.namespace,
                propagation="Foreground",
                uid=metadata.uid,
                resource_version=metadata.resourceVersion,
            )
        except errors.NotFound:
            log.debug("job is gone", extra={"job": meta.key(job)})


class OrphanedPodController(Controller):
    """Removes the finalizer from pods that no job controls any more. Otherwise they could never be deleted."""

    name = "job-tracking"
    workers = 1

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.pods = env.informer(core.Pod)
        self.jobs = env.informer(batch.Job)
        self.pods.add_handler(self._pod_changed)
        self.jobs.add_handler(self._job_changed)

    def _job_changed(self, old: batch.Job | None, new: batch.Job | None) -> None:
        if new is None or finished_condition(new):
            for pod in list_controlled(self.pods, latest(old, new)):
                self._pod_changed(None, pod)

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        if new is not None and is_tracked(new):
            controller = meta.controller_of(new)
            job = self.jobs.get(f"{new.metadata.namespace}/{controller.name}") if controller is not None else None
            if job is None or not _will_count(job, new):
                self.queue.add(meta.key(new))

    async def sync(self, key: str) -> None:
        """Remove the tracking finalizer from pod ``key`` if its Job is gone or has ended.

        The Job is read from the server, because the cache may be stale.
        """
        pod = self.pods.get(key)
        if pod is None or not is_tracked(pod):
            return
        controller = meta.controller_of(pod)
        if controller is not None:
            try:
                job = await self.client.get(batch.Job, controller.name, namespace=pod.metadata.namespace)
            except errors.NotFound:
                log.debug("job is gone", extra={"pod": key})
            else:
                if _will_count(job, pod):
                    return
        await remove_tracking_finalizer(
            self.client, pod, pod.metadata.resourceVersion
        )  # unless a job adopts it meanwhile


def _will_count(job: batch.Job, pod: core.Pod) -> bool:
    """Whether the Job still needs the pod's finalizer. A slow request can create a pod after its Job has ended."""
    return meta.is_controlled_by(pod, job) and not (is_managed(job) and finished_condition(job))


async def remove_tracking_finalizer(client: Client, pod: core.Pod, version: str = "") -> None:
    """Remove the Job tracking finalizer from a pod. ``version`` is an optional resourceVersion precondition."""
    patch = {"metadata": {"uid": pod.metadata.uid, "$deleteFromPrimitiveList/finalizers": [TRACKING]}}
    if version:
        patch["metadata"]["resourceVersion"] = version
    try:
        await client.patch(core.Pod, pod.metadata.name, patch, namespace=pod.metadata.namespace, patch_type="strategic")
    except errors.NotFound, errors.Conflict:
        log.debug("pod is gone", extra={"pod": meta.key(pod)})
