"""Create, update and delete single objects, independent of gRPC and HTTP.

A write first passes admission and validation (see ``admission/chain.py``). It is then stored in a transaction that
succeeds only if the stored object has not changed. After a concurrent change, the write is recomputed, or fails with
Conflict if the caller specified a resourceVersion. Steps that can be slow for large objects run through
``knarr.concurrency.offload``.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from knarr.concurrency.offload import compute
from knarr.control.api import errors, meta
from knarr.control.api.fieldmanager import managedfields
from knarr.control.api.formats import times
from knarr.control.api.kind import ANSWERED, Kind, load
from knarr.control.api.kinds import UnknownKind
from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.scalars import JSON
from knarr.control.api.support.check import Finding
from knarr.control.apiserver.admission import access_reviews, admission, plugins
from knarr.control.apiserver.admission.chain import AdmissionChain, has_webhooks_or_policies
from knarr.control.apiserver.admission.warnings import check_and_warn
from knarr.control.apiserver.auth.issuer import Issuer
from knarr.control.apiserver.identity import LOCAL, User
from knarr.control.apiserver.objects import deletion, ownership
from knarr.control.apiserver.objects.allocation import complete_pod
from knarr.control.apiserver.objects.concurrency import Decisions, has_webhooks
from knarr.control.apiserver.objects.event_leases import EventLeases
from knarr.control.apiserver.objects.pod_cidrs import NODES, PodRanges
from knarr.control.apiserver.objects.reader import FRESH_S, Reader, check_stored, check_subresource
from knarr.control.apiserver.objects.service_allocator import Allocator
from knarr.control.apiserver.objects.writes import (
    Create,
    Update,
    UpdatePart,
    WriteOptions,
    check_preconditions,
    resolve_namespace,
)
from knarr.control.apiserver.requests import audit
from knarr.control.apiserver.requests.request import Request
from knarr.control.apiserver.requests.write_pacing import WritePacer
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.journal import set_author
from knarr.control.apiserver.store.preconditions import Basis, Outdated
from knarr.control.apiserver.store.storage import Changed, KeyExists, ObjectTooLarge, Storage, Stored, key_of

NAME_TRIES, WRITE_TRIES = 8, 50
UNSUPPORTED_QUEUE_MAX = 1000
BUSY = "too many conflicts with writes through other servers: try again"
PARTS = ("", "status", "finalize", "ephemeralcontainers", "resize", "binding", "approval")
"""The subresources that can be updated as part of an object. The empty string means the main resource."""


@dataclass(frozen=True)
class DeleteOptions:
    """The options of a delete request. ``uid`` and ``resource_version`` are preconditions.

    Attributes:
        grace_s: the grace period, or None for the default.
        as_sent: the client's DeleteOptions as JSON, for policies and webhooks.
        is_reviewed: whether policies and webhooks have already approved the request as an Eviction.
        is_collection: whether the request deletes a collection.
        version: the request's API version, if it differs from the storage version.
    """

    grace_s: int | None = None
    propagation: str = ""
    uid: str = ""
    resource_version: str = ""
    dry_run: bool = False
    as_sent: dict[str, JSON] = field(default_factory=dict, compare=False)
    is_reviewed: bool = False
    is_collection: bool = False
    version: str = ""


NOW = DeleteOptions()
Removal = Callable[[Storage, Stored, Any, Basis], Awaitable[int]]
"""A function that removes an object from the store, given the object's final state, and returns the revision."""


