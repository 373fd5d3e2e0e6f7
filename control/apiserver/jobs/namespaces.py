"""Delete namespaces: when one is marked for deletion, delete everything in it, then the namespace itself.

Level-triggered: read the caches, delete what is there, and repeat after the next change. Pods are deleted first, since
they may need the other objects until they have ended. The conditions of the namespace say what is left.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from control.api import errors, meta
from control.api.kind import Kind
from control.apiserver.admission.admission import NAMESPACES
from control.apiserver.admission.strategy import NAMESPACE_FINALIZER
from control.apiserver.objects.reading import Selection, select
from control.apiserver.objects.registry import Registry
from protos.k8s.core_v1_pb2 import Namespace

log = logging.getLogger(__name__)

RESYNC_S = 5.0
"""Longest time between two rounds while a namespace is terminating, seconds."""

AT_ONCE = 10
"""How many namespaces are worked on at the same time. As in Kubernetes."""

DISCOVERED, PARSED = "All resources successfully discovered", "All legacy kube types successfully parsed"
DELETED = "All content successfully deleted, may be waiting on finalization"
FINALIZERS, FINISHED = "Some content in the namespace has finalizers", "All content-preserving finalizers finished"


@dataclass
class Left:
    """The remains of a round in a namespace: objects by resource and by finalizer, and errors of deletions."""

    objects: Counter[str] = field(default_factory=Counter)
    finalizers: Counter[str] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)
    unknown: str = ""
    """Why another API server could not be asked what it has in the namespace."""

    def add(self, kind: Kind, obj: Any) -> None:
        """Count one object."""
        self.objects[f"{kind.plural}.{kind.group}"] += 1
        self.finalizers.update(set(obj.metadata.finalizers))

    def conditions(self) -> Iterator[tuple[str, str, str, str]]:
        """Type, status, reason and message of each condition, in Kubernetes' words, which people search for."""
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
    """Empty and remove terminating namespaces until cancelled. None waits for another one, which may take long."""
    cache, turns = registry.feed.cache(NAMESPACES), asyncio.Semaphore(AT_ONCE)
    known: set[str] = set()

    async def follow(key: str, uid: str) -> None:
        while (namespace := cache.get(key)) is not None and namespace.metadata.uid == uid:
            seen = registry.feed.revision
            async with turns:
                await _empty(registry, namespace)
            await registry.feed.reach(seen + 1, RESYNC_S)
        known.discard(uid)

    await registry.feed.ready.wait()
    async with asyncio.TaskGroup() as tasks:
        while True:
            for name, uid in cache.tally(_ending):
                if uid not in known:
                    known.add(uid)
                    tasks.create_task(follow(NAMESPACES.registry_prefix + name, uid))
            await cache.changed()


def _ending(namespace: Namespace) -> Iterator[tuple[tuple[str, str], int]]:
    if meta.is_deleting(namespace):
        yield (namespace.metadata.name, namespace.metadata.uid), 1


async def _empty(registry: Registry, namespace: Namespace) -> None:
    name, left = namespace.metadata.name, Left()
    try:
        kinds = [kind for kind in registry.feed.kinds.stored() if kind.namespaced]
        for kind in sorted(kinds, key=lambda kind: kind.native != "Pod"):
            await _delete(registry, select(kind, name, "", ""), left)
            if kind.native == "Pod" and left.objects:
                break
        else:
            await _delete_elsewhere(registry, name, left)
        if left.objects or left.failures or left.unknown:
            await _tell(registry, namespace, left)
        else:
            await _finalize(registry, namespace)
    except errors.NotFound:
        return
    except errors.ApiError as err:
        log.warning("cannot empty a namespace yet", extra={"namespace": name, "cause": err.message})


async def _delete(registry: Registry, chosen: Selection, left: Left) -> None:
    """Delete the objects of one kind, and add to ``left`` those that are still there."""
    if not registry.feed.cache(chosen.kind).count(chosen.prefix):
        return
    try:
        await registry.delete_collection(chosen)
        for obj in (await registry.list(chosen)).items:
            left.add(chosen.kind, obj)
    except errors.ApiError as err:
        left.failures.append(err.message)
        log.warning("cannot empty a namespace yet", extra={"namespace": chosen.namespace, "cause": err.message})


async def _delete_elsewhere(registry: Registry, namespace: str, left: Left) -> None:
    """Delete what other API servers have in the namespace."""
    if registry.elsewhere is None:
        return
    try:
        async for resource, objects in registry.elsewhere.empty(namespace):
            for obj in objects:
                left.objects[resource] += 1
                left.finalizers.update(set(obj.get("metadata", {}).get("finalizers") or ()))
    except errors.Unavailable as err:
        left.unknown = err.message


async def _tell(registry: Registry, namespace: Namespace, left: Left) -> None:
    """Write the conditions if they differ."""
    changed: Namespace = meta.copy_of(namespace)
    changed.metadata.resourceVersion = ""
    differs = [meta.set_condition(changed.status.conditions, *condition) for condition in left.conditions()]
    if any(differs):
        await registry.update(changed, "status")


async def _finalize(registry: Registry, namespace: Namespace) -> None:
    """Remove our finalizer. The namespace is deleted with its last one."""
    done: Namespace = meta.copy_of(namespace)
    done.metadata.resourceVersion = ""
    if NAMESPACE_FINALIZER in done.spec.finalizers:
        done.spec.finalizers.remove(NAMESPACE_FINALIZER)
        await registry.update(done, "finalize")
        log.info("namespace deleted", extra={"namespace": namespace.metadata.name})
