"""Finds, labels and deletes a project's objects, and protects the objects of other owners.

An object gets the project label only if ``ctl dev`` creates it, and only labeled objects are ever deleted. Namespaces,
CRDs and PersistentVolumes are never labeled, because they may contain other projects' data. A claim is deleted only by
``--down --volumes`` or ``--reset``. ``takeover.py`` has already ensured that no other project uses the same label.
"""

import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from knarr.control.api.kinds import KNOWN, UnknownKind, by_kind, by_message
from knarr.control.api.meta import ApiObject, is_deleting
from knarr.control.api.pods.images import images_of, workload_kinds
from knarr.control.api.serialization.decode import from_json
from knarr.control.api.serialization.documents import Document, Manifest
from knarr.control.client import Client, errors
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.helm.history import is_revision
from knarr.ctl.client.objects.deletion import wait_until_gone
from knarr.ctl.client.objects.targets import Target
from knarr.ctl.dev.project.documents import PROJECT, Key, add_metadata, key_of
from knarr.ctl.dev.targets.pods.objects import claims
from knarr.ctl.dev.targets.pods.objects.rules import (
    CLAIM,
    RECREATED_KINDS,
    SHARED_KINDS,
    has_data,
    is_kept,
    key_of_object,
    with_encoded_data,
)
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.markers import SUPPLIED
from knarr.ctl.projects.origin import ORIGIN, Origin
from knarr.ctl.projects.ownership import Mark, format_apart, format_choice, format_take_over
from knarr.ctl.projects.progress import report_detail, report_progress, warn
from knarr.protos.k8s.apps_v1_pb2 import StatefulSet
from knarr.protos.k8s.core_v1_pb2 import Namespace, PersistentVolumeClaim, Pod

DELETION_ORDER = {
    "Ingress": 0,
    "HTTPRoute": 0,
    "GRPCRoute": 0,
    "Service": 1,
    "ConfigMap": 3,
    "Secret": 3,
    CLAIM: 3,
}
"""The deletion order by kind, lowest first. An object is deleted before the objects that it refers to."""
DEFAULT_DELETION_RANK = 2
DELETION_S = 120


class MarkedObject(NamedTuple):
    """A live object and its ownership metadata."""

    obj: Any
    mark: Mark


