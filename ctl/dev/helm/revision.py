"""Prepares the next revision of one release, and the cluster for it."""

import os
from base64 import b64encode
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from knarr.control.client import Client
from knarr.ctl.client.helm.history import History, Record, record_of
from knarr.ctl.client.objects.charts import INSTALL_EVENTS, UPGRADE_EVENTS, Release, hook_events
from knarr.ctl.dev.charts import require_types
from knarr.ctl.dev.helm import ownership
from knarr.ctl.dev.helm.rendered import objects_of, render
from knarr.ctl.dev.objects import Objects, with_encoded_data
from knarr.ctl.dev.workloads import CHART, Key, Workload, add_metadata, key_of, template_of
from knarr.ctl.projects.compose.progress import warn
from knarr.ctl.projects.compose.schema import Data

ATTEMPT = "knarr.dev/attempt"
"""An annotation of the pods of hooks, so that those of an earlier attempt are not taken for the current ones."""

Prepare = Callable[[Sequence[Data]], list[Workload]]
"""Puts the built images and a revision into pod templates, in place."""


@dataclass(frozen=True)
class Request:
    """What to deploy of one release."""

    release: Release
    number: str
    """The value of ``CHART``."""
    previews: Sequence[Data]
    skipped: Collection[Key]
    """The objects that stay as they are, because they are not selected or have no image."""
    others: Collection[Key]
    """The objects of manifests and of the other releases."""
    prepare: Prepare


class Revision(NamedTuple):
    """What helm is to deploy. ``hooks`` are the workloads among the hooks that it will run."""

    record: Record
    documents: list[Data]
    is_upgrade: bool
    workloads: list[Workload]
    hooks: list[Workload]


async def prepare_revision(client: Client, objects: Objects, request: Request, earlier: Record | None) -> Revision:
    """``earlier`` was rendered from the same chart and values. Raises CtlError and ApiError."""
    history = await _repair_history(client, objects, request)
    is_upgrade = history.deployed is not None
    record = render(request.release, is_upgrade)
    require_types(objects_of(record), request.release)
    if earlier and (regenerated := _regenerated_secret(earlier, record)):
        warn(
            f"{request.release.chart} generates a new {regenerated} at each upgrade. It is kept until the chart "
            "changes or 'ctl dev' restarts: set its values, or read it with lookup"
        )
        record = earlier
    documents = [item for item in objects_of(record) if key_of(item) not in request.skipped]
    if not is_upgrade:
        documents = [await _with_stored_passwords(item, objects, request.previews) for item in documents]
    workloads, hooks = _prepare_workloads(documents, request, is_upgrade)
    documents = await _apply_policies(objects, documents, history)
    deployed = _without_hooks(record_of(history.deployed)) if history.deployed else {}
    attempted: dict[Key, Data] = {}
    for failed in history.failed:
        attempted |= _attempted(record_of(failed), is_upgrade)
    await objects.make_way([item for item in documents if not hook_events(item)], deployed, attempted)
    # helm deletes what a revision lacks, so the skipped objects are repeated in their earlier form.
    documents += [item for key, item in (deployed | attempted).items() if key in request.skipped]
    if history.deployed:
        removed = deployed.keys() - {*map(key_of, documents)}
        spared = {key for key in removed if key in request.others or key.kind in ownership.KINDS_WITH_DATA}
        await ownership.disown(history, history.deployed, lambda key: key in spared)
    else:
        await history.forget()
    return Revision(record, documents, is_upgrade, workloads, hooks)


async def _repair_history(client: Client, objects: Objects, request: Request) -> History:
    release = request.release
    history = await History.read(client, release.namespace, release.name)
    ownership.require_own(history, objects)
    await objects.ensure_namespace(release.namespace)
    await history.unlock()
    await client.learn()
    await ownership.adopt_objects(history, objects, request.previews, request.others)
    if not history.deployed and await ownership.record_applied(history, objects, release, request.previews):
        return await History.read(client, release.namespace, release.name)
    return history


def _prepare_workloads(
    documents: Sequence[Data], request: Request, is_upgrade: bool
) -> tuple[list[Workload], list[Workload]]:
    """Change the documents in place. Returns the workloads, and the hooks that will run."""
    for document in documents:
        add_metadata(document, "annotations", CHART, request.number)
        if hook_events(document) and (template := template_of(document)):
            add_metadata(template, "annotations", ATTEMPT, os.urandom(4).hex())
    # What an upgrade renders but does not apply, such as a random password, must not replace any pods.
    prepared = request.prepare([item for item in documents if template_of(item) or _is_upgraded(item)])
    events = {key_of(item): hook_events(item) for item in documents}
    hooks = [item for item in prepared if events[item.key] & (UPGRADE_EVENTS if is_upgrade else INSTALL_EVENTS)]
    for item in prepared:
        if is_upgrade and item.slots and item not in hooks and events[item.key] & INSTALL_EVENTS:
            warn(f"{item.key} is only an install hook: to run it with new code, add pre-upgrade or post-upgrade to it")
    return [item for item in prepared if not events[item.key]], hooks


async def _apply_policies(objects: Objects, documents: Sequence[Data], history: History) -> list[Data]:
    result = []
    for document in documents:
        live = await objects.find(document)
        if live is not None and hook_events(document):
            if document["kind"] in ownership.KINDS_WITH_DATA and hook_events(document) & (
                INSTALL_EVENTS | UPGRADE_EVENTS
            ):
                continue  # helm would delete it, with its data, to create it again
            if not history.deployed:  # helm checks the owner of all other objects
                objects.check_owner(document, live)
        result.append(ownership.with_policies(document, objects, live))
    return result


async def _with_stored_passwords(document: Data, objects: Objects, previews: Sequence[Data]) -> Data:
    """Keep what an unfinished installation has generated, because a database may already use it.

    A value is generated if the preview has another. Certificates are renewed, because other objects have copies.
    """
    if document["kind"] != "Secret" or not objects.owns(live := await objects.find(document)):
        return document
    encoded = with_encoded_data(document)
    preview = next((item for item in previews if key_of(item) == key_of(document)), document)
    data, other = encoded.get("data") or {}, with_encoded_data(preview).get("data") or {}
    generated = [name for name in data if data[name] != other.get(name) and name in live.data]
    stored = {name: b64encode(live.data[name]).decode() for name in generated if b"-----BEGIN" not in live.data[name]}
    return encoded | {"data": data | stored} if stored else document


def _is_upgraded(document: Data) -> bool:
    return not (events := hook_events(document)) or bool(events & UPGRADE_EVENTS)


def _without_hooks(record: Record) -> dict[Key, Data]:
    return {key_of(item): item for item in objects_of(record | {"hooks": ()})}


def _attempted(failed: Record, is_upgrade: bool) -> dict[Key, Data]:
    """The objects that a failed revision may have applied: none, if it did not get past its first hooks."""
    event = "pre-upgrade" if is_upgrade else "pre-install"
    hooks = [hook for hook in failed.get("hooks") or () if event in hook["events"]]
    return _without_hooks(failed) if all(hook["last_run"].get("phase") == "Succeeded" for hook in hooks) else {}


def _regenerated_secret(earlier: Record, record: Record) -> Key | None:
    """A Secret to which the same chart and values have given other data."""
    old, new = (
        {
            key_of(item): with_encoded_data(item).get("data")
            for item in objects_of(revision)
            if item["kind"] == "Secret" and _is_upgraded(item)
        }
        for revision in (earlier, record)
    )
    return next((key for key in old if key in new and old[key] != new[key]), None)
