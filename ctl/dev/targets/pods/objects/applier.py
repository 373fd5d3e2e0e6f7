"""Applies an application's manifests, so that the cluster matches them after any edit.

Removed objects are deleted first, because a new object may need their node port. The project label identifies objects
that were removed while ``ctl dev`` was not running. If an immutable field changes, the object is recreated, unless that
could delete data.

An object may depend on a webhook from the same application whose pods are not ready yet. Such objects are postponed and
retried while the edit loop continues.

Helm charts are handled by ``helm/releases.py`` and ``replacement.py``.
"""

import time
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from knarr.control.api.meta import is_deleting
from knarr.control.api.serialization.documents import Document
from knarr.control.client import errors
from knarr.control.commands.apply import LAST_APPLIED
from knarr.ctl.client.helm.history import is_revision
from knarr.ctl.dev.project.documents import CHART, Key, key_of
from knarr.ctl.dev.targets.pods.objects.large_objects import apply_any_size
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.replacement import (
    free_allocations,
    needs_replacement,
    require_creatable,
)
from knarr.ctl.dev.targets.pods.objects.rules import (
    RESOURCE_POLICY,
    in_apply_order,
    is_recreated,
    is_webhook_failure,
    key_of_object,
    require_no_data,
)
from knarr.ctl.projects.progress import report_detail, report_progress

RETRY_S = 1.0


class _Applied(NamedTuple):
    """An object that was applied and may exist in the cluster. ``document`` is None if its content is unknown."""

    cls: type
    document: Document | None


class _Pending(NamedTuple):
    """A manifest to apply, with the existing object in the cluster, or None if there is no such object yet."""

    document: Document
    live: Any


class Applier:
    """Applies manifests, and remembers them to detect changes. The methods raise CtlError and ApiError."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self.has_found_charts = False
        """Whether a Helm release or chart objects from an earlier run were found in the cluster."""
        self._applied: dict[Key, _Applied] = {}
        """The objects that this process has applied, or has found from earlier runs."""
        self._postponed: dict[Key, Document] = {}
        self._retry_at = 0.0
        self.kept: set[Key] = set()
        """The objects that must not be deleted even though they are absent from the applied manifests."""

    async def recover(self, documents: Sequence[Document], defined: Collection[Key]) -> None:
        """Find the objects from earlier runs, so that the next ``apply`` deletes any that are no longer defined."""
        selected = {key_of(document) for document in documents}
        unselected = set(defined) - selected
        for obj in await self._objects.own_objects():
            if CHART in obj.metadata.annotations or is_revision(obj):
                self.has_found_charts = True
                continue
            if LAST_APPLIED not in obj.metadata.annotations:
                continue  # a controller has copied the label to it
            key = key_of_object(obj)
            if key not in unselected:
                self._applied.setdefault(key, _Applied(type(obj), None))

    async def apply(self, documents: Sequence[Document], checks_all: bool) -> None:
        """Apply the changed manifests (all of them if ``checks_all`` is set), and delete removed objects."""
        self._postponed = {}
        # All objects are checked first, so that a conflict changes nothing.
        pending = await self._find_pending(documents, checks_all)
        await self._delete_removed(documents)
        lives = [change.live for change in pending.values()]
        changed = [change.document for change in pending.values()]
        deleted = await free_allocations(self._objects, lives, changed)
        # Recreate the deleted Services first, so that an error in another object does not leave them missing.
        for key in sorted(pending, key=lambda key: key not in deleted):
            problem = await self._try_to_apply(pending[key].document)
            if problem:
                report_progress(f"{key} is postponed until its webhook responds: {problem}")

    async def apply_postponed(self) -> None:
        """Retry the objects whose webhook did not respond, once the retry delay has passed."""
        if time.monotonic() < self._retry_at:
            return
        for key in list(self._postponed):
            document = self._postponed.pop(key)
            await self._try_to_apply(document)

    async def _find_pending(self, documents: Sequence[Document], checks_all: bool) -> dict[Key, _Pending]:
        """Return the manifests that need applying, in order. Raises CtlError if an object has another owner."""
        pending = {}
        for document in in_apply_order(documents):
            key = key_of(document)
            applied = self._applied.get(key)
            if not checks_all and applied and applied.document == document:
                continue
            live = await self._objects.find(document)
            self._objects.check_owner(document, live)
            await self._objects.check_claims(document, live)
            pending[key] = _Pending(document, live)
        return pending

    async def _delete_removed(self, documents: Sequence[Document]) -> None:
        current = {key_of(document) for document in documents}
        for key in sorted(self._applied.keys() - current - self.kept):
            live = await self._objects.find_by_key(self._applied[key].cls, key)
            if live is not None:
                await self._objects.delete_if_owned(live, with_claims=False)
                has_policy = RESOURCE_POLICY in live.metadata.annotations
                if key.kind == "Service" and self._objects.owns(live) and not has_policy:
                    # It keeps its node port and its address until it is gone, and a new Service
                    # may need them.
                    await self._objects.wait_until_gone(live)
            del self._applied[key]

    async def _try_to_apply(self, document: Document) -> str:
        """Apply a manifest and return "". If a webhook does not respond, schedule a retry and return the error."""
        live = await self._objects.find(document)
        try:
            await self._apply_one(document, live)
        except errors.InternalError as err:
            if not is_webhook_failure(err.message):
                raise
            self._postponed[key_of(document)] = document
            self._retry_at = time.monotonic() + RETRY_S
            return err.message.removeprefix("Internal error occurred: ")
        return ""

    async def _apply_one(self, document: Document, live: Any) -> None:
        key = key_of(document)
        manifest = self._objects.to_manifest(document, live)
        # A failed request may still have created the object. Without a document, it is applied
        # again or deleted.
        self._applied[key] = _Applied(type(manifest.obj), None)
        is_own = self._objects.owns(live)
        is_replaced = live is not None and is_recreated(live, manifest.obj, is_own)
        if is_replaced:
            await require_creatable(self._objects, document, [live])
            await self._objects.delete(live)
        if is_replaced or (live is not None and is_deleting(live)):
            await self._objects.wait_until_gone(live)
            live = None
        try:
            outcome = await apply_any_size(self._objects.client, manifest, live)
        except errors.Invalid as err:
            if not self._objects.owns(live):
                raise
            if not await needs_replacement(self._objects, document, live, err):
                raise
            require_no_data(live, err, self._objects.purge_command)
            await self._replace(document, live)
        else:
            if outcome != "unchanged":
                verb = "replaced" if is_replaced else outcome
                report_detail(f"{key} {verb}")
        self._applied[key] = _Applied(type(manifest.obj), document)

    async def _replace(self, document: Document, live: Any) -> None:
        key = key_of(document)
        await self._objects.delete(live)
        await self._objects.wait_until_gone(live)
        manifest = self._objects.to_manifest(document, None)
        await apply_any_size(self._objects.client, manifest, None)
        report_progress(f"{key} replaced, because the change cannot be applied in place")