class Objects:
    """The objects of one project in the cluster. The methods raise CtlError and ApiError."""

    def __init__(
        self,
        client: Client,
        project: str,
        origin: Origin | None = None,
        arguments: Sequence[str] = (),
    ) -> None:
        """``arguments`` holds the command-line arguments to repeat in suggested commands."""
        self.client = client
        self.project = project
        self.arguments = arguments
        self.origin = origin or Origin(Path.cwd(), "default")
        self._annotation = self.origin.annotation()
        self.purge_command = self.origin.purge_command

    async def ensure_namespace(self, name: str) -> None:
        """Create a namespace if it is missing."""
        try:
            await self.client.get(Namespace, name)
        except errors.NotFound:
            await self.client.create(Namespace(metadata={"name": name}))
            report_detail(f"namespace/{name} created")

    async def find_marked(self) -> list[MarkedObject]:
        """Return the objects of all ``ctl dev`` projects, each with its ownership metadata."""
        found = await self._list_labeled()
        stateful_sets = [obj for obj in found if isinstance(obj, StatefulSet)]
        # A controller's copies of a mark, as on old ReplicaSets, may be outdated.
        originals = [obj for obj in found if not _is_generated(obj)]
        return [MarkedObject(obj, claims.mark_of(obj, stateful_sets)) for obj in originals]

    async def own_objects(self) -> list[Any]:
        """Return the project's objects, except objects with an owner reference, which are garbage-collected."""
        found = await self.find_marked()
        own = [obj for obj, mark in found if mark.project == self.project]
        return [obj for obj in own if not obj.metadata.ownerReferences]

    async def take_over(self, found: Sequence[MarkedObject], adopted: Collection[Mark]) -> None:
        """Relabel the objects of the owners in ``adopted`` as belonging to this project.

        The ownership metadata of the project's own claims and other retained objects is refreshed too.
        """
        old_labels = {mark.project for mark in adopted} - {self.project}
        for label in sorted(old_labels):
            pods = await self.client.list(Pod, label_selector=f"{PROJECT}={label}")
            for pod in pods.items:
                if pod.metadata.ownerReferences:
                    await self._mark(pod)
        # The marks with an identity go last, because after an interruption they prove who owns the
        # others.
        namespace = self.origin.namespace
        ordered = sorted(found, key=lambda marked: marked.mark.has_identity(namespace))
        current = Mark(self.project, self._annotation)
        for obj, mark in ordered:
            if claims.mark_of(obj) == current:
                continue
            if mark in adopted or (mark.project == self.project and is_kept(obj)):
                await self._mark(obj)

    async def _mark(self, obj: ApiObject) -> None:
        metadata = {"labels": {PROJECT: self.project}, "annotations": {ORIGIN: self._annotation}}
        patch = {"metadata": metadata}
        with suppress(errors.NotFound):
            await self.client.patch(type(obj), obj.metadata.name, patch, obj.metadata.namespace)

    async def delete_all(
        self, with_claims: bool, uninstall: Callable[[list[Any]], Awaitable[None]] | None = None
    ) -> list[Any]:
        """Delete the project's objects. Return all objects that had the project label, even those that were kept.

        If the objects include Helm releases, ``uninstall`` is called first to remove the releases.
        """
        found = await self.own_objects()
        # The claims are labeled first, because only their StatefulSet shows that they belong to the
        # project.
        stateful_sets = [obj for obj in found if isinstance(obj, StatefulSet)]
        if stateful_sets:
            for stateful_set in stateful_sets:
                await self._mark_claims(stateful_set)
            found = await self.own_objects()
        if uninstall and any(map(is_revision, found)):
            await uninstall(found)
            left = await self.own_objects()  # such as its hooks
            by_key = {key_of_object(obj): obj for obj in found + left}
            found = list(by_key.values())
        for obj in sorted(found, key=_deletion_rank):
            if is_revision(obj):
                await self.delete(obj)
            else:
                await self.delete_if_owned(obj, with_claims)
        return found

    async def images_in_use(self) -> set[str]:
        """Return the images of all workloads that will remain after the project has been deleted."""
        images = set()
        await self.client.learn()
        for kind in workload_kinds(KNOWN):
            try:
                page = await self.client.list(kind.message)
            except errors.NotFound:  # its definition was deleted
                continue
            except errors.InternalError:
                # A conversion webhook is down, which the server's own list does not need.
                return set(await self.client.workload_images())
            for obj in page.items:
                is_leaving = obj.metadata.ownerReferences or is_deleting(obj)
                if not (is_leaving and self.owns(obj)):
                    images |= images_of(obj)
        return images

    async def _list_labeled(self) -> list[Any]:
        await self.client.learn()
        found: list[Any] = []
        for kind in KNOWN.stored():
            if kind.native == "Endpoints":  # deleted with their Service
                continue
            try:
                page = await self.client.list(kind.message, label_selector=PROJECT)
            except errors.NotFound:
                continue
            except errors.InternalError as err:  # a conversion webhook may be down
                warn(f"cannot list {kind.resource}, so those of earlier runs are not deleted: {err.message}")
                continue
            found += page.items
        return found

    async def _claims(self, neighbor: ApiObject) -> Sequence[PersistentVolumeClaim]:
        page = await self.client.list(PersistentVolumeClaim, neighbor.metadata.namespace)
        return page.items

    async def _mark_claims(self, stateful_set: StatefulSet) -> None:
        """Label the claims that a StatefulSet created, in case its claim templates have no label or an old label."""
        for claim in await self._claims(stateful_set):
            if not self.owns(claim) and claims.was_created_by(claim, stateful_set):
                await self._mark(claim)

    def owns(self, obj: ApiObject | None) -> bool:
        """Whether an object exists and has the project's label."""
        return obj is not None and obj.metadata.labels.get(PROJECT) == self.project

    async def find(self, document: Document) -> Any:
        """Fetch the object that a manifest describes from the cluster, or return None if it does not exist."""
        with suppress(UnknownKind):
            kind = by_kind(document["apiVersion"], document["kind"])
            return await self.find_by_key(kind.message, key_of(document))
        return None

    async def find_by_key(self, cls: type, key: Key) -> Any:
        """Return the live object identified by ``key``, or None."""
        if not key.name:
            return None
        with suppress(errors.NotFound):
            return await self.client.get(cls, key.name, key.namespace)
        return None

    def check_owner(self, document: Document, live: Any) -> None:
        """Raise CtlError if the project is not allowed to apply ``document`` to the existing object ``live``."""
        if live is None or self.owns(live):
            return
        if PROJECT in live.metadata.labels or document["kind"] in RECREATED_KINDS:
            self.refuse(live)

    async def check_claims(self, document: Document, live: Any) -> None:
        """Raise CtlError if a StatefulSet would reuse volume claims that belong to another project."""
        if document["kind"] != "StatefulSet":
            return
        desired = from_json(document, unknown=[])
        if not isinstance(desired, StatefulSet):
            return
        own_sets = [live] if self.owns(live) else []
        for claim in await self._claims(desired):
            if not claims.is_named_by(claim, desired):
                continue
            owner = claims.mark_of(claim, own_sets).project
            if owner not in ("", self.project):
                self.refuse(claim)

    def refuse(self, live: Any, is_hook: bool = False) -> NoReturn:
        """Raise CtlError for a conflicting object, and suggest commands that resolve the conflict."""
        key = key_of_object(live)
        mark = claims.mark_of(live)
        delete = suggest(f"ctl delete {key.qualified}")
        if is_hook and key.kind != CLAIM:
            remedy = f"The chart's hook would delete it: rename or disable the hook, or run '{delete}'."
        elif has_data(live) or key.kind == "Secret":
            command = suggest(f"ctl label {key.qualified} {PROJECT}={self.project} --overwrite")
            remedy = f"To take it over with its data: {command}"
        else:
            remedy = f"To delete it, run:\n  {delete}"
        fail(self.format_conflict(str(key), key.namespace, mark, remedy))

    def format_conflict(self, subject: str, namespace: str, mark: Mark, remedy: str) -> str:
        """Return the error message for a resource that belongs to another owner.

        ``remedy`` is the advice to include if ``--take-over`` cannot be used.
        """
        problem = f"{subject} already exists, and 'ctl dev' did not create it"
        if mark.project:
            place = mark.directory if mark.origin else mark.project
            problem = f"{subject} belongs to 'ctl dev' in another directory or namespace ({place})"
        if mark.has_identity(self.origin.namespace):
            if namespace == self.origin.namespace:
                return f"{problem}.{format_choice(mark, self.origin, self.arguments)}"
            remedy = f"If this is the same project, take it over:\n  {format_take_over(mark, self.arguments)}"
        elif mark.project and not mark.origin:
            remedy += "\nIf this project was moved, add --take-over with its previous directory."
        if namespace != self.origin.namespace:  # the object sets its own namespace, so -n would not move it
            return f"{problem}. {remedy}\nTo keep both, rename it in this project."
        apart = format_apart(self.origin, self.arguments)
        return f"{problem}. {remedy}\nTo start apart from it, in another namespace:\n  {apart}"

    def to_manifest(self, document: Document, live: Any) -> Manifest:
        """Return a parsed manifest for a document, with the project's ownership metadata added where allowed."""
        result = self.with_label(document, live)
        return Manifest(from_json(result, unknown=[]), result)

    def with_label(self, document: Document, live: Any, takes_over: bool = False) -> Document:
        """Return a copy of a document with the project's ownership metadata added.

        Shared kinds such as Namespace are never labeled. An existing unlabeled object is labeled only if ``takes_over``
        is set.
        """
        kind = document["kind"]
        is_stateful_set = (document["apiVersion"], kind) == ("apps/v1", "StatefulSet")
        may_label = live is None or takes_over or PROJECT in live.metadata.labels
        result = dict(document)
        if may_label and kind not in SHARED_KINDS:
            add_metadata(result, "labels", PROJECT, self.project)
            add_metadata(result, "annotations", ORIGIN, self._annotation)
            if is_stateful_set:
                result = claims.with_marked_claims(result, live, self.project, self._annotation)
        return with_encoded_data(result)

    async def wait_until_gone(self, obj: ApiObject, timeout_s: float = DELETION_S) -> None:
        """Wait until a deleted object no longer exists."""
        key = key_of_object(obj)
        target = Target(by_message(obj), key.name, key.namespace)
        try:
            await wait_until_gone(self.client, target, obj.metadata.uid, time.monotonic() + timeout_s)
        except TimeoutError:
            fail(f"{key} is still being deleted: see '{suggest('ctl why')} {key.qualified}'")

    async def delete_if_owned(self, obj: ApiObject, with_claims: bool) -> None:
        """Delete an object if the project owns it and it need not be kept for its data. Print the outcome."""
        key = key_of_object(obj)
        if not self.owns(obj):
            report_progress(f"{key} kept: 'ctl dev' does not manage it")
        elif SUPPLIED in obj.metadata.annotations or (with_claims and await self._may_unlock_other_data(obj)):
            command = suggest(f"ctl delete {key.qualified}")
            report_progress(f"{key} kept, because data may depend on it. To delete it: {command}")
        elif is_kept(obj) and not with_claims:
            report_progress(f"{key} kept: '{self.purge_command}' deletes it with its data")
        else:
            await self.delete(obj)
            report_progress(f"{key} deleted")

    async def _may_unlock_other_data(self, obj: ApiObject) -> bool:
        """Return whether a retained Secret may be needed by other owners' volume claims in the same namespace."""
        if not is_kept(obj) or key_of_object(obj).kind != "Secret":
            return False
        return not all(self.owns(claim) for claim in await self._claims(obj))

    async def delete(self, obj: ApiObject) -> None:
        """Delete an object. The caller has checked that the project may do so."""
        metadata = obj.metadata
        if isinstance(obj, StatefulSet):
            await self._mark_claims(obj)
        with suppress(errors.NotFound):
            await self.client.delete(
                type(obj),
                metadata.name,
                metadata.namespace,
                propagation="Background",
                uid=metadata.uid,
            )


def _is_generated(obj: ApiObject) -> bool:
    return bool(obj.metadata.ownerReferences) and not isinstance(obj, PersistentVolumeClaim)


def _deletion_rank(obj: ApiObject) -> int:
    return DELETION_ORDER.get(key_of_object(obj).kind, DEFAULT_DELETION_RANK)
