"""Create, update and delete single objects, independent of gRPC and HTTP.

A write passes admission (``admission/chain.py`` has the order) and validation, and ends in one transaction that only
succeeds if the stored object is still the one it was computed from. After a lost race the write is computed again;
if the caller named a resourceVersion, it fails with Conflict instead. Every step whose time grows with the object
goes through ``knarr.concurrency.offload``.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from control.api import defaults, errors, meta
from control.api.custom.normalization import normalize
from control.api.fieldmanager import managedfields
from control.api.fieldmanager.managedfields import UPDATE, Manager
from control.api.formats import times
from control.api.kind import ANSWERED, Kind, load
from control.api.kinds import UnknownKind
from control.api.meta import ApiObject, ObjectT
from control.api.serialization.scalars import JSON
from control.api.support.check import Finding
from control.api.validation import validate_new, validate_part
from control.apiserver.admission import access_reviews, admission, plugins, strategy, warnings
from control.apiserver.admission.chain import AdmissionChain
from control.apiserver.admission.warnings import check_and_warn
from control.apiserver.auth.issuer import Issuer
from control.apiserver.identity import LOCAL, User
from control.apiserver.objects import deletion, ownership
from control.apiserver.objects.allocation import complete_pod
from control.apiserver.objects.concurrency import Decisions, has_webhooks, has_webhooks_or_policies
from control.apiserver.objects.event_leases import EventLeases
from control.apiserver.objects.pod_cidrs import NODES, PodRanges
from control.apiserver.objects.reader import FRESH_S, Reader, check_stored, check_subresource
from control.apiserver.objects.service_allocator import Allocator
from control.apiserver.objects.type_errors import check_written
from control.apiserver.requests import audit
from control.apiserver.requests.request import Request
from control.apiserver.requests.write_pacing import WritePacer
from control.apiserver.store.feed import Feed
from control.apiserver.store.journal import set_author
from control.apiserver.store.preconditions import NOTHING, Basis, Outdated
from control.apiserver.store.storage import Changed, KeyExists, ObjectTooLarge, Storage, Stored, key_of
from knarr.concurrency.offload import compute

NAME_TRIES, WRITE_TRIES = 8, 50
UNSUPPORTED_QUEUE_MAX = 1000
BUSY = "too many conflicts with writes through other servers: try again"
PARTS = ("", "status", "finalize", "ephemeralcontainers", "resize", "binding", "approval")
"""The object itself, and the subresources that are a part of it. A write through one changes only that part."""


@dataclass(frozen=True)
class WriteOptions:
    """How to change an object: through which subresource ("" is the object itself), and for whom.

    Attributes:
        owned: whether managedFields are final: the change has set them itself, or is not recorded there.
        version: the API version of the request, if objects are stored in another.
        extra_operations: ``(new)`` returns additional operations for the transaction.
        is_checked: whether the object is known to have a JSON form, because it was decoded from one.
        needs_version: whether an object without a resourceVersion is refused.
        review: ``(old, new)`` runs policies and webhooks on what the client sent in place of the object, such as a
            Scale, and applies their changes to ``new``. They are then not run on the object.
    """

    subresource: str = ""
    user: User = LOCAL
    dry_run: bool = False
    owned: bool = False
    version: str = ""
    extra_operations: Callable[[Any], Basis] | None = None
    is_checked: bool = False
    needs_version: bool = False
    review: Callable[[Any, Any], Awaitable[None]] | None = None


@dataclass(frozen=True)
class DeleteOptions:
    """How to delete; ``grace_s`` None is the kind's default. uid and resource_version are preconditions.

    Attributes:
        as_sent: the JSON of the client's DeleteOptions, which policies and webhooks see.
        is_reviewed: whether they have already seen the request, as an Eviction.
        is_collection: whether the request is for a collection, and so has no name.
        version: the API version of the request, if objects are stored in another.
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


