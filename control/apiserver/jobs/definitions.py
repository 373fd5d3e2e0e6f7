"""Delete custom kinds: when a definition is marked for deletion, delete its objects first.

Level-triggered: read the caches, delete what is there, and repeat after the next change. Definitions whose names were
taken are also tried again, because the names may be free by now. So are those that name rules as not evaluated.
"""

import logging

from control.api import errors, meta
from control.api.custom.definitions import kind_of
from control.api.custom.status import warnings_of
from control.apiserver.objects.deletion import CLEANUP
from control.apiserver.objects.reading import select
from control.apiserver.objects.registry import Registry
from control.apiserver.store.feed import DEFINITIONS
from protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition

log = logging.getLogger(__name__)

RESYNC_S = 5.0
"""Longest time between two rounds while a definition is being deleted, seconds."""


async def run_definition_lifecycle(registry: Registry) -> None:
    """Delete the objects of definitions marked for deletion, then the definitions. Runs until cancelled."""
    feed, cache = registry.feed, registry.feed.cache(DEFINITIONS)
    await feed.ready.wait()
    while True:
        seen, changes, going = feed.revision, cache.changes, False
        for item in list(cache.items(DEFINITIONS.registry_prefix)):
            try:
                if meta.is_deleting(item.obj):
                    going = True
                    await _empty(registry, item.obj)
                elif not meta.condition_is(item.obj.status.conditions, "NamesAccepted") or warnings_of(item.obj):
                    await registry.update(_unpinned(item.obj), "status")
            except errors.NotFound:
                continue
            except errors.ApiError as err:
                facts = {"definition": item.obj.metadata.name, "cause": err.message}
                log.warning("cannot process a custom resource definition yet", extra=facts)
        if going:
            await feed.reach(seen + 1, RESYNC_S)
        else:
            await cache.changed(changes)  # some may have come during this round


async def _empty(registry: Registry, definition: CustomResourceDefinition) -> None:
    """Delete the objects of a definition. When none is left, remove our finalizer from it."""
    if CLEANUP not in definition.metadata.finalizers:
        return
    if definition.status.acceptedNames.kind:
        storage = next(version for version in definition.spec.versions if version.storage)
        everything = select(kind_of(definition, storage), "", "", "")
        for obj in (await registry.scan(everything)).items:
            await registry.delete(everything.kind, obj.metadata.namespace, obj.metadata.name)
        if (await registry.scan(everything)).items:
            return
    done = _unpinned(definition)
    done.metadata.finalizers.remove(CLEANUP)
    await registry.update(done)
    log.info("custom kind deleted", extra={"definition": definition.metadata.name})


def _unpinned(definition: CustomResourceDefinition) -> CustomResourceDefinition:
    """A copy without a resourceVersion, which replaces whatever version is stored."""
    changed: CustomResourceDefinition = meta.copy_of(definition)
    changed.metadata.resourceVersion = ""
    return changed
