"""Deletes objects that cannot be updated in place, or that hold a port or IP needed by another Service.

An object is not replaced if that could delete data, or if its new version cannot be created.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from knarr.control.api.kinds import by_message
from knarr.control.api.meta import is_deleting
from knarr.control.api.serialization.decode import from_json
from knarr.control.api.serialization.documents import Document
from knarr.control.client import errors
from knarr.ctl.dev.project.documents import Key, key_of
from knarr.ctl.dev.targets.pods.objects import allocations
from knarr.ctl.dev.targets.pods.objects.large_objects import last_applied, patch_between
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import (
    CLAIM,
    has_data,
    is_recreated,
    key_of_object,
    rejects_immutable_field,
    require_no_data,
)
from knarr.ctl.projects.progress import report_progress
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.networking_v1_pb2 import ServiceCIDR


async def make_way(
    objects: Objects,
    documents: Sequence[Document],
    deployed: Mapping[Key, Document],
    attempted: Mapping[Key, Document],
    skipped: Collection[Key],
) -> None:
    """Prepare for a Helm upgrade by making the changes that Helm cannot make itself.

    Helm does not recreate objects with immutable fields, frees node ports too late, and ignores changes made by a
    failed revision (``attempted``). Objects in ``skipped`` are left alone.
    """
    services = []
    for key, old in {**deployed, **attempted}.items():
        if key.kind == "Service" and key not in skipped:
            services.append(await objects.find(old))
    await free_allocations(objects, services, documents)
    for document in documents:
        key = key_of(document)
        if key in attempted or key not in deployed:
            await _make_way_for(objects, document, attempted.get(key), is_overlooked=True)
        if key in deployed:
            await _make_way_for(objects, document, deployed[key], is_overlooked=False)


async def _make_way_for(objects: Objects, document: Document, last: Document | None, is_overlooked: bool) -> None:
    key = key_of(document)
    live = await objects.find(document)
    if not objects.owns(live):
        return
    if is_deleting(live):
        await objects.wait_until_gone(live)
        return
    if document == last and not is_overlooked:
        return
    desired = from_json(document, unknown=[])
    if is_recreated(live, desired, is_own=True):
        await require_creatable(objects, document, [live])
    else:
        try:
            await _try_patch(objects, document, last, live, is_overlooked)
            return
        except errors.Invalid as err:
            if not await needs_replacement(objects, document, live, err):
                return  # helm reports it
            require_no_data(live, err, objects.purge_command)
        except errors.Forbidden, errors.BadRequest, errors.InternalError:
            return  # the upgrade may fix its webhook
        report_progress(f"{key} replaced, because the change cannot be applied in place")
    await objects.delete(live)
    await objects.wait_until_gone(live)


async def require_updatable(objects: Objects, document: Document, live: Any, kinds: set[str]) -> None:
    """Raise CtlError if an update would require recreating an object that holds data. Nothing is modified.

    ``kinds`` are the kinds of all objects in the project.
    """
    if not objects.owns(live) or not has_data(live) or is_deleting(live):
        return
    with suppress(errors.ApiError):  # the deployment reports any other error, unless it also fixes the cause
        try:
            await _try_patch(objects, objects.with_label(document, live), None, live, is_overlooked=False)
        except errors.Invalid as err:
            if await needs_replacement(objects, document, live, err):
                require_no_data(live, err, objects.purge_command)
        except errors.Forbidden as err:  # for example, a claim has grown, but its class cannot expand volumes
            may_become_allowed = kinds & {"StorageClass", "ResourceQuota", "LimitRange"}
            if document["kind"] == CLAIM and not may_become_allowed:
                require_no_data(live, err, objects.purge_command)


async def _try_patch(
    objects: Objects, document: Document, last: Document | None, live: Any, is_overlooked: bool
) -> None:
    """Patch an object if Helm would miss the change. Otherwise only try the patch as a dry run. Raises ApiError."""
    key = key_of(document)
    patch = patch_between(last or last_applied(live), document, live)
    is_needed = is_overlooked and _helm_misses(patch.body, document, live)
    await objects.client.patch(type(live), key.name, patch.body, key.namespace, patch.type, dry_run=not is_needed)


def _helm_misses(patch: Document, document: Document, live: Any) -> bool:
    """Return whether Helm would compute a different patch because it does not know the last applied manifest."""
    # helm compares a custom resource only with its own last manifest, and all other objects with
    # the live object too.
    if by_message(live).custom:
        return True
    return patch != patch_between({}, document, live).body


async def free_allocations(objects: Objects, lives: Iterable[Any], documents: Sequence[Document]) -> set[Key]:
    """Delete the project's Services whose node port or IP is needed by another Service, and return their keys.

    Deletion is necessary because updates alone cannot swap ports between two Services. Raises CtlError or ApiError,
    before deleting anything, if a Service could not be recreated.
    """
    services = [document for document in documents if _is_service(document)]
    desired: list[Any] = [from_json(document, unknown=[]) for document in services]
    for service in desired:
        allocations.require_available(service, desired)
    own = [live for live in lives if isinstance(live, Service) and objects.owns(live)]
    blockers = allocations.find_blockers(own, desired)
    keys = {key_of_object(live) for live in blockers}
    for document in services:
        if key_of(document) in keys:
            await require_creatable(objects, document, blockers)
    for live in blockers:
        await objects.delete(live)
        await objects.wait_until_gone(live)
    return keys


async def require_creatable(objects: Objects, document: Document, leaving: Sequence[Any]) -> None:
    """Check that a Service can be created after the Services in ``leaving`` are deleted.

    Other kinds are not checked. Raises CtlError, ApiError.
    """
    desired = objects.to_manifest(document, None).obj
    if not isinstance(desired, Service):
        return
    freed = allocations.allocations_of(*leaving)
    await _only_name_is_taken(objects, allocations.without_allocations(desired, freed))
    leaving_uids = {live.metadata.uid for live in leaving}
    existing = await objects.client.list(Service)
    staying = [live for live in existing.items if live.metadata.uid not in leaving_uids]
    allocations.require_available(desired, staying)
    cidrs = []
    with suppress(errors.NotFound):  # before Kubernetes 1.33, whose dry run checks the range
        ranges = await objects.client.list(ServiceCIDR)
        cidrs = [cidr for item in ranges.items for cidr in item.spec.cidrs]
    allocations.require_in_range(desired, cidrs)


def _is_service(document: Document) -> bool:
    return (document["apiVersion"], document["kind"]) == ("v1", "Service")


async def needs_replacement(objects: Objects, document: Document, live: Any, update_error: errors.Invalid) -> bool:
    """Return whether a manifest that was rejected as an update would be accepted as a new object.

    Raises CtlError if a Service requests an unavailable address or port.
    """
    desired = objects.to_manifest(document, None).obj
    # In Kubernetes' API server, a Service conflicts with its own node ports in this dry run.
    may_conflict = isinstance(live, Service) and rejects_immutable_field(update_error)
    try:
        if not may_conflict and not await _only_name_is_taken(objects, desired):
            return False
        await require_creatable(objects, document, [live])
    except errors.Invalid:
        return False
    return True


async def _only_name_is_taken(objects: Objects, obj: Any) -> bool:
    """Try a dry-run create, and return whether it fails with AlreadyExists. Other API errors are raised."""
    try:
        await objects.client.create(obj, dry_run=True)
    except errors.AlreadyExists:
        return True
    return False
