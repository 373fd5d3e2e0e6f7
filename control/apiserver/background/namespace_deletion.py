"""Delete the contents of terminating namespaces, and then the namespaces themselves.

The loop reads the caches, deletes the remaining objects, and repeats after the next change. Pods are deleted first,
because they may need the other objects until they have terminated. The namespace's conditions report what remains.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api import errors, meta
from knarr.control.api.kind import Kind
from knarr.control.api.meta import ApiObject
from knarr.control.apiserver.admission.admission import NAMESPACES
from knarr.control.apiserver.admission.strategy import NAMESPACE_FINALIZER
from knarr.control.apiserver.objects.reader import select
from knarr.control.apiserver.objects.registry import Registry
from knarr.protos.k8s.core_v1_pb2 import Namespace

log = logging.getLogger(__name__)

RESYNC_S = 5.0
"""The maximum number of seconds between cleanup passes while a namespace is terminating."""

CONCURRENCY = 10
"""How many namespaces are processed concurrently, as in Kubernetes."""

DISCOVERED = "All resources successfully discovered"
PARSED = "All legacy kube types successfully parsed"
DELETED = "All content successfully deleted, may be waiting on finalization"
FINALIZERS = "Some content in the namespace has finalizers"
FINISHED = "All content-preserving finalizers finished"


@dataclass
class RemainingContent:
    """Counts the objects and finalizers that remain in a terminating namespace, and collects deletion errors."""

    objects: Counter[str] = field(default_factory=Counter)
    finalizers: Counter[str] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)
    unknown: str = ""
    """The error from asking an extension API server for its objects in the namespace, or "" if there was none."""

    def add(self, kind: Kind, obj: ApiObject) -> None:
        """Count one object."""
        self.objects[f"{kind.plural}.{kind.group}"] += 1
        self.finalizers.update(set(obj.metadata.finalizers))

    def conditions(self) -> Iterator[tuple[str, str, str, str]]:
        """Yield (type, status, reason, message) for each namespace condition, with the same wording as Kubernetes."""
        if self.unknown:
            text = f"Discovery failed for some groups, 1 failing: {self.unknown}"
            yield ("NamespaceDeletionDiscoveryFailure", "True", "DiscoveryFailed", text)
        else:
            yield ("NamespaceDeletionDiscoveryFailure", "False", "ResourcesDiscovered", DISCOVERED)
        yield ("NamespaceDeletionGroupVersionParsingFailure", "False", "ParsedGroupVersions", PARSED)
        if self.failures:
            text = f"Failed to delete all resource types, {len(self.failures)} remaining: {', '.join(self.failures)}"
            yield ("NamespaceDeletionContentFailure", "True", "ContentDeletionFailed", text)
        else:
            yield ("NamespaceDeletionContentFailure", "False", "ContentDeleted", DELETED)
        if self.objects:
            text = ", ".join(f"{name} has {number} resource instances" for name, number in sorted(self.objects.items()))
            yield ("NamespaceContentRemaining", "True", "SomeResourcesRemain", f"Some resources are remaining: {text}")
        else:
            yield ("NamespaceContentRemaining", "False", "ContentRemoved", "All content successfully removed")
        if self.finalizers:
            text = ", ".join(
                f"{name} in {number} resource instances" for name, number in sorted(self.finalizers.items())
            )
            yield ("NamespaceFinalizersRemaining", "True", "SomeFinalizersRemain", f"{FINALIZERS} remaining: {text}")
        else:
            yield ("NamespaceFinalizersRemaining", "False", "ContentHasNoFinalizers", FINISHED)


async def run_namespace_lifecycle(registry: Registry) -> None:
    """Empty and remove terminating namespaces until canceled. A slow namespace does not block the others."""
    cache = registry.feed.cache(NAMESPACES)
    semaphore = asyncio.Semaphore(CONCURRENCY)
    active: set[str] = set()

    async def follow(key: str, uid: str) -> None:
        while (namespace := cache.get(key)) is not None and namespace.metadata.uid == uid:
            seen = registry.feed.revision
            async with semaphore:
                await _empty(registry, namespace)
            await registry.feed.reach(seen + 1, RESYNC_S)
        active.discard(uid)

    await registry.feed.ready.wait()
    async with TaskGroup() as tasks:
        while True:
            for name, uid in cache.tally(_terminating):
                if uid not in active:
                    active.add(uid)
                    tasks.create_task(follow(NAMESPACES.registry_prefix + name, uid))
            await cache.changed()


def _terminating(namespace: Namespace) -> Iterator[tuple[tuple[str, str], int]]:
    if meta.is_deleting(namespace):
        yield (namespace.metadata.name, namespace.metadata.uid), 1


async def _empty(registry: Registry, namespace: Namespace) -> None:
    name = namespace.metadata.name
    remaining = RemainingContent()
    try:
        kinds = [kind for kind in registry.feed.kinds.stored() if kind.namespaced]
        for kind in sorted(kinds, key=lambda kind: kind.native != "Pod"):
            await _delete(registry, namespace, kind, remaining)
            if kind.native == "Pod" and remaining.objects:
                break
        else:
            await _delete_aggregated(registry, namespace, remaining)
        if remaining.objects or remaining.failures or remaining.unknown:
            await _update_conditions(registry, namespace, remaining)
        else:
            await _finalize(registry, namespace)
    except errors.NotFound, errors.Conflict:  # the namespace has changed, which starts another pass
        return
    except errors.ApiError as err:
        log.warning("cannot empty a namespace yet", extra={"namespace": name, "cause": err.message})


async def _delete(registry: Registry, namespace: Namespace, kind: Kind, remaining: RemainingContent) -> None:
    """Delete the namespace's objects of one kind, and record any that still exist in ``remaining``."""
    selection = select(kind, namespace.metadata.name, "", "")
    if not registry.feed.cache(kind).count(selection.prefix):
        return
    try:
        listing = await registry.list(selection)
        if not await _still_exists(registry, namespace):
            return
        await registry.delete_listed(kind, listing)
        for obj in (await registry.list(selection)).items:
            remaining.add(kind, obj)
    except errors.ApiError as err:
        remaining.failures.append(err.message)
        log.warning("cannot empty a namespace yet", extra={"namespace": selection.namespace, "cause": err.message})


