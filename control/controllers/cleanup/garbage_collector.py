"""The garbage collector: deletes dependents whose owners are gone, and handles foreground and orphan deletion.

An owner reference identifies its owner by uid. The finalizers of a deleted owner determine what happens to its
dependents: with ``foregroundDeletion`` they are deleted first, with ``orphan`` they stay. ``classify`` is pure.
"""

import logging
from collections.abc import Callable, Iterable, MutableSequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from knarr.control.api import meta
from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KINDS, by_kind, define
from knarr.control.api.meta import ApiObject
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta, OwnerReference, PartialObjectMetadata

log = logging.getLogger(__name__)

FOREGROUND = "foregroundDeletion"
ORPHAN = "orphan"
NOT_COLLECTED = ("Event", "Lease")
"""The kinds that the garbage collector skips, because their objects are numerous, short-lived and own nothing."""


@dataclass(frozen=True)
class Verdict:
    """Whether to delete a dependent object, or else which owner references to ``drop`` from it, by UID."""

    delete: bool = False
    propagation: str = "Background"
    drop: tuple[str, ...] = ()


def classify(obj: ApiObject, find: Callable[[OwnerReference], ApiObject | None]) -> Verdict:
    """Decide what to do with a dependent object. ``find`` returns an owner, or None if the owner does not exist.

    If any owner remains, the object is kept and its references to deleted owners are dropped. Otherwise the object is
    deleted, in the foreground if an owner is waiting for it.
    """
    owners = [(reference, find(reference)) for reference in obj.metadata.ownerReferences]
    gone = tuple(reference.uid for reference, owner in owners if owner is None)
    waiting = tuple(r.uid for r, owner in owners if owner is not None and waits_for_dependents(owner))
    alive = len(owners) - len(gone) - len(waiting)
    if not owners or meta.is_deleting(obj):
        return Verdict()
    if alive:
        return Verdict(drop=(*gone, *waiting))
    if waiting:
        return Verdict(delete=True, propagation="Foreground")
    # A finalizer that was set in advance chooses the policy. A background deletion would remove that finalizer.
    if ORPHAN in obj.metadata.finalizers:
        return Verdict(delete=True, propagation="Orphan")
    return Verdict(delete=True, propagation="Foreground" if FOREGROUND in obj.metadata.finalizers else "Background")


def waits_for_dependents(owner: ApiObject) -> bool:
    """Whether ``owner`` is being deleted and waits until its dependents are gone."""
    return meta.is_deleting(owner) and FOREGROUND in owner.metadata.finalizers


def orphans_dependents(owner: ApiObject) -> bool:
    """Whether ``owner`` is being deleted without its dependents."""
    return meta.is_deleting(owner) and ORPHAN in owner.metadata.finalizers


def blocking(owner: ApiObject, dependents: Iterable[ApiObject]) -> list[ApiObject]:
    """The dependents that must be gone before ``owner`` can be deleted (blockOwnerDeletion)."""
    return [
        dependent
        for dependent in dependents
        if any(r.uid == owner.metadata.uid and r.blockOwnerDeletion for r in dependent.metadata.ownerReferences)
    ]


def can_finalize(owner: ApiObject, blocking: Callable[[ApiObject], Iterable[ApiObject]]) -> bool:
    """Return whether an owner in foreground deletion can be removed now.

    ``blocking`` returns the dependents that an object waits for. The owner can be removed if it has no such dependents.
    It can also be removed to break a deadlock, when it is part of an ownership cycle and all reachable dependents are
    waiting too.
    """
    uid = owner.metadata.uid
    seen = {uid}
    pending = list(blocking(owner))
    on_cycle = False
    if not pending:
        return True
    while pending:
        dependent = pending.pop()
        on_cycle = on_cycle or dependent.metadata.uid == uid
        if dependent.metadata.uid in seen:
            continue
        seen.add(dependent.metadata.uid)
        further = list(blocking(dependent)) if waits_for_dependents(dependent) else []
        if not further:
            return False
        pending.extend(further)
    return on_cycle