class Writer(Reader):
    """Implements create, update and delete for single objects."""

    def __init__(
        self,
        storage: Storage,
        feed: Feed,
        allocator: Allocator,
        events: EventLeases,
        signer: Issuer | None = None,
        enabled: Collection[str] = plugins.IN_CLUSTER,
        counts_quotas: bool = True,
    ) -> None:
        """Create a writer that runs the ``enabled`` admission plugins.

        Service account tokens are issued only if ``signer`` is given. ``counts_quotas`` is true if this server
        maintains the status of ResourceQuotas.
        """
        super().__init__(storage, feed)
        self.allocator = allocator
        self.events = events
        self.pod_ranges = PodRanges(feed.cache(NODES))
        self.signer = signer
        self.admission = AdmissionChain(feed, enabled, partial(complete_pod, self))
        self.auditor = audit.Auditor()
        self.write_pacer = WritePacer()
        self.leave: Callable[[], Awaitable[None]] = _no_endpoints
        """A callback that removes this server from the endpoints of the ``kubernetes`` Service."""
        self.metrics: Callable[[], Awaitable[str]] = _no_metrics
        """Returns the metrics in the Prometheus text format."""
        self.unsupported: asyncio.Queue[tuple[Any, list[Finding]]] = asyncio.Queue(UNSUPPORTED_QUEUE_MAX)
        """A queue of objects and their newly added unsupported settings, for which a background task records events."""
        self.removals: dict[str, Removal] = {}
        """Functions that replace the normal removal from the store, by kind name."""
        self._decisions = Decisions(self, storage, feed, plugins.RESOURCE_QUOTA in enabled, counts_quotas)

    def _kind_of(self, obj: ApiObject) -> Kind:
        try:
            return self.feed.kinds.by_message(obj)
        except UnknownKind as err:
            raise errors.BadRequest(str(err)) from err

    # -- creating ------------------------------------------------------------------------------------------------

    async def create[ObjectT: ApiObject](
        self, obj: ObjectT, namespace: str = "", user: User = LOCAL, dry_run: bool = False, is_checked: bool = False
    ) -> ObjectT:
        """Store a new object, or evaluate a review object such as a TokenReview.

        Raises AlreadyExists, Invalid or Forbidden, or NotFound if the namespace does not exist.
        """
        return await self._create_with(obj, namespace, WriteOptions("", user, dry_run, is_checked=is_checked))

    async def _create_with[ObjectT: ApiObject](self, obj: ObjectT, namespace: str, options: WriteOptions) -> ObjectT:
        kind = self._kind_of(obj)
        user = options.user
        audit.record_objects(obj)
        set_author(user)
        if kind.source == ANSWERED:
            return await self._evaluate(kind, meta.copy_of(obj), namespace, user)
        check_stored(kind)
        generated = not obj.metadata.name and bool(obj.metadata.generateName)
        taken = 0
        for _ in range(WRITE_TRIES):
            new = await compute(meta.copy_of, obj)
            resolve_namespace(kind, new, namespace)
            try:
                return await self._create(kind, new, options)
            except Outdated as err:
                await self._decisions.prepare_retry(err)
            except KeyExists as err:
                taken += 1
                if not generated or taken == NAME_TRIES:
                    existing = await self._storage.get(kind, key_of(kind, new.metadata.namespace, new.metadata.name))
                    raise _already_exists(kind, new.metadata.name, existing) from err
        raise errors.TooManyRequests(BUSY, errors.Details(retry_after_seconds=1))

    async def _evaluate[ObjectT: ApiObject](self, kind: Kind, review: ObjectT, namespace: str, user: User) -> ObjectT:
        resolve_namespace(kind, review, namespace)
        check_and_warn(kind, review)
        if kind.completion:
            await load(kind.completion)(self, review)
            return review
        return access_reviews.evaluate_review(review, user, self.feed)

    async def _create[ObjectT: ApiObject](self, kind: Kind, obj: ObjectT, options: WriteOptions) -> ObjectT:
        create: Create = load(kind.creation)(kind, obj, options)
        basis = self._decisions.admission_basis(kind) | self._decisions.namespace_basis(kind, obj.metadata.namespace)
        basis |= await self.admission.mutate(create)
        request = replace(create.request, name=create.request.name or obj.metadata.name)  # it may be a generated one
        if kind.completion:
            basis |= await load(kind.completion)(self, obj)
        async with self._decisions.allocate_shared(kind, obj, None) as allocation:
            await compute(create.validate, obj)
            findings = await self.admission.validate(request)
            async with self._decisions.within_quotas(kind, obj, None) as quota_basis:
                stored = await self._write_new(kind, obj, options, basis | allocation | quota_basis)
        self._report_unsupported(request, findings)
        return stored

    def _report_unsupported(self, request: Request, findings: list[Finding]) -> None:
        if findings and not request.dry_run and not self.unsupported.full():
            self.unsupported.put_nowait((request.obj, findings))

    async def _write_new[ObjectT: ApiObject](
        self, kind: Kind, obj: ObjectT, options: WriteOptions, basis: Basis
    ) -> ObjectT:
        name = obj.metadata.name
        key = key_of(kind, obj.metadata.namespace, name)
        if options.dry_run:
            if (existing := await self._storage.get(kind, key)) is not None:
                raise _already_exists(kind, name, existing)
            return obj
        lease = await self.events.lease(len(self.feed.cache(kind))) if kind.expires else 0
        revision = await _store_within_size_limit(
            obj, options, lambda: self._storage.create(kind, key, obj, lease, basis)
        )
        obj.metadata.resourceVersion = await self._wait_for_write(kind, revision)
        audit.record_objects(response_object=obj)
        return obj

    async def _wait_for_write(self, kind: Kind, revision: int) -> str:
        """Return ``revision`` as a resourceVersion, first waiting for the caches if the kind affects admission.

        The wait makes a new namespace, role or quota take effect before the caller's next request.
        """
        if kind in admission.ADMISSION_INPUTS:
            await self.feed.reach(revision, FRESH_S)
        return str(revision)

    # -- changing ------------------------------------------------------------------------------------------------

    async def change(
        self, kind: Kind, namespace: str, name: str, change: Callable[[Any], Any], options: WriteOptions
    ) -> Any:
        """Replace an object with ``change(old)``. After a concurrent write, ``change`` is called again."""
        subresource = options.subresource
        check_subresource(kind, subresource)
        if subresource not in PARTS:  # permission for a subresource does not cover the rest of the object
            text = f"{kind.resource}/{subresource} cannot be updated or patched"
            raise errors.MethodNotAllowed(text, errors.about(kind, name))
        set_author(options.user, subresource)

        async def write_update(old: Stored) -> tuple[Any, bool]:
            new = await compute(change, old.obj)
            if not kind.namespaced:
                new.metadata.namespace = ""
            check_preconditions(kind, old.obj, new.metadata.uid, "")
            return await self._replace(kind, old, new, options), False

        return (await self._write(kind, namespace, name, write_update))[0]

    async def _write(
        self, kind: Kind, namespace: str, name: str, write: Callable[[Stored], Awaitable[tuple[Any, bool]]]
    ) -> tuple[Any, bool]:
        """Call ``write`` with the stored object, and retry if the object changes concurrently."""
        # The first attempt uses the cached object, unless a webhook might see it. If that copy is outdated, the
        # transaction fails. An outcome without a transaction, such as a rejection, is confirmed by reading the store.
        old = None if has_webhooks(self.feed) else self._get_cached(kind, namespace, name)
        is_current = old is None
        if old is None:
            old = await self._read(kind, namespace, name)
        for _ in range(WRITE_TRIES):
            if old is None:
                raise errors.not_found(kind, name)
            tried_revision = old.revision
            try:
                result = await write(old)
            except Outdated as err:
                await self._decisions.prepare_retry(err)
            except Changed as err:
                old = err.current
                is_current = True
            except errors.ApiError as err:  # kept in a variable, it would form a reference cycle with this frame
                if is_current or isinstance(err, errors.Unavailable | errors.Timeout):  # the write may have happened
                    raise
                old = await self._read(kind, namespace, name)
                is_current = True
                if old.revision == tried_revision:
                    raise
            else:
                if is_current or result[0].metadata.resourceVersion != old.obj.metadata.resourceVersion:
                    return result
                old = await self._read(kind, namespace, name)
                is_current = True
                if old.revision == tried_revision and not old.is_stale:
                    return result
        raise errors.conflict(kind, name, errors.MODIFIED)

    async def _replace(self, kind: Kind, old: Stored, new: ApiObject, options: WriteOptions) -> ApiObject:
        update = (UpdatePart if options.subresource else Update)(kind, old.obj, new, options)
        basis = self._decisions.admission_basis(kind, options.subresource)
        if options.review and has_webhooks_or_policies(self.feed):
            await options.review(old.obj, new)
        await self.admission.mutate(update)
        if options.extra_operations:
            basis |= options.extra_operations(new)
        async with self._decisions.allocate_shared(kind, new, old.obj) as allocation:
            await compute(update.validate, new)
            findings = await self.admission.validate(update.request)
            async with self._decisions.within_quotas(kind, new, old.obj) as quota_basis:
                stored = await self._store_changed(kind, old, new, options, basis | allocation | quota_basis)
        self._report_unsupported(update.request, findings)
        return stored

    async def _store_changed(
        self, kind: Kind, old: Stored, new: ApiObject, options: WriteOptions, basis: Basis
    ) -> ApiObject:
        if options.subresource != "binding" and await compute(ownership.is_unchanged, new, old.obj):
            managedfields.copy(old.obj, new)
            if not old.is_stale:
                return new
        if options.dry_run:
            return new
        if deletion.is_done(kind, new):
            basis |= await self._decisions.deletion_basis(kind, old)
            revision = await self._storage.delete(kind, old.key, old.revision, basis)
        else:
            lease = await self.events.lease(len(self.feed.cache(kind))) if kind.expires else 0
            revision = await _store_within_size_limit(
                new, options, lambda: self._storage.replace(kind, old.key, new, old.revision, lease, basis)
            )
        new.metadata.resourceVersion = await self._wait_for_write(kind, revision)
        audit.record_objects(response_object=new)
        return new

    # -- deleting ------------------------------------------------------------------------------------------------

    async def delete(
        self, kind: Kind, namespace: str, name: str, options: DeleteOptions = NOW, user: User = LOCAL
    ) -> tuple[Any, bool]:
        """Delete an object. Return its latest state and whether it was removed.

        Raises NotFound, Conflict or Forbidden.
        """
        set_author(user, "deletion")

        async def write_deletion(old: Stored) -> tuple[Any, bool]:
            deletion.check_uid(kind, old.obj, options.uid or options.as_sent.get("preconditions", {}).get("uid"))
            check_preconditions(kind, old.obj, "", options.resource_version)
            admitted = self._decisions.admission_basis(kind)
            request = Request(
                "delete", kind, namespace, name, user, None, old.obj, "", options.dry_run, options.version
            )
            self.admission.check_deletion(request)
            plan = deletion.plan_deletion(kind, old.obj, options.grace_s, options.propagation, times.now().seconds)
            is_under_way = plan.marked is None and old.obj.metadata.deletionGracePeriodSeconds > 0
            if not options.is_reviewed and not is_under_way:
                as_sent = options.as_sent
                if kind.native == "Pod" and plan.marked is not None:
                    as_sent = {**as_sent, "gracePeriodSeconds": plan.marked.metadata.deletionGracePeriodSeconds}
                await self.admission.review(
                    replace(request, name="" if options.is_collection else name, options=as_sent)
                )
            return await self._delete(kind, old, plan, options, admitted)

        return await self._write(kind, namespace, name, write_deletion)

    async def _delete(
        self, kind: Kind, old: Stored, plan: deletion.Plan, options: DeleteOptions, basis: Basis
    ) -> tuple[Any, bool]:
        result = plan.marked if plan.marked is not None else meta.copy_of(old.obj)
        if options.dry_run:
            return result, plan.removed
        if plan.removed and (remove := self.removals.get(kind.native)) and result != old.obj:
            result.metadata.resourceVersion = str(await remove(self._storage, old, result, basis))
        elif plan.removed:
            basis |= await self._decisions.deletion_basis(kind, old)
            revision = await self._storage.delete(kind, old.key, old.revision, basis)
            result.metadata.resourceVersion = await self._wait_for_write(kind, revision)
        elif plan.marked is not None:
            revision = await self._storage.replace(kind, old.key, result, old.revision, basis=basis)
            result.metadata.resourceVersion = await self._wait_for_write(kind, revision)
        return result, plan.removed


async def _store_within_size_limit(obj: ApiObject, options: WriteOptions, store: Callable[[], Awaitable[int]]) -> int:
    """Store an object by calling ``store``.

    If the object is too large, retry without its managedFields, unless server-side apply needs them.
    """
    try:
        return await store()
    except ObjectTooLarge:
        if options.owned or not obj.metadata.managedFields:
            raise
    del obj.metadata.managedFields[:]
    return await store()


async def _no_endpoints() -> None:
    """Do nothing. This is the default for a registry that is not part of a running server."""


async def _no_metrics() -> str:
    return ""


def _already_exists(kind: Kind, name: str, existing: Stored | None) -> errors.AlreadyExists:
    """The error for a new object whose name is in use, possibly by an object that is being deleted."""
    error = errors.already_exists(kind, name)
    if existing is None or not meta.is_deleting(existing.obj):
        return error
    return errors.AlreadyExists(f"object is being deleted: {error.message}", error.details)