async def _still_exists(registry: Registry, namespace: Namespace) -> bool:
    """Return whether the namespace still exists with the same UID, so that the objects listed earlier belong to it.

    Another API server may have finished the cleanup, and a user may have created a namespace of the same name.
    """
    try:
        current: Namespace = await registry.get(NAMESPACES, "", namespace.metadata.name)
    except errors.NotFound:
        return False
    return current.metadata.uid == namespace.metadata.uid


async def _delete_aggregated(registry: Registry, namespace: Namespace, remaining: RemainingContent) -> None:
    """Delete the objects that extension API servers have in the namespace."""
    if registry.extension_servers is None or not await _still_exists(registry, namespace):
        return
    try:
        async for resource, objects in registry.extension_servers.empty(namespace.metadata.name):
            for obj in objects:
                remaining.objects[resource] += 1
                remaining.finalizers.update(set(obj.get("metadata", {}).get("finalizers") or ()))
    except errors.Unavailable as err:
        remaining.unknown = err.message


async def _update_conditions(registry: Registry, namespace: Namespace, remaining: RemainingContent) -> None:
    changed: Namespace = meta.copy_of(namespace)
    differs = [meta.set_condition(changed.status.conditions, *condition) for condition in remaining.conditions()]
    if any(differs):
        await registry.update(changed, "status")


async def _finalize(registry: Registry, namespace: Namespace) -> None:
    """Remove the ``kubernetes`` finalizer. The namespace is deleted once it has no finalizers left."""
    updated: Namespace = meta.copy_of(namespace)
    if NAMESPACE_FINALIZER in updated.spec.finalizers:
        updated.spec.finalizers.remove(NAMESPACE_FINALIZER)
        await registry.update(updated, "finalize")
        log.info("namespace deleted", extra={"namespace": namespace.metadata.name})