class Writer(Reader):
    """The verbs for single objects, over one store and its watch caches."""

    marks_pods_first = False
    """Whether watchers see a deletionTimestamp even on a pod that is removed at once, as with kube-apiserver. Test
    suites, whose pods have no nodes, rely on that; a cluster saves the write. ``main.py`` sets it."""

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
        """``signer`` signs service account tokens; without it there are none. ``enabled`` names admission plugins.

        ``counts_quotas`` is whether this server maintains the status of quotas.
        """
        super().__init__(storage, feed)
        self.allocator, self.events = allocator, events
        self.pod_ranges = PodRanges(feed.cache(NODES))
        self.signer = signer
        self.admission = AdmissionChain(feed, enabled, partial(complete_pod, self))
        self.auditor, self.write_pacer = audit.Auditor(), WritePacer()
        self.leave: Callable[[], Awaitable[None]] = _no_endpoints
        """Removes this server from the endpoints of the service ``kubernetes``."""
        self.metrics: Callable[[], Awaitable[str]] = _no_metrics
        """Returns the metrics in the Prometheus text format."""
        self.unsupported: asyncio.Queue[tuple[Any, list[Finding]]] = asyncio.Queue(UNSUPPORTED_QUEUE_MAX)
        """Stored objects with their new unsupported settings. ``background/unsupported_events.py`` records events for
        them."""
        self._decisions = Decisions(self, storage, feed, plugins.RESOURCE_QUOTA in enabled, counts_quotas)

    def _kind_of(self, obj: ApiObject) -> Kind:
        try:
            return self.feed.kinds.by_message(obj)
        except UnknownKind as err:
            raise errors.BadRequest(str(err)) from err

    # -- creating ------------------------------------------------------------------------------------------------

    async def create(
        self, obj: ObjectT, namespace: str = "", user: User = LOCAL, dry_run: bool = False, is_checked: bool = False
    ) -> ObjectT:
        """Store a new object, or evaluate a review. Raises AlreadyExists, Invalid, NotFound (namespace), Forbidden."""
        return await self._create_with(obj, namespace, WriteOptions("", user, dry_run, is_checked=is_checked))

    async def _create_with(self, obj: ObjectT, namespace: str, options: WriteOptions) -> ObjectT:
        kind, user = self._kind_of(obj), options.user
        audit.record_objects(obj)
        set_author(user)
        if kind.source == ANSWERED:
            new = meta.copy_of(obj)
            resolve_namespace(kind, new, namespace)
            check_and_warn(kind, new)
            if kind.completion:
                await load(kind.completion)(self, new)
                return new
            return access_reviews.evaluate_review(new, user, self.feed)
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

    async def _create(self, kind: Kind, obj: ObjectT, options: WriteOptions) -> ObjectT:
        user, namespace, now = options.user, obj.metadata.namespace, times.now()
        basis = self._decisions.admission_basis(kind) | self._decisions.namespace_basis(kind, namespace)
        request = Request(
            "create", kind, namespace, obj.metadata.name, user, obj, None, "", options.dry_run, options.version
        )
        is_dynamic = has_webhooks_or_policies(self.feed)
        inherits_labels = kind.native == "Job" and not obj.metadata.labels

        def receive(new: ApiObject) -> None:
            strategy.clear_system_fields(new.metadata)
            if not options.owned:
                ownership.record_create(kind, new, user.manager, now.seconds, options.version)
            defaults.set_defaults(new, kind)
            if is_dynamic:
                normalize(kind, new)

        def prepare(new: Any) -> None:
            resolve_namespace(kind, new, namespace)
            if not new.metadata.name and new.metadata.generateName:
                new.metadata.name = strategy.generated_name(new.metadata.generateName, random.choice)
            if inherits_labels and new.metadata.labels == new.spec.template.metadata.labels:
                new.metadata.ClearField("labels")  # so that the default includes the generated labels
            strategy.prepare_create(kind, new, now)
            defaults.set_defaults(new, kind)

        basis |= await self.admission.mutate(request, receive, prepare, is_dynamic)
        request = replace(request, name=request.name or obj.metadata.name)
        if kind.completion:
            basis |= await load(kind.completion)(self, obj)
        async with self._decisions.allocate_shared(kind, obj, None) as allocation:
            _raise_if_invalid(kind, obj.metadata.name, await compute(validate_new, obj, kind))
            findings = await compute(self._check, request, options.is_checked and not is_dynamic)
            await self.admission.webhooks.validate(request)
            async with self._decisions.within_quotas(kind, obj, None) as quota_basis:
                stored = await self._write_new(kind, obj, options, basis | allocation | quota_basis)
        self._report_unsupported(request, findings)
        return stored

    def _check(self, request: Request, is_checked: bool) -> list[Finding]:
        """See ``AdmissionChain.check``. Also checks the object's JSON form, unless ``is_checked``."""
        if not is_checked:
            check_written(request.obj, request.subresource)
        return self.admission.check(request)

    def _report_unsupported(self, request: Request, findings: list[Finding]) -> None:
        if findings and not request.dry_run and not self.unsupported.full():
            self.unsupported.put_nowait((request.obj, findings))

    async def _write_new(self, kind: Kind, obj: ObjectT, options: WriteOptions, basis: Basis) -> ObjectT:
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
        """The resourceVersion of a write. If the kind affects other requests, wait until the caches show the write.

        So a new namespace, role or quota is in force for the caller's next request.
        """
        if kind in admission.ADMISSION_INPUTS:
            await self.feed.reach(revision, FRESH_S)
        return str(revision)

    # -- changing ------------------------------------------------------------------------------------------------

    async def change(
        self, kind: Kind, namespace: str, name: str, change: Callable[[Any], Any], options: WriteOptions
    ) -> Any:
        """Replace the object by ``change(old)``, which is called again if another write came first."""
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
            _check_preconditions(kind, old.obj, new.metadata.uid, "")
            return await self._replace(kind, old, new, options), False

        return (await self._write(kind, namespace, name, write_update))[0]

    async def _write(
        self, kind: Kind, namespace: str, name: str, write: Callable[[Stored], Awaitable[tuple[Any, bool]]]
    ) -> tuple[Any, bool]:
        """The result of ``write(old)``, which is called again if another write came first.

        The first attempt uses the object in the watch cache. The transaction fails if that is outdated; an outcome that
        writes nothing, such as a rejection, is confirmed by a read. Webhooks are not called with a cached object.
        """
        old = None if has_webhooks(self.feed) else self._get_cached(kind, namespace, name)
        is_current = old is None
        if old is None:
            old = await self._read(kind, namespace, name)
        for _ in range(WRITE_TRIES):
            if old is None:
                raise errors.not_found(kind, name)
            rejection: errors.ApiError | None = None
            try:
                result = await write(old)
                if is_current or result[0].metadata.resourceVersion != old.obj.metadata.resourceVersion:
                    return result
            except Outdated as err:
                await self._decisions.prepare_retry(err)
                continue
            except Changed as err:
                old, is_current = err.current, True
                continue
            except errors.ApiError as err:
                if is_current or isinstance(err, errors.Unavailable | errors.Timeout):  # the write may have happened
                    raise
                rejection = err
            cached, old, is_current = old, await self._read(kind, namespace, name), True
            if old.revision == cached.revision:
                if rejection is not None:
                    raise rejection
                return result
        raise errors.conflict(kind, name, errors.MODIFIED)

    async def _replace(self, kind: Kind, old: Stored, new: ApiObject, options: WriteOptions) -> ApiObject:
        subresource, user, dry_run = options.subresource, options.user, options.dry_run
        identity, now = (old.obj.metadata.namespace, old.obj.metadata.name), times.now()
        request = Request("update", kind, *identity, user, new, old.obj, subresource, dry_run, options.version)
        manager = Manager(user.manager, UPDATE, options.version or kind.api_version, subresource)
        admitted = self._decisions.admission_basis(kind, subresource)
        is_dynamic = has_webhooks_or_policies(self.feed)
        if is_dynamic and options.review is not None:
            await options.review(old.obj, new)
            is_dynamic = False
        records_last = bool(subresource) and not options.owned and not is_dynamic  # that saves preparing a copy

        def receive(new: ApiObject) -> None:
            if not options.owned and not records_last:  # what admission and the strategy set has no owner
                permitted = meta.copy_of(new) if subresource else new
                if subresource:
                    strategy.prepare(kind, permitted, old.obj, subresource, now)
                ownership.record_update(kind, old.obj, permitted, manager, now.seconds)
                if subresource:
                    managedfields.copy(permitted, new)
            if is_dynamic:
                defaults.set_defaults(new, kind)
                normalize(kind, new)

        def prepare(new: ApiObject) -> None:
            if options.needs_version and not new.metadata.resourceVersion:
                message = "Invalid value: 0: must be specified for an update"
                cause = errors.Cause("FieldValueInvalid", message, "metadata.resourceVersion")
                raise errors.invalid(replace(kind, kind=kind.plural), request.name, [cause])
            _check_preconditions(kind, old.obj, "", new.metadata.resourceVersion)
            new.metadata.resourceVersion = old.obj.metadata.resourceVersion
            recorded = meta.copy_of(new) if subresource and not records_last else None
            strategy.prepare(kind, new, old.obj, subresource, now)
            if recorded is not None:
                managedfields.copy(recorded, new)
            if records_last:
                ownership.record_update(kind, old.obj, new, manager, now.seconds)

        await self.admission.mutate(request, receive, prepare, is_dynamic)
        admitted |= options.extra_operations(new) if options.extra_operations is not None else NOTHING
        async with self._decisions.allocate_shared(kind, new, old.obj) as allocation:
            _raise_if_invalid(
                kind, new.metadata.name, await compute(validate_part, new, old.obj, kind, subresource, warnings.add)
            )
            findings = await compute(self._check, request, subresource == "binding")
            if is_dynamic:
                await self.admission.webhooks.validate(request)
            async with self._decisions.within_quotas(kind, new, old.obj) as quota_basis:
                stored = await self._store_changed(kind, old, new, options, admitted | allocation | quota_basis)
        self._report_unsupported(request, findings)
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
        """Delete an object: (last or marked state, whether it is gone). Raises NotFound, Conflict, Forbidden."""
        set_author(user, "deletion")

        async def write_deletion(old: Stored) -> tuple[Any, bool]:
            deletion.check_uid(kind, old.obj, options.uid or options.as_sent.get("preconditions", {}).get("uid"))
            _check_preconditions(kind, old.obj, "", options.resource_version)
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
        if plan.removed and self.marks_pods_first and kind.native == "Pod" and result != old.obj:
            revision = await self._storage.replace(kind, old.key, result, old.revision, basis=basis)
            with suppress(Changed):  # any write of an object in this state removes it
                revision = await self._storage.delete(kind, old.key, revision)
            result.metadata.resourceVersion = str(revision)
        elif plan.removed:
            basis |= await self._decisions.deletion_basis(kind, old)
            revision = await self._storage.delete(kind, old.key, old.revision, basis)
            result.metadata.resourceVersion = await self._wait_for_write(kind, revision)
        elif plan.marked is not None:
            revision = await self._storage.replace(kind, old.key, result, old.revision, basis=basis)
            result.metadata.resourceVersion = await self._wait_for_write(kind, revision)
        return result, plan.removed


