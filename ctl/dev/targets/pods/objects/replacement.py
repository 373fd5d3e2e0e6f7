"""Deletes an object that is in the way of its own new version, or of another object, unless that could delete data."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from knarr.control.api.kinds import by_message
from knarr.control.api.serialization.decode import from_json
from knarr.control.api.serialization.documents import Document
from knarr.control.api.serialization.encode import to_json
from knarr.control.client import errors
from knarr.ctl.dev.project.documents import Key, key_of
from knarr.ctl.dev.targets.pods.objects.large_objects import last_applied, patch_between
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import allocations_of, is_recreated, key_of_object, require_no_data
from knarr.ctl.projects.progress import report_progress

_IMMUTABLE = re.compile("immutable|may not change")


async def make_way(
    objects: Objects, documents: Sequence[Document], deployed: Mapping[Key, Document], attempted: Mapping[Key, Document]
) -> None:
    """Make the changes that helm cannot make on its way from the ``deployed`` objects to ``documents``.

    It does not replace objects, frees node ports too late, and overlooks what a failed revision has ``attempted``.
    """
    for key, old in {**deployed, **attempted}.items():
        others = (item for item in documents if key_of(item) != key)
        if key.kind == "Service" and objects.owns(live := await objects.find(old)):
            await free_allocations(objects, live, others)
    for document in documents:
        key = key_of(document)
        if key in attempted or key not in deployed:
            await _make_way_for(objects, document, attempted.get(key), is_overlooked=True)
        if key in deployed:
            await _make_way_for(objects, document, deployed[key], is_overlooked=False)


async def _make_way_for(objects: Objects, document: Document, last: Document | None, is_overlooked: bool) -> None:
    key = key_of(document)
    if not objects.owns(live := await objects.find(document)):
        return
    if live.metadata.HasField("deletionTimestamp"):
        return await objects.wait_until_gone(live, key)
    if document == last and not is_overlooked:
        return
    if not is_recreated(live, from_json(document, unknown=[]), is_own=True):
        patch, patch_type = patch_between(last or last_applied(live), document, live)
        # helm compares a custom resource only with its own last manifest, and all others with the live object too.
        is_needed = is_overlooked and (by_message(live).custom or patch != patch_between({}, document, live)[0])
        try:
            await objects.client.patch(type(live), key.name, patch, key.namespace, patch_type, dry_run=not is_needed)
            return
        except errors.Invalid as err:
            if not await needs_replacement(objects, document, err):
                return  # helm reports it
            require_no_data(live, err)
        except (errors.Forbidden, errors.BadRequest, errors.InternalError):  # the upgrade may fix its webhook
            return
        report_progress(f"{key} replaced, because the change cannot be applied in place")
    await objects.delete(live)
    await objects.wait_until_gone(live, key)


async def free_allocations(objects: Objects, live: Any, others: Iterable[Document]) -> None:
    """Delete a Service whose port or address another needs. Two may swap them, which no order of updates allows."""
    if allocations_of(to_json(live)) & {item for other in others for item in allocations_of(other)}:
        await objects.delete(live)
        await objects.wait_until_gone(live, key_of_object(live))


async def needs_replacement(objects: Objects, document: Document, err: errors.Invalid) -> bool:
    """Whether a document that is invalid as an update would be valid for a new object."""
    try:
        await objects.client.create(objects.to_manifest(document, None).obj, dry_run=True)
    except errors.AlreadyExists:
        return True
    except errors.Invalid as refusal:  # a Service conflicts with its own node port
        is_conflict = all("already allocated" in cause.message for cause in refusal.details.causes)
        return is_conflict and "already allocated" not in err.message and bool(_IMMUTABLE.search(err.message))
    return False
