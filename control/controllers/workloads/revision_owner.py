"""The base of the DaemonSet and StatefulSet controllers: it keeps a ControllerRevision for each template."""

import logging
from collections.abc import Collection

from knarr.control.api import meta
from knarr.control.client import errors
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.indexers import list_claimable
from knarr.control.controllers.workloads.ownership import selector_of
from knarr.control.controllers.workloads.pod_owner import PodOwner
from knarr.control.controllers.workloads.revisions import (
    History,
    Revisioned,
    build_history,
    orphans,
    revisions_to_delete,
)
from knarr.protos.k8s import apps_v1_pb2 as apps

log = logging.getLogger(__name__)


class RevisionedOwner(PodOwner):
    """Base of the controllers whose objects keep a ControllerRevision per template."""

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.revisions = env.informer(apps.ControllerRevision)
        self.revisions.add_handler(self._revision_changed)

    async def history(self, owner: Revisioned) -> History:
        """Return the owner's ControllerRevisions, creating a revision for the current template if needed.

        Raises ApiError.
        """
        known = list_claimable(self.env.informer(apps.ControllerRevision), owner, selector_of(owner))
        owned = [candidate for candidate in known if meta.is_controlled_by(candidate, owner)]
        if meta.is_deleting(owner):  # a new dependent would delay the deletion
            return build_history(owner, owned)
        adopted = orphans(owner, known)
        for revision in adopted:
            await self.adopt(owner, revision)
        history = build_history(owner, [*adopted, *owned])
        return history if history.stored else History(await self._write(owner, history.present), True, history.past)

    async def forget(self, owner: Revisioned, history: History, in_use: Collection[str]) -> None:
        """Delete the ControllerRevisions beyond the history limit, except those named in ``in_use``."""
        for revision in revisions_to_delete(owner, history, in_use):
            name, namespace = revision.metadata.name, revision.metadata.namespace
            try:
                await self.client.delete(apps.ControllerRevision, name, namespace, uid=revision.metadata.uid)
            except errors.NotFound, errors.Conflict:
                log.debug("revision already gone", extra={"revision": meta.key(revision)})

    async def report(self, owner: Revisioned, status: apps.DaemonSetStatus | apps.StatefulSetStatus) -> None:
        """Write the status if it has changed, preserving the conditions, which other controllers own.

        Raises ApiError.
        """
        changed: Revisioned = meta.copy_of(owner)
        changed.ClearField("status")
        changed.status.MergeFrom(status)  # type: ignore[arg-type]
        changed.status.conditions.extend(owner.status.conditions)  # type: ignore[arg-type]
        if changed.status == owner.status:
            return
        try:
            await self.client.update_status(changed)
        except errors.NotFound:
            log.debug("owner is gone", extra={"owner": meta.key(owner)})

    async def _write(self, owner: Revisioned, revision: apps.ControllerRevision) -> apps.ControllerRevision:
        """Create or update a ControllerRevision."""
        if revision.metadata.uid:
            return await self.client.update(revision)
        try:
            return await self.create(revision)
        except errors.AlreadyExists:
            # The name is a hash of the content. If the revision is this owner's, the cache was stale. Otherwise it
            # belongs to a deleted owner of the same name, and a retry succeeds once it has been adopted or collected.
            existing = await self.client.get(apps.ControllerRevision, revision.metadata.name, owner.metadata.namespace)
            if not meta.is_controlled_by(existing, owner):
                raise
            return existing

    def _revision_changed(self, old: apps.ControllerRevision | None, new: apps.ControllerRevision | None) -> None:
        for revision in (old, new):
            if revision is not None:
                for key in self.owner_keys(revision):
                    self.queue.add(key)
