"""Prepares the next revision of one release, and the cluster for it."""

import os
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.control.api.serialization.encode import to_json
from knarr.control.client import Client
from knarr.ctl.client.helm.history import History, Record, record_of
from knarr.ctl.client.objects.charts import INSTALL_EVENTS, UPGRADE_EVENTS, Release, hook_events
from knarr.ctl.dev.project.charts import require_types
from knarr.ctl.dev.project.documents import CHART, Key, add_metadata, key_of, template_of
from knarr.ctl.dev.targets.pods.helm import decisions, generated, ownership
from knarr.ctl.dev.targets.pods.helm.decisions import Action
from knarr.ctl.dev.targets.pods.helm.rendered import objects_of, render
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.replacement import make_way
from knarr.ctl.dev.targets.pods.templates import SETTINGS, Workload
from knarr.ctl.projects.progress import warn
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim

ATTEMPT = "knarr.dev/attempt"
"""An annotation of the pods of hooks, so that those of an earlier attempt are not taken for the current ones."""

Prepare = Callable[[Sequence[Document]], list[Workload]]
"""Puts the built images and a revision into pod templates, in place."""


@dataclass(frozen=True)
class Request:
    """What to deploy of one release."""

    release: Release
    number: str
    """The value of ``CHART``."""
    previews: Sequence[Document]
    skipped: Collection[Key]
    """The objects that stay as they are, because they are not selected or have no image."""
    others: Collection[Key]
    """The objects of manifests and of the other releases."""
    prepare: Prepare


class Revision(NamedTuple):
    """What helm is to deploy. ``hooks`` are the workloads among the hooks that it will run."""

    record: Record
    documents: list[Document]
    is_upgrade: bool
    workloads: list[Workload]
    hooks: list[Workload]


async def prepare_revision(client: Client, objects: Objects, request: Request) -> Revision:
    """Raises CtlError and ApiError."""
    history = await _repair_history(client, objects, request)
    is_upgrade = history.deployed is not None
    record = render(request.release, is_upgrade)
    rendered, inputs = objects_of(record), generated.hash_inputs(record)
    require_types(rendered, request.release)
    deployed = _without_hooks(record_of(history.deployed)) if history.deployed else {}
    lives = {key_of(item): await objects.find(item) for item in (*deployed.values(), *rendered)}
    is_own, random = ownership.owner_check(history, objects), set()
    if generated.may_be_random(rendered, request.previews):
        again = objects_of(render(request.release, is_upgrade))
        differing = {key_of(item) for item in rendered if item not in again}
        stored = {key: to_json(lives[key]) for key in differing if lives[key] is not None and is_own(lives[key])}
        result = generated.keep_values(rendered, again, stored, inputs)
        missing = {key for key in result.random if lives[key] is None and (key in deployed or not is_upgrade)}
        await _warn_about_passwords(objects, request, result, missing, is_upgrade)
        rendered, random = result.documents, result.random
    documents = [item for item in rendered if key_of(item) not in request.skipped]
    workloads, hooks = _prepare_workloads(documents, request, is_upgrade)
    has_claims = any(map(generated.stores_data, rendered))
    for document in documents:
        live = lives[key_of(document)]
        # A value that the chart reads with lookup is random only at the installation.
        if key_of(document) in random or (live is not None and generated.INPUTS in live.metadata.annotations):
            generated.annotate(document, inputs, has_claims)
    documents = await _apply_policies(objects, documents, lives, is_own, deployed.keys(), is_upgrade)
    attempted: dict[Key, Document] = {}
    for failed in history.failed:
        attempted |= _attempted(record_of(failed), is_upgrade)
    await make_way(objects, [item for item in documents if not hook_events(item)], deployed, attempted)
    # helm deletes what a revision lacks, so the skipped objects are repeated in their earlier form.
    documents += [item for key, item in (deployed | attempted).items() if key in request.skipped]
    if history.deployed:
        removed = deployed.keys() - {*map(key_of, documents)}
        spared = {key for key in removed if decisions.is_spared(deployed[key], lives[key], is_own(lives[key]))}
        spared |= removed & {*request.others}
        await ownership.disown(history, history.deployed, spared)
    else:
        await history.forget()
    return Revision(record, documents, is_upgrade, workloads, hooks)