async def _store_within_size_limit(obj: ApiObject, options: WriteOptions, store: Callable[[], Awaitable[int]]) -> int:
    """Call ``store``. If the object is too large, try without managedFields, unless an apply depends on them."""
    try:
        return await store()
    except ObjectTooLarge:
        if options.owned or not obj.metadata.managedFields:
            raise
    del obj.metadata.managedFields[:]
    return await store()


async def _no_endpoints() -> None:
    """A registry without a server has no endpoints."""


async def _no_metrics() -> str:
    """A registry without a server has no metrics."""
    return ""


def _already_exists(kind: Kind, name: str, existing: Stored | None) -> errors.AlreadyExists:
    """The error for a new object whose name is in use, possibly by an object that is being deleted."""
    error = errors.already_exists(kind, name)
    if existing is None or not meta.is_deleting(existing.obj):
        return error
    return errors.AlreadyExists(f"object is being deleted: {error.message}", error.details)


def _check_preconditions(kind: Kind, obj: ApiObject, uid: str, version: str) -> None:
    name = obj.metadata.name
    if uid and uid != obj.metadata.uid:
        raise errors.conflict(
            kind, name, f"Precondition failed: UID in precondition: {uid}, UID in object meta: {obj.metadata.uid}"
        )
    if version and version != obj.metadata.resourceVersion:
        raise errors.conflict(kind, name, errors.MODIFIED)


def resolve_namespace(kind: Kind, obj: ApiObject, namespace: str) -> None:
    """Set the namespace of an object to that of the request. Raises BadRequest if it names another one.

    Like Kubernetes, an object of a cluster-scoped kind loses its namespace: many published manifests have one there.
    """
    own = obj.metadata.namespace
    if not kind.namespaced:
        obj.metadata.namespace = ""
        return
    if namespace and own and own != namespace:
        raise errors.BadRequest("the namespace of the provided object does not match the namespace sent on the request")
    obj.metadata.namespace = own or namespace or "default"


def _raise_if_invalid(kind: Kind, name: str, causes: "list[errors.Cause]") -> None:
    if causes:
        raise errors.invalid(kind, name, causes)
