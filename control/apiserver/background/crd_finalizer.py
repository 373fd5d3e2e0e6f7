"""Delete the custom objects of a CustomResourceDefinition before the definition itself is removed.

The loop reads the caches, deletes the remaining objects, and repeats after the next change. It also refreshes the
status of definitions that had a name conflict or unevaluated validation rules.
"""

import logging

from knarr.control.api import errors, meta
from knarr.control.api.custom.definitions import kind_of
from knarr.control.api.custom.status import warnings_of
from knarr.control.apiserver.objects.deletion import CLEANUP
from knarr.control.apiserver.objects.reader import select
from knarr.control.apiserver.objects.registry import DeleteOptions, Registry
from knarr.control.apiserver.store.feed import DEFINITIONS
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition

log = logging.getLogger(__name__)

RESYNC_S = 5.0
"""The maximum number of seconds between cleanup passes while a CRD is being deleted."""


async def run_definition_lifecycle(registry: Registry) -> None:
    """Clean up terminating CRDs until canceled, deleting each CRD's objects before the CRD itself."""
    feed = registry.feed
    cache = registry.feed.cache(DEFINITIONS)
    await feed.ready.wait()
    while True:
        seen = feed.revision
        changes = cache.changes
        is_unfinished = False
        for item in list(cache.items(DEFINITIONS.registry_prefix)):
            try:
                if meta.is_deleting(item.obj):
                    is_unfinished = True
                    await _delete_objects(registry, item.obj)
                elif not meta.condition_is(item.obj.status.conditions, "NamesAccepted") or warnings_of(item.obj):
                    await registry.update(meta.copy_of(item.obj), "status")
            except errors.NotFound, errors.Conflict:  # something has changed, which starts another round
                continue
            except errors.ApiError as err:
                extra = {"definition": item.obj.metadata.name, "cause": err.message}
                log.warning("cannot process a custom resource definition yet", extra=extra)
                is_unfinished = True
        if is_unfinished:
            await feed.reach(seen + 1, RESYNC_S)
        else:
            await cache.changed(changes)  # there may have been changes during this round


async def _delete_objects(registry: Registry, definition: CustomResourceDefinition) -> None:
    """Delete a CRD's objects, and remove the CRD's cleanup finalizer once they are all gone."""
    if CLEANUP not in definition.metadata.finalizers:
        return
    if definition.status.acceptedNames.kind:
        storage = next(version for version in definition.spec.versions if version.storage)
        selection = select(kind_of(definition, storage), "", "", "")
        listing = await registry.scan(selection)
        current = await registry.get(DEFINITIONS, "", definition.metadata.name)
        if current.metadata.uid != definition.metadata.uid:
            return  # another API server has finished the cleanup, and the objects belong to a new CRD
        for obj in listing.items:
            options = DeleteOptions(uid=obj.metadata.uid)
            await registry.delete(selection.kind, obj.metadata.namespace, obj.metadata.name, options)
        if (await registry.scan(selection)).items:
            return
    updated = meta.copy_of(definition)
    updated.metadata.finalizers.remove(CLEANUP)
    await registry.update(updated)
    log.info("custom kind deleted", extra={"definition": definition.metadata.name})
