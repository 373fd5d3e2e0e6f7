"""Applies and deletes the objects of an application.

An object gets the project's label only if ``ctl dev`` creates it, and only objects with that label are ever deleted.
Namespaces, CRDs and PersistentVolumes contain the data of others, so they never get the label. A claim is deleted only
by ``--down --volumes``. ``takeover.py`` has made sure that no other project has the same label.

Every edit converges. Removed objects are deleted first, because a new one may need their node port; the label finds
those that were removed while no loop was running. An object with a changed immutable field is deleted and created
again, unless that could delete data.

An operator's objects may need its own webhooks, which respond only once its pods are ready. Such objects are postponed
and tried again, while the edit loop goes on reporting the state of the pods.

helm applies the objects of charts (``helm/releases.py``). ``make_way`` lets their edits converge too.
"""

import re
import time
from base64 import b64encode
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

from knarr.control.api.kinds import KNOWN, UnknownKind, by_kind, by_message
from knarr.control.api.meta import ApiObject
from knarr.control.api.pods.images import images_of, workload_kinds
from knarr.control.api.serialization.decode import from_json
from knarr.control.api.serialization.documents import Document, Manifest
from knarr.control.api.serialization.encode import to_json
from knarr.control.client import Client, errors
from knarr.control.commands.apply import LAST_APPLIED
from knarr.ctl.client.helm.history import is_revision
from knarr.ctl.client.objects.deletion import wait_until_gone
from knarr.ctl.client.objects.targets import Target
from knarr.ctl.dev.project.documents import CHART, PROJECT, Key, add_metadata, defined_by, key_of, template_of
from knarr.ctl.dev.targets.origin import ORIGIN, Origin
from knarr.ctl.dev.targets.ownership import Mark, format_apart, format_choice
from knarr.ctl.dev.targets.pods.objects import claims
from knarr.ctl.dev.targets.pods.objects.large_objects import apply_any_size, last_applied, patch_between
from knarr.ctl.dev.targets.pods.templates import REVISION
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.progress import report_detail, report_progress, warn
from knarr.protos.k8s.apps_v1_pb2 import Deployment, StatefulSet
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import Namespace, PersistentVolumeClaim, Pod, Service

SHARED_KINDS = ("Namespace", "CustomResourceDefinition", "PersistentVolume")
CLAIM = "PersistentVolumeClaim"
RECREATED_KINDS = ("Pod", "Job", "ReplicaSet", "ReplicationController")
"""These do not replace their pods when their template changes."""
OTHER_KIND = {"Deployment": Job, "Job": Deployment}
"""A Compose service becomes one of these, and an earlier run may have left the other."""
PART_OF = "app.kubernetes.io/part-of"
RESOURCE_POLICY = "helm.sh/resource-policy"
"""Charts keep the password of a database as long as its claim with this annotation."""
DELETION_ORDER = {"Ingress": 0, "HTTPRoute": 0, "GRPCRoute": 0, "Service": 1, "ConfigMap": 3, "Secret": 3, CLAIM: 3}
"""An object is deleted before those that it refers to, so that none is left dangling. Other kinds have the rank 2."""
DELETION_S = 120
WEBHOOK_KINDS = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")
WEBHOOK_FAILURES = ("failed calling webhook", "conversion webhook for")
"""What the API server reports if it gets no response from a webhook, unlike a denial."""
RETRY_S = 1.0
_IMMUTABLE = re.compile("immutable|may not change")


def in_apply_order(documents: Sequence[Document]) -> list[Document]:
    """What others need first, then workloads, their webhooks, and the objects of the application's own kinds. Pure."""
    is_own = defined_by(documents)

    def rank(document: Document) -> tuple[object, ...]:
        kind = document["kind"]
        return kind not in SHARED_KINDS, is_own(document), kind in WEBHOOK_KINDS, bool(template_of(document))

    return sorted(documents, key=rank)


