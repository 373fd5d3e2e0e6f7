"""The CronJob controller: the control loop around ``cronjob_plan.py``."""

import logging
from collections import deque

from knarr.control.api import meta
from knarr.control.api.cluster.events import reference_to
from knarr.control.client import errors
from knarr.control.client.informer import latest
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.indexers import list_controlled
from knarr.control.controllers.jobs.cronjob_plan import Actions, delay_after_edit_s, reconcile
from knarr.protos.k8s import batch_v1_pb2 as batch

log = logging.getLogger(__name__)

DELETED_MAX = 1000


class CronJobController(Controller):
    """Creates the jobs of every CronJob, and deletes those beyond its history limits."""

    name = "cronjob"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.owners = env.informer(batch.CronJob)
        self.jobs = env.informer(batch.Job)
        self._deleted: deque[str] = deque(maxlen=DELETED_MAX)
        """The UIDs of Jobs that this controller recently deleted, which must not be reported as missing."""
        self.owners.add_handler(self._owner_changed)
        self.jobs.add_handler(self._job_changed)

    def _owner_changed(self, old: batch.CronJob | None, new: batch.CronJob | None) -> None:
        if old is not None and new is not None and (delay_s := delay_after_edit_s(old, new, self.env.now())):
            self.queue.add_after(meta.key(new), delay_s)
        else:
            self.enqueue_object(old, new)

    def _job_changed(self, old: batch.Job | None, new: batch.Job | None) -> None:
        job = latest(old, new)
        controller = meta.controller_of(job)
        if controller is not None and controller.kind == "CronJob":
            self.queue.add(f"{job.metadata.namespace}/{controller.name}")

    async def sync(self, key: str) -> None:
        """Create and delete the Jobs of CronJob ``key``, and update its status."""
        owner = self.owners.get(key)
        if owner is None:
            return
        actions = reconcile(owner, await self._jobs_of(owner), self.env.now(), self._deleted)
        try:
            await self._apply(owner, actions)
        except errors.NotFound:
            log.debug("cron job is gone", extra={"cronjob": key})
            return
        for event in actions.events:
            self.recorder.record(reference_to(owner), *event)
        if actions.requeue_after_s is not None:
            self.queue.add_after(key, actions.requeue_after_s)

    async def _jobs_of(self, owner: batch.CronJob) -> list[batch.Job]:
        """Return the CronJob's Jobs. Active Jobs that are missing from the cache are fetched from the server."""
        jobs = list_controlled(self.jobs, owner)
        known = {job.metadata.uid for job in jobs}
        for reference in (reference for reference in owner.status.active if reference.uid not in known):
            try:
                job = await self.client.get(batch.Job, reference.name, namespace=owner.metadata.namespace)
            except errors.NotFound:
                continue
            except errors.ApiError as err:
                self.recorder.warning(owner, "FailedGet", f"Get job: {err.message}")
                raise
            if job.metadata.uid == reference.uid and meta.is_controlled_by(job, owner):
                jobs = [*jobs, job]
        return jobs

    async def _apply(self, owner: batch.CronJob, actions: Actions) -> None:
        for job in actions.delete:
            await self._delete(owner, job)
        if actions.create is not None:
            await self._create(owner, actions.create)
        if actions.status != owner.status:
            changed: batch.CronJob = meta.copy_of(owner)
            changed.status.CopyFrom(actions.status)
            await self.client.update_status(changed)

    async def _create(self, owner: batch.CronJob, job: batch.Job) -> None:
        try:
            await self.client.create(job)
        except errors.AlreadyExists as err:
            existing = await self.client.get(batch.Job, job.metadata.name, namespace=job.metadata.namespace)
            if not meta.is_controlled_by(existing, owner):
                self.recorder.warning(owner, "FailedCreate", f"Error creating job: {err.message}")
        except errors.ApiError as err:
            self.recorder.warning(owner, "FailedCreate", f"Error creating job: {err.message}")
            raise
        else:
            self.recorder.normal(owner, "SuccessfulCreate", f"Created job {job.metadata.name}")

    async def _delete(self, owner: batch.CronJob, job: batch.Job) -> None:
        metadata = job.metadata
        try:
            await self.client.delete(batch.Job, metadata.name, namespace=metadata.namespace, uid=metadata.uid)
        except errors.NotFound, errors.Conflict:
            log.debug("job is gone", extra={"job": meta.key(job)})
        except errors.ApiError as err:
            self.recorder.warning(owner, "FailedDelete", f"Error deleting job {metadata.name}: {err.message}")
            raise
        else:
            self._deleted.append(metadata.uid)
            self.recorder.normal(owner, "SuccessfulDelete", f"Deleted job {metadata.name}")