async def _repair_history(client: Client, objects: Objects, request: Request) -> History:
    release = request.release
    history = await History.read(client, release.namespace, release.name)
    await ownership.require_own(history, objects)
    await objects.ensure_namespace(release.namespace)
    await history.unlock()
    await client.learn()
    await ownership.adopt_objects(history, objects, request.previews, request.others)
    if not history.deployed and await ownership.record_applied(history, objects, release, request.previews):
        return await History.read(client, release.namespace, release.name)
    return history


def _prepare_workloads(
    documents: Sequence[Document], request: Request, is_upgrade: bool
) -> tuple[list[Workload], list[Workload]]:
    """Change the documents in place. Returns the workloads, and the hooks that will run."""
    for document in documents:
        add_metadata(document, "annotations", CHART, request.number)
        if hook_events(document) and (template := template_of(document)):
            add_metadata(template, "annotations", ATTEMPT, os.urandom(4).hex())
    # What an upgrade renders but does not apply, such as a random password, must not replace any pods.
    prepared = request.prepare([item for item in documents if item["kind"] not in SETTINGS or _is_upgraded(item)])
    events = {key_of(item): hook_events(item) for item in documents}
    hooks = [item for item in prepared if events[item.key] & (UPGRADE_EVENTS if is_upgrade else INSTALL_EVENTS)]
    for item in prepared:
        if is_upgrade and item.slots and item not in hooks and events[item.key] & INSTALL_EVENTS:
            warn(f"{item.key} is only an install hook: to run it with new code, add pre-upgrade or post-upgrade to it")
    return [item for item in prepared if not events[item.key]], hooks


async def _apply_policies(
    objects: Objects,
    documents: Sequence[Document],
    lives: Mapping[Key, Any],
    is_own: Callable[[Any], bool],
    deployed: Collection[Key],
    is_upgrade: bool,
) -> list[Document]:
    """Check the owner of each document's live object, and return what helm gets."""
    result = []
    for document in documents:
        key, live = key_of(document), lives[key_of(document)]
        action = decisions.plan_object(document, live, is_own(live), key in deployed, is_upgrade)
        if action is Action.REFUSE:
            objects.refuse(live, is_hook=bool(hook_events(document)))
        elif action is Action.OMIT:
            warn(f"the hook {key} is omitted, because it would replace an object that it did not create")
        elif action is Action.DEPLOY:
            await objects.check_claims(document, live)
            result.append(ownership.with_policies(document, objects, live))
    return result


async def _warn_about_passwords(
    objects: Objects, request: Request, result: generated.Result, missing: Collection[Key], is_upgrade: bool
) -> None:
    """``missing`` are the objects with random values that an earlier deployment may have had."""
    applied = {key_of(item) for item in result.documents if _is_upgraded(item) or not is_upgrade}
    secrets = sorted(key for key in applied - {*request.skipped} if key.kind == "Secret")
    chart, remedy = request.release.chart, "set it in the chart's values, or read it with lookup"
    for key in secrets:
        if names := ", ".join(name for other, name in result.changed if other == key):
            warn(
                f"{key} gets a new {names}, because {chart} generates that again after an edit. A database may still "
                f"need the old value, which 'helm get all' shows for the previous revision. To keep one, {remedy}"
            )
        elif key in result.kept and is_upgrade:
            warn(f"{chart} generates a new {key} at each upgrade. 'ctl dev' keeps it, but helm would not: {remedy}")
        elif key in missing and any(isinstance(obj, PersistentVolumeClaim) for obj in await objects.own_objects()):
            warn(
                f"{key} is generated again, but the project's volumes are older. If a database rejects the new "
                "password, set the old one in the chart's values, or delete all data with 'ctl dev --down --volumes'"
            )


def _is_upgraded(document: Document) -> bool:
    return not (events := hook_events(document)) or bool(events & UPGRADE_EVENTS)


def _without_hooks(record: Record) -> dict[Key, Document]:
    return {key_of(item): item for item in objects_of(record | {"hooks": ()})}


def _attempted(failed: Record, is_upgrade: bool) -> dict[Key, Document]:
    """The objects that a failed revision may have applied: none, if it did not get past its first hooks."""
    event = "pre-upgrade" if is_upgrade else "pre-install"
    hooks = [hook for hook in failed.get("hooks") or () if event in hook["events"]]
    return _without_hooks(failed) if all(hook["last_run"].get("phase") == "Succeeded" for hook in hooks) else {}