class Objects:
    """The objects of one project in the cluster. The methods raise CtlError and ApiError."""

    def __init__(
        self, client: Client, project: str, origin: Origin | None = None, arguments: Sequence[str] = ()
    ) -> None:
        """``arguments`` are those of the command, for the remedies that repeat it."""
        self._client, self.project, self.arguments = client, project, arguments
        self._origin = origin or Origin(Path.cwd(), "default")
        self._annotation = self._origin.annotation()
        self.has_found_charts = False
        """Whether ``recover`` has found a Helm release or its objects."""
        self._applied: dict[Key, tuple[type, Document | None]] = {}
        """The class and the last document of each object that this process has applied."""
        self._postponed: dict[Key, Document] = {}
        self._retry_at = 0.0
        self.kept: set[Key] = set()
        """The objects that ``apply`` leaves as they are, although it does not get their documents."""

    async def ensure_namespace(self, name: str) -> None:
        """Create a namespace if it is missing."""
        try:
            await self._client.get(Namespace, name)
        except errors.NotFound:
            await self._client.create(Namespace(metadata={"name": name}))
            report_detail(f"namespace/{name} created")

    async def recover(self, documents: Sequence[Document], defined: Collection[Key]) -> None:
        """Find the objects of earlier runs. ``apply`` deletes those that are not ``defined``."""
        unselected = {*defined} - {*map(key_of, documents)}
        for obj in await self.own_objects():
            is_applied = LAST_APPLIED in obj.metadata.annotations  # a controller may have copied the label to it
            if CHART in obj.metadata.annotations or is_revision(obj):
                self.has_found_charts = True
            elif is_applied and key_of_object(obj) not in unselected:
                self._applied.setdefault(key_of_object(obj), (type(obj), None))

    async def find_marked(self) -> list[tuple[Any, Mark]]:
        """The objects of all projects, each with its mark."""
        found = await self._labeled()
        stateful_sets = [obj for obj in found if isinstance(obj, StatefulSet)]
        # A controller's copies of a mark, as on old ReplicaSets, may be outdated.
        return [(obj, claims.mark_of(obj, stateful_sets)) for obj in found if not _is_generated(obj)]

    async def own_objects(self) -> list[Any]:
        """The project's objects, without those that their controllers delete."""
        found = await self.find_marked()
        return [obj for obj, mark in found if mark.project == self.project and not obj.metadata.ownerReferences]

    async def take_over(self, found: Sequence[tuple[Any, Mark]], adopted: Collection[Mark]) -> None:
        """Give the project's mark to the ``adopted`` objects, and bring it up to date on those that keep data."""
        for label in sorted({mark.project for mark in adopted} - {self.project}):
            for pod in (await self._client.list(Pod, label_selector=f"{PROJECT}={label}")).items:
                if pod.metadata.ownerReferences:
                    await self._mark(pod)
        # The marks with an identity go last, because after an interruption they prove who owns the others.
        for obj, mark in sorted(found, key=lambda item: item[1].has_identity(self._origin.namespace)):
            is_outdated = claims.mark_of(obj) != (self.project, self._annotation)
            if is_outdated and (mark in adopted or (mark.project == self.project and is_kept(obj))):
                await self._mark(obj)

    async def _mark(self, obj: ApiObject) -> None:
        patch = {"metadata": {"labels": {PROJECT: self.project}, "annotations": {ORIGIN: self._annotation}}}
        with suppress(errors.NotFound):
            await self._client.patch(type(obj), obj.metadata.name, patch, obj.metadata.namespace)

    async def apply(self, documents: Sequence[Document], is_converted: bool, checks_all: bool) -> None:
        """Apply the documents that have changed, or all, and delete the objects whose documents were removed.

        ``is_converted``: the user has not chosen the names, so an object of another origin must not be changed.
        """
        self._postponed = {}
        ordered, pending = in_apply_order(documents), {}
        for document in ordered:  # check all first, so that a conflict changes nothing
            key = key_of(document)
            if checks_all or self._applied.get(key, (None, None))[1] != document:
                live = await self.find(document)
                self.check_owner(document, live, is_converted)
                await self.check_claims(document, live)
                pending[key] = document, live
        for key in sorted(self._applied.keys() - {*map(key_of, documents)} - self.kept):
            if live := await self._find(self._applied[key][0], key):
                await self.delete_if_owned(live, with_claims=False)
                if key.kind == "Service" and self.owns(live) and RESOURCE_POLICY not in live.metadata.annotations:
                    # A Service keeps its node port and its address until it is gone, and a new one may need them.
                    await self._wait_until_gone(live, key)
            del self._applied[key]
        for key, (document, live) in pending.items():
            if is_converted and live is None and document["kind"] in OTHER_KIND:
                other = await self._find(OTHER_KIND[document["kind"]], key)
                if self.owns(other):
                    await self.delete_if_owned(other, with_claims=False)
            if key.kind == "Service" and self.owns(live):
                await self._free_allocations(live, (other for other, _ in pending.values() if other is not document))
        for key, (document, _) in pending.items():
            if problem := await self._try_to_apply(document, await self.find(document)):
                report_progress(f"{key} is postponed until its webhook responds: {problem}")

    async def make_way(
        self, documents: Sequence[Document], deployed: Mapping[Key, Document], attempted: Mapping[Key, Document]
    ) -> None:
        """Make the changes that helm cannot make on its way from the ``deployed`` objects to ``documents``.

        It does not replace objects, frees node ports too late, and overlooks what a failed revision has ``attempted``.
        """
        for key, old in {**deployed, **attempted}.items():
            others = (item for item in documents if key_of(item) != key)
            if key.kind == "Service" and self.owns(live := await self.find(old)):
                await self._free_allocations(live, others)
        for document in documents:
            key = key_of(document)
            if key in attempted or key not in deployed:
                await self._make_way_for(document, attempted.get(key), is_overlooked=True)
            if key in deployed:
                await self._make_way_for(document, deployed[key], is_overlooked=False)

    async def _make_way_for(self, document: Document, last: Document | None, is_overlooked: bool) -> None:
        key = key_of(document)
        if not self.owns(live := await self.find(document)):
            return
        if live.metadata.HasField("deletionTimestamp"):
            return await self._wait_until_gone(live, key)
        if document == last and not is_overlooked:
            return
        if not self._is_recreated(live, from_json(document, unknown=[])):
            patch, patch_type = patch_between(last or last_applied(live), document, live)
            # helm compares a custom resource only with its own last manifest, and all others with the live object too.
            is_needed = is_overlooked and (by_message(live).custom or patch != patch_between({}, document, live)[0])
            try:
                await self._client.patch(type(live), key.name, patch, key.namespace, patch_type, dry_run=not is_needed)
                return
            except errors.Invalid as err:
                if not await self._needs_replacement(document, err):
                    return  # helm reports it
                _require_no_data(live, err)
            except (errors.Forbidden, errors.BadRequest, errors.InternalError):  # the upgrade may fix its webhook
                return
            report_progress(f"{key} replaced, because the change cannot be applied in place")
        await self._delete(live)
        await self._wait_until_gone(live, key)

    async def _free_allocations(self, live: Any, others: Iterable[Document]) -> None:
        """Delete a Service whose port or address another needs. Two may swap them, which no order of updates allows."""
        if _allocations(to_json(live)) & {item for other in others for item in _allocations(other)}:
            await self._delete(live)
            await self._wait_until_gone(live, key_of_object(live))

    async def apply_postponed(self) -> None:
        """Try the objects whose webhook did not respond, at most every ``RETRY_S``."""
        if time.monotonic() < self._retry_at:
            return
        for key in [*self._postponed]:
            document = self._postponed.pop(key)
            await self._try_to_apply(document, await self.find(document))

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

    async def delete_all(
        self, with_claims: bool, uninstall: Callable[[list[Any]], Awaitable[None]] | None = None
    ) -> bool:
        """Delete the objects that have the project's label, and return whether there were any.

        ``uninstall`` gets them first, to remove the Helm releases among them.
        """
        found = await self.own_objects()
        # The claims are labeled first, because only their StatefulSet shows that they belong to the project.
        if stateful_sets := [obj for obj in found if isinstance(obj, StatefulSet)]:
            for stateful_set in stateful_sets:
                await self._mark_claims(stateful_set)
            found = await self.own_objects()
        if uninstall and any(map(is_revision, found)):
            await uninstall(found)
            left = await self.own_objects()  # such as its hooks
            found = [*{key_of_object(obj): obj for obj in (*found, *left)}.values()]
        for obj in sorted(found, key=lambda obj: DELETION_ORDER.get(key_of_object(obj).kind, 2)):
            await (self._delete(obj) if is_revision(obj) else self.delete_if_owned(obj, with_claims))
        return bool(found)

    async def images_in_use(self) -> set[str]:
        """The images of all workloads after ``delete_all``, without those that the garbage collector will delete."""
        images = set()
        await self._client.learn()
        for kind in workload_kinds(KNOWN):
            try:
                objects = (await self._client.list(kind.message)).items
            except errors.NotFound:  # its definition was deleted
                continue
            except errors.InternalError:  # a conversion webhook is down, which the server's own list does not need
                return {*await self._client.workload_images()}
            for obj in objects:
                is_leaving = obj.metadata.ownerReferences or obj.metadata.HasField("deletionTimestamp")
                if not (is_leaving and self.owns(obj)):
                    images |= images_of(obj)
        return images

    async def _labeled(self) -> list[Any]:
        await self._client.learn()
        found: list[Any] = []
        for kind in (kind for kind in KNOWN.stored() if kind.native != "Endpoints"):  # deleted with their Service
            try:
                with suppress(errors.NotFound):
                    found += (await self._client.list(kind.message, label_selector=PROJECT)).items
            except errors.InternalError as err:  # a conversion webhook may be down
                warn(f"cannot list {kind.resource}, so those of earlier runs are not deleted: {err.message}")
        return found

    async def _claims(self, stateful_set: StatefulSet) -> Sequence[PersistentVolumeClaim]:
        return (await self._client.list(PersistentVolumeClaim, stateful_set.metadata.namespace)).items

    async def _mark_claims(self, stateful_set: StatefulSet) -> None:
        """Templates of an earlier version or directory do not give the claims the project's label."""
        for claim in await self._claims(stateful_set):
            if not self.owns(claim) and claims.was_created_by(claim, stateful_set):
                await self._mark(claim)

    def owns(self, obj: ApiObject | None) -> bool:
        """Whether an object exists and has the project's label."""
        return obj is not None and obj.metadata.labels.get(PROJECT) == self.project

    async def find(self, document: Document) -> Any:
        """The live object of a document, or None."""
        with suppress(UnknownKind):
            return await self._find(by_kind(document["apiVersion"], document["kind"]).message, key_of(document))
        return None

    async def _find(self, cls: type, key: Key) -> Any:
        with suppress(errors.NotFound):
            return await self._client.get(cls, key.name, key.namespace) if key.name else None
        return None

    def check_owner(self, document: Document, live: Any, is_converted: bool = False) -> None:
        """Raise CtlError if the project must not change the ``live`` object of a document."""
        if live is None or self.owns(live):
            return
        is_foreign = is_converted and live.metadata.labels.get(PART_OF) != document["metadata"]["labels"][PART_OF]
        if PROJECT in live.metadata.labels or is_foreign or document["kind"] in RECREATED_KINDS:
            self.refuse(live)

    async def check_claims(self, document: Document, live: Any) -> None:
        """Raise CtlError if a StatefulSet would use the claims that another project has left."""
        if document["kind"] != "StatefulSet" or not isinstance(obj := from_json(document, unknown=[]), StatefulSet):
            return
        own = [live] if self.owns(live) else []
        for claim in await self._claims(obj):
            if claims.is_named_by(claim, obj) and claims.mark_of(claim, own).project not in ("", self.project):
                self.refuse(claim)

    def refuse(self, live: Any, is_hook: bool = False) -> NoReturn:
        """Raise CtlError for an object that is in the project's way, with the commands that resolve the conflict."""
        key, mark = key_of_object(live), claims.mark_of(live)
        target = f"{key} -n {key.namespace}" if key.namespace else str(key)
        remedy = f"To delete it, run:\n  ctl delete {target}"
        if is_hook and key.kind != CLAIM:
            remedy = f"The chart's hook would delete it: rename or disable the hook, or run 'ctl delete {target}'."
        elif _has_data(live) or key.kind == "Secret":
            remedy = f"To take it over with its data: ctl label {target} {PROJECT}={self.project} --overwrite"
        fail(self.format_conflict(str(key), mark, remedy))

    def format_conflict(self, subject: str, mark: Mark, remedy: str) -> str:
        """The error for something with another mark. ``remedy`` is for when ``--take-over`` does not apply."""
        problem = f"{subject} already exists, and 'ctl dev' did not create it"
        if mark.project:
            place = mark.directory if mark.origin else mark.project
            problem = f"{subject} belongs to 'ctl dev' in another directory or namespace ({place})"
        if mark.has_identity(self._origin.namespace):
            return f"{problem}.{format_choice(mark, self._origin, self.arguments)}"
        if mark.project and not mark.origin:
            remedy += "\nIf this project was moved, add --take-over with its previous directory."
        apart = format_apart(self._origin, self.arguments)
        return f"{problem}. {remedy}\nTo start apart from it, in another namespace:\n  {apart}"

    async def _apply_one(self, document: Document, live: Any) -> None:
        key, manifest = key_of(document), self._manifest(document, live)
        # A failed request may still have created the object. Without a document, it is applied again or deleted.
        self._applied[key] = type(manifest.obj), None
        is_replaced = live is not None and self._is_recreated(live, manifest.obj)
        if is_replaced:
            await self._delete(live)
        if is_replaced or (live is not None and live.metadata.HasField("deletionTimestamp")):
            await self._wait_until_gone(live, key)
            live = None
        try:
            outcome = await apply_any_size(self._client, manifest, live)
        except errors.Invalid as err:
            if not self.owns(live) or not await self._needs_replacement(document, err):
                raise
            _require_no_data(live, err)
            await self._delete(live)
            await self._wait_until_gone(live, key)
            await apply_any_size(self._client, self._manifest(document, None), None)
            report_progress(f"{key} replaced, because the change cannot be applied in place")
        else:
            if outcome != "unchanged":
                report_detail(f"{key} {'replaced' if is_replaced else outcome}")
        self._applied[key] = type(manifest.obj), document

    def _is_recreated(self, live: Any, desired: Any) -> bool:
        """Whether only a new object gives a change its effect."""
        if key_of_object(live).kind in RECREATED_KINDS:
            return _revision(live) != _revision(desired)
        return self.owns(live) and _is_headless(live) and not _is_headless(desired)  # an update keeps "None"

    def _manifest(self, document: Document, live: Any) -> Manifest:
        result = self.with_label(document, live)
        return Manifest(from_json(result, unknown=[]), result)

    def with_label(self, document: Document, live: Any, takes_over: bool = False) -> Document:
        """What is sent for a document. An existing object gets the label only if the project ``takes_over``."""
        kind, result = (document["apiVersion"], document["kind"]), dict(document)
        if document["kind"] not in SHARED_KINDS and (live is None or takes_over or PROJECT in live.metadata.labels):
            add_metadata(result, "labels", PROJECT, self.project)
            add_metadata(result, "annotations", ORIGIN, self._annotation)
            if kind == ("apps/v1", "StatefulSet"):
                result = claims.with_marked_claims(result, live, self.project, self._annotation)
        return with_encoded_data(result)

    async def _needs_replacement(self, document: Document, err: errors.Invalid) -> bool:
        """Whether a document that is invalid as an update would be valid for a new object."""
        try:
            await self._client.create(self._manifest(document, None).obj, dry_run=True)
        except errors.AlreadyExists:
            return True
        except errors.Invalid as refusal:  # a Service conflicts with its own node port
            is_conflict = all("already allocated" in cause.message for cause in refusal.details.causes)
            return is_conflict and "already allocated" not in err.message and bool(_IMMUTABLE.search(err.message))
        return False

    async def _wait_until_gone(self, obj: ApiObject, key: Key) -> None:
        target = Target(by_message(obj), key.name, key.namespace)
        try:
            await wait_until_gone(self._client, target, obj.metadata.uid, time.monotonic() + DELETION_S)
        except TimeoutError:
            fail(f"{key} is still being deleted: see 'ctl why {key}'")

    async def delete_if_owned(self, obj: ApiObject, with_claims: bool) -> None:
        """Delete an object, or report why it is kept."""
        key = key_of_object(obj)
        if not self.owns(obj):
            report_progress(f"{key} kept: 'ctl dev' does not manage it")
        elif is_kept(obj) and not with_claims:
            report_progress(f"{key} kept: 'ctl dev --down --volumes' deletes it with its data")
        else:
            await self._delete(obj)
            report_progress(f"{key} deleted")

    async def _delete(self, obj: ApiObject) -> None:
        metadata = obj.metadata
        if isinstance(obj, StatefulSet):
            await self._mark_claims(obj)
        with suppress(errors.NotFound):
            await self._client.delete(
                type(obj), metadata.name, metadata.namespace, propagation="Background", uid=metadata.uid
            )