class GarbageCollector(Controller):
    """Collects the objects of all kinds, custom ones included. Keys are ``<plural.group>|<namespace/name>``."""

    name = "garbage"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.kinds: dict[str, Kind] = {}
        self._uids: dict[str, str] = {}
        self._dependents: dict[str, set[str]] = {}
        for kind in KINDS:
            if kind.kind not in NOT_COLLECTED:
                self._watch_kind(kind)
        env.informer(CustomResourceDefinition).add_handler(self._definition_changed)

    def _definition_changed(self, old: CustomResourceDefinition | None, new: CustomResourceDefinition | None) -> None:
        """Track a custom kind as its CRD is created, updated and deleted. Only the preferred version is watched."""
        definition = new if new is not None else old
        assert definition is not None
        name = definition.metadata.name
        kinds = kinds_of(new) if new is not None else ()
        define(name, kinds)
        before = self.kinds.get(name)
        if before is not None and before.custom is None:
            return  # the definition uses the names of a built-in kind
        if before is not None and before not in kinds[:1]:
            self._unwatch_kind(before)
        if kinds and before not in kinds[:1]:
            self._watch_kind(kinds[0])

    def _watch_kind(self, kind: Kind) -> None:
        self.kinds[kind.resource] = kind
        self.env.informer(kind.message).add_handler(self._handler(kind))

    def _unwatch_kind(self, kind: Kind) -> None:
        for obj in self.env.informer(kind.message).list():
            self._forget(kind, obj, None)
        self.env.forget(kind.message)
        del self.kinds[kind.resource]

    def _handler(self, kind: Kind) -> Callable[[Any, Any], None]:
        def changed(old: ApiObject, new: ApiObject) -> None:
            if old is not None:
                self._forget(kind, old, new)
            if new is not None:
                self._track(kind, new)

        return changed

    def _track(self, kind: Kind, obj: ApiObject) -> None:
        key = f"{kind.resource}|{meta.key(obj)}"
        self._uids[obj.metadata.uid] = key
        for reference in obj.metadata.ownerReferences:
            self._dependents.setdefault(reference.uid, set()).add(key)
        if meta.is_deleting(obj):
            self._enqueue_dependents(obj.metadata.uid)
            if waits_for_dependents(obj) or orphans_dependents(obj):
                self.queue.add(key)
        elif any(self._is_gone_or_waiting(reference.uid) for reference in obj.metadata.ownerReferences):
            self.queue.add(key)

    def _is_gone_or_waiting(self, uid: str) -> bool:
        _, owner = self._lookup(self._uids.get(uid, ""))
        return owner is None or waits_for_dependents(owner)

    def _forget(self, kind: Kind, obj: ApiObject, successor: ApiObject | None) -> None:
        """Remove an object's owner references from the graph, and queue any former owners that may be waiting for it.

        ``successor`` is the object's new version, or None if the object was deleted.
        """
        key = f"{kind.resource}|{meta.key(obj)}"
        current_references = successor.metadata.ownerReferences if successor is not None else ()
        for reference in obj.metadata.ownerReferences:
            known = self._dependents.get(reference.uid)
            if known is not None:
                known.discard(key)
                if not known:
                    del self._dependents[reference.uid]
            if reference not in current_references and (owner := self._uids.get(reference.uid)) is not None:
                self.queue.add(owner)
        if successor is None:
            self._uids.pop(obj.metadata.uid, None)
            self._enqueue_dependents(obj.metadata.uid)

    def _enqueue_dependents(self, uid: str) -> None:
        for key in self._dependents.get(uid, ()):
            self.queue.add(key)

    def _lookup(self, key: str) -> tuple[Kind | None, Any | None]:
        resource, _, name = key.partition("|")
        kind = self.kinds.get(resource)
        return kind, self.env.informer(kind.message).get(name) if kind else None

    async def sync(self, key: str) -> None:
        """Process an object's orphan or foreground deletion, or delete the object if its owners are gone."""
        kind, obj = self._lookup(key)
        if kind is None or obj is None:
            return
        if orphans_dependents(obj):
            await self._orphan(kind, obj)
        elif waits_for_dependents(obj):
            await self._delete_dependents_first(kind, obj)
        if obj.metadata.ownerReferences and not meta.is_deleting(obj):
            await self._collect(kind, obj)

    async def _collect(self, kind: Kind, obj: ApiObject) -> None:
        owners = {reference.uid: await self._owner(obj, reference) for reference in obj.metadata.ownerReferences}
        verdict = classify(obj, lambda reference: owners[reference.uid])
        if verdict.delete:
            log.info("deleting dependent", extra={"object": meta.describe(obj)})
            await self._delete(kind, obj, verdict.propagation)
        elif verdict.drop:
            await self._drop_references(kind, obj, verdict.drop)

    async def _owner(self, obj: ApiObject, reference: OwnerReference) -> ApiObject | None:
        """Look up an owner in the cache, and then on the server. Return None if the owner does not exist."""
        key = self._uids.get(reference.uid)
        if key is not None:
            return self._lookup(key)[1]
        try:
            kind = by_kind(reference.apiVersion, reference.kind)
        except LookupError:
            return PartialObjectMetadata()  # a kind that is not served: assume that the owner exists
        if kind.namespaced and not obj.metadata.namespace:
            # Such an owner cannot be looked up, since the reference has no namespace. Kubernetes also keeps the object.
            return PartialObjectMetadata()
        try:
            namespace = obj.metadata.namespace if kind.namespaced else ""
            owner = await self.client.get(kind.message, reference.name, namespace=namespace)
        except errors.NotFound as err:
            if not err.details.name:  # the server does not know the kind (yet), so the owner may still exist
                raise
            return None
        return owner if owner.metadata.uid == reference.uid else None

    async def _delete_dependents_first(self, kind: Kind, owner: ApiObject) -> None:
        if can_finalize(owner, self._blocking_dependents):
            await self._remove_finalizer(kind, owner, FOREGROUND)
            return
        for key in self._dependents.get(owner.metadata.uid, ()):
            dependent = self._lookup(key)[1]
            if dependent is not None and not meta.is_deleting(dependent):  # otherwise its removal queues the owner
                self.queue.add(key)

    def _blocking_dependents(self, owner: ApiObject) -> list[ApiObject]:
        known = (self._lookup(key)[1] for key in self._dependents.get(owner.metadata.uid, ()))
        return blocking(owner, [dependent for dependent in known if dependent is not None])

    async def _orphan(self, kind: Kind, owner: ApiObject) -> None:
        for key in sorted(self._dependents.get(owner.metadata.uid, ())):
            dependent_kind, dependent = self._lookup(key)
            if dependent_kind is not None and dependent is not None:
                await self._drop_references(dependent_kind, dependent, (owner.metadata.uid,))
        await self._remove_finalizer(kind, owner, ORPHAN)

    async def _delete(self, kind: Kind, obj: ApiObject, propagation: str) -> None:
        """Delete a dependent, unless its owners have changed. Raises Conflict if it changes meanwhile."""
        name = obj.metadata.name
        namespace = obj.metadata.namespace
        uid = obj.metadata.uid
        delete = partial(self.client.delete, kind.message, name, namespace=namespace, propagation=propagation, uid=uid)
        # Each kind has its own watch, so the caches can show that an owner is gone before they show that it has
        # orphaned its dependents.
        with suppress(errors.NotFound):
            try:
                await delete(resource_version=obj.metadata.resourceVersion)
            except errors.Conflict:
                current = (await self.client.get(kind.message, name, namespace=namespace)).metadata
                if current.ownerReferences != obj.metadata.ownerReferences:
                    raise
                if current.finalizers != obj.metadata.finalizers:  # a user may have chosen another propagation policy
                    raise
                await delete(resource_version=current.resourceVersion)

    async def _drop_references(self, kind: Kind, obj: ApiObject, uids: tuple[str, ...]) -> None:
        await self._rewrite(
            kind, obj, lambda metadata: _filter_in_place(metadata.ownerReferences, lambda r: r.uid not in uids)
        )

    async def _remove_finalizer(self, kind: Kind, obj: ApiObject, finalizer: str) -> None:
        await self._rewrite(kind, obj, lambda metadata: _filter_in_place(metadata.finalizers, lambda f: f != finalizer))

    async def _rewrite(self, kind: Kind, obj: ApiObject, change: Callable[[ObjectMeta], None]) -> None:
        """Change an object's metadata, starting from its newest version. Raises Conflict if it changes meanwhile."""
        try:
            current = await self.client.get(kind.message, obj.metadata.name, namespace=obj.metadata.namespace)
            if current.metadata.uid == obj.metadata.uid:
                change(current.metadata)
                await self.client.update(current)
        except errors.NotFound:
            log.debug("object already gone", extra={"object": meta.describe(obj)})


def _filter_in_place[T](entries: MutableSequence[T], predicate: Callable[[T], bool]) -> None:
    remaining = [entry for entry in entries if predicate(entry)]
    del entries[:]
    entries.extend(remaining)
