"""Applies the objects of an application so that every edit converges.

Removed objects are deleted first, because a new one may need their node port; the label finds those that were removed
while no loop was running. An object with a changed immutable field is deleted and created again, unless that could
delete data.

An operator's objects may need its own webhooks, which respond only once its pods are ready. Such objects are postponed
and tried again, while the edit loop goes on reporting the state of the pods.

helm applies the objects of charts (``helm/releases.py``). ``replacement.py`` lets their edits converge too.
"""

import time
from collections.abc import Collection, Sequence
from typing import Any

from knarr.control.api.serialization.documents import Document
from knarr.control.client import errors
from knarr.control.commands.apply import LAST_APPLIED
from knarr.ctl.client.helm.history import is_revision
from knarr.ctl.dev.project.documents import CHART, Key, key_of
from knarr.ctl.dev.targets.pods.objects.large_objects import apply_any_size
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.replacement import free_allocations, needs_replacement
from knarr.ctl.dev.targets.pods.objects.rules import (
    RESOURCE_POLICY,
    WEBHOOK_FAILURES,
    in_apply_order,
    is_recreated,
    key_of_object,
    require_no_data,
)
from knarr.ctl.projects.progress import report_detail, report_progress
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.batch_v1_pb2 import Job

OTHER_KIND = {"Deployment": Job, "Job": Deployment}
"""A Compose service becomes one of these, and an earlier run may have left the other."""
RETRY_S = 1.0


class Applier:
    """Remembers what one run has applied. The methods raise CtlError and ApiError."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self.has_found_charts = False
        """Whether ``recover`` has found a Helm release or its objects."""
        self._applied: dict[Key, tuple[type, Document | None]] = {}
        """The class and the last document of each object that this process has applied."""
        self._postponed: dict[Key, Document] = {}
        self._retry_at = 0.0
        self.kept: set[Key] = set()
        """The objects that ``apply`` leaves as they are, although it does not get their documents."""

    async def recover(self, documents: Sequence[Document], defined: Collection[Key]) -> None:
        """Find the objects of earlier runs. ``apply`` deletes those that are not ``defined``."""
        unselected = {*defined} - {*map(key_of, documents)}
        for obj in await self._objects.own_objects():
            is_applied = LAST_APPLIED in obj.metadata.annotations  # a controller may have copied the label to it
            if CHART in obj.metadata.annotations or is_revision(obj):
                self.has_found_charts = True
            elif is_applied and key_of_object(obj) not in unselected:
                self._applied.setdefault(key_of_object(obj), (type(obj), None))

    async def apply(self, documents: Sequence[Document], is_converted: bool, checks_all: bool) -> None:
        """Apply the documents that have changed, or all, and delete the objects whose documents were removed.

        ``is_converted``: the user has not chosen the names, so an object of another origin must not be changed.
        """
        self._postponed = {}
        ordered, pending = in_apply_order(documents), {}
        for document in ordered:  # check all first, so that a conflict changes nothing
            key = key_of(document)
            if checks_all or self._applied.get(key, (None, None))[1] != document:
                live = await self._objects.find(document)
                self._objects.check_owner(document, live, is_converted)
                await self._objects.check_claims(document, live)
                pending[key] = document, live
        for key in sorted(self._applied.keys() - {*map(key_of, documents)} - self.kept):
            if live := await self._objects.find_by_key(self._applied[key][0], key):
                await self._objects.delete_if_owned(live, with_claims=False)
                if (
                    key.kind == "Service"
                    and self._objects.owns(live)
                    and RESOURCE_POLICY not in live.metadata.annotations
                ):
                    # A Service keeps its node port and its address until it is gone, and a new one may need them.
                    await self._objects.wait_until_gone(live, key)
            del self._applied[key]
        for key, (document, live) in pending.items():
            if is_converted and live is None and document["kind"] in OTHER_KIND:
                other = await self._objects.find_by_key(OTHER_KIND[document["kind"]], key)
                if self._objects.owns(other):
                    await self._objects.delete_if_owned(other, with_claims=False)
            if key.kind == "Service" and self._objects.owns(live):
                await free_allocations(
                    self._objects, live, (other for other, _ in pending.values() if other is not document)
                )
        for key, (document, _) in pending.items():
            if problem := await self._try_to_apply(document, await self._objects.find(document)):
                report_progress(f"{key} is postponed until its webhook responds: {problem}")

    async def apply_postponed(self) -> None:
        """Try the objects whose webhook did not respond, at most every ``RETRY_S``."""
        if time.monotonic() < self._retry_at:
            return
        for key in [*self._postponed]:
            document = self._postponed.pop(key)
            await self._try_to_apply(document, await self._objects.find(document))

    async def _try_to_apply(self, document: Document, live: Any) -> str:
        """Apply a document, or postpone it and return the reason."""
        try:
            await self._apply_one(document, live)
        except errors.InternalError as err:
            if not any(text in err.message for text in WEBHOOK_FAILURES):
                raise
            self._postponed[key_of(document)], self._retry_at = document, time.monotonic() + RETRY_S
            return err.message.removeprefix("Internal error occurred: ")
        return ""

    async def _apply_one(self, document: Document, live: Any) -> None:
        key, manifest = key_of(document), self._objects.to_manifest(document, live)
        # A failed request may still have created the object. Without a document, it is applied again or deleted.
        self._applied[key] = type(manifest.obj), None
        is_replaced = live is not None and is_recreated(live, manifest.obj, self._objects.owns(live))
        if is_replaced:
            await self._objects.delete(live)
        if is_replaced or (live is not None and live.metadata.HasField("deletionTimestamp")):
            await self._objects.wait_until_gone(live, key)
            live = None
        try:
            outcome = await apply_any_size(self._objects.client, manifest, live)
        except errors.Invalid as err:
            if not self._objects.owns(live) or not await needs_replacement(self._objects, document, err):
                raise
            require_no_data(live, err)
            await self._objects.delete(live)
            await self._objects.wait_until_gone(live, key)
            await apply_any_size(self._objects.client, self._objects.to_manifest(document, None), None)
            report_progress(f"{key} replaced, because the change cannot be applied in place")
        else:
            if outcome != "unchanged":
                report_detail(f"{key} {'replaced' if is_replaced else outcome}")
        self._applied[key] = type(manifest.obj), document