def _is_generated(obj: ApiObject) -> bool:
    return bool(obj.metadata.ownerReferences) and not isinstance(obj, PersistentVolumeClaim)


def _has_data(live: ApiObject) -> bool:
    """Whether deleting an object could delete data."""
    if isinstance(live, StatefulSet):
        return claims.deletes_claims(live)
    return key_of_object(live).kind == CLAIM or bool(by_message(live).custom)


def _require_no_data(live: ApiObject, err: errors.Invalid) -> None:
    if _has_data(live):
        fail(
            f"{err.message}\nReplacing {key_of_object(live)} could delete data. Undo the change, "
            "or run 'ctl dev --down --volumes', which deletes all data of the application"
        )


def key_of_object(obj: ApiObject) -> Key:
    """The key of a live object."""
    return Key(by_message(obj).kind, obj.metadata.namespace, obj.metadata.name)


def is_kept(obj: ApiObject) -> bool:
    """Whether only ``--down --volumes`` deletes an object."""
    return key_of_object(obj).kind == CLAIM or obj.metadata.annotations.get(RESOURCE_POLICY) == "keep"


def with_encoded_data(document: Document) -> Document:
    """The document, without ``stringData`` if it is a Secret: a patch never removes the keys that came from there."""
    if (document["apiVersion"], document["kind"]) != ("v1", "Secret"):
        return document
    from_json(result := dict(document), unknown=[])  # raises DecodeError for a value that is not a string
    if texts := result.pop("stringData", None):
        encoded = {name: b64encode((text or "").encode()).decode() for name, text in texts.items()}
        result["data"] = {**(result.get("data") or {}), **encoded}
    return result


def _is_headless(obj: object) -> bool:
    return isinstance(obj, Service) and obj.spec.clusterIP == "None"


def _allocations(document: Document) -> set[object]:
    """The node ports and the cluster IP of a Service."""
    spec = (document.get("spec") or {}) if document.get("kind", "Service") == "Service" else {}
    return {spec.get("clusterIP"), *(port.get("nodePort") for port in spec.get("ports") or ())} - {None, 0, "", "None"}


def _revision(obj: Any) -> str:
    template = obj if by_message(obj).kind == "Pod" else obj.spec.template
    return str(template.metadata.annotations.get(REVISION, ""))
