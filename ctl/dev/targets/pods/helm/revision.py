"""Renders the next revision of a Helm release, and prepares the cluster for its deployment."""

import os
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.control.api.serialization.encode import to_json
from knarr.control.client import Client
from knarr.ctl.client.helm.history import History, Record, record_of
from knarr.ctl.client.helm.program import HelmError
from knarr.ctl.client.objects.charts import INSTALL_EVENTS, UPGRADE_EVENTS, Release, hook_events
from knarr.ctl.dev.project.charts import require_types
from knarr.ctl.dev.project.documents import CHART, SETTINGS, Key, add_metadata, key_of, template_of
from knarr.ctl.dev.targets.pods.helm import decisions, generated, ownership
from knarr.ctl.dev.targets.pods.helm.decisions import Action
from knarr.ctl.dev.targets.pods.helm.omission import without_omitted
from knarr.ctl.dev.targets.pods.helm.rendered import objects_of, render
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.replacement import make_way
from knarr.ctl.dev.targets.pods.supplies import add_missing_password
from knarr.ctl.dev.targets.pods.templates import Workload
from knarr.ctl.projects.progress import warn
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim

ATTEMPT = "knarr.dev/attempt"
"""The annotation that distinguishes a Helm hook's current pods from those left by earlier runs of Helm."""

Prepare = Callable[[Sequence[Document]], list[Workload]]
"""A function that inserts the built images and a revision hash into pod templates, and returns the workloads."""


@dataclass(frozen=True)
class Request:
    """The parameters for deploying one Helm release."""

    release: Release
    number: str
    """The release's 1-based position among the application's releases."""
    previews: Sequence[Document]
    skipped: Collection[Key]
    """The objects to leave unchanged, because the user did not select them or their image is not built yet."""
    others: Collection[Key]
    """The objects that are defined by plain manifests or by other releases."""
    prepare: Prepare
    unknown: Sequence[Document] = ()
    """The previewed objects whose kinds the cluster may lack."""


class Revision(NamedTuple):
    """A rendered release that is ready for Helm. ``hooks`` lists the hook workloads that will run."""

    record: Record
    documents: list[Document]
    is_upgrade: bool
    workloads: list[Workload]
    hooks: list[Workload]


@dataclass(frozen=True)
class _Observed:
    """The current state of a Helm release in the cluster."""

    is_upgrade: bool
    deployed: dict[Key, Document]
    """The objects of the deployed revision, without its hooks."""
    lives: Mapping[Key, Any]
    """Maps the key of each deployed or newly rendered object to the live object, or to None if it is missing."""
    is_own: Callable[[Any], bool]
    """A predicate that tests whether Helm may change or create an object in the cluster."""


async def prepare_revision(client: Client, objects: Objects, request: Request) -> Revision:
    """Render a release, and delete objects that Helm cannot update in place. Raises CtlError and ApiError."""
    history = await _repair_history(client, objects, request)
    is_upgrade = history.deployed is not None
    record = await _render_with_passwords(objects, request, is_upgrade)
    rendered = objects_of(record)
    inputs = generated.hash_inputs(record)
    require_types(rendered, request.release)
    observed = await _observe(history, objects, rendered)

    random: set[Key] = set()
    if generated.may_be_random(rendered, request.previews):
        result = _keep_generated_values(request, rendered, inputs, observed)
        await _warn_about_passwords(objects, request, result, observed)
        rendered = result.documents
        random = result.random
    documents = [item for item in rendered if key_of(item) not in request.skipped]
    workloads, hooks = _prepare_workloads(documents, request, is_upgrade)
    has_claims = any(map(generated.stores_data, rendered))
    for document in documents:
        key = key_of(document)
        if key in random or _was_generated(observed.lives[key]):
            generated.annotate(document, inputs, has_claims)
    documents = await _apply_policies(objects, documents, observed)

    attempted: dict[Key, Document] = {}
    for failed in history.failed:
        attempted |= _attempted(record_of(failed), is_upgrade)
    ordinary = [document for document in documents if not hook_events(document)]
    await make_way(objects, ordinary, observed.deployed, attempted, request.skipped)
    # helm deletes what a revision lacks, so the skipped objects are repeated in their earlier form.
    earlier = observed.deployed | attempted
    documents += [document for key, document in earlier.items() if key in request.skipped]
    if history.deployed:
        spared = _find_spared(documents, request, observed)
        await ownership.disown(history, history.deployed, spared)
    else:
        await history.forget()
    return Revision(record, documents, is_upgrade, workloads, hooks)


def _render(request: Request, is_upgrade: bool) -> Record:
    with without_omitted(request.release, request.unknown) as release:
        return render(release, is_upgrade)


async def _render_with_passwords(objects: Objects, request: Request, is_upgrade: bool) -> Record:
    """Render a release, generating each password that the chart reports as missing and then retrying."""
    while True:
        try:
            return _render(request, is_upgrade)
        except HelmError as err:
            if not await add_missing_password(objects, request.release.namespace, err):
                raise


async def _repair_history(client: Client, objects: Objects, request: Request) -> History:
    release = request.release
    history = await History.read(client, release.namespace, release.name)
    await ownership.require_own(history, objects)
    await objects.ensure_namespace(release.namespace)
    await history.unlock()
    await client.learn()
    await ownership.adopt_objects(history, objects, request.previews, request.others)
    if history.deployed:
        return history
    if await ownership.record_applied(history, objects, release, request.previews):
        return await History.read(client, release.namespace, release.name)
    return history


async def _observe(history: History, objects: Objects, rendered: Sequence[Document]) -> _Observed:
    deployed = _without_hooks(record_of(history.deployed)) if history.deployed else {}
    lives = {}
    for document in (*deployed.values(), *rendered):
        lives[key_of(document)] = await objects.find(document)
    is_upgrade = history.deployed is not None
    is_own = ownership.owner_check(history, objects)
    return _Observed(is_upgrade, deployed, lives, is_own)


def _keep_generated_values(
    request: Request, rendered: Sequence[Document], inputs: str, observed: _Observed
) -> generated.Result:
    """Render the release again to detect random values, and restore their previous values from the cluster."""
    record = _render(request, observed.is_upgrade)
    again = objects_of(record)
    differing = {key_of(document) for document in rendered if document not in again}
    stored = {}
    for key in differing:
        live = observed.lives[key]
        if live is not None and observed.is_own(live):
            stored[key] = to_json(live)
    return generated.keep_values(rendered, again, stored, inputs)


def _was_generated(live: Any) -> bool:
    """Return whether a live object is annotated as containing random values.

    Rendering cannot always show this, because a chart may reuse the value through ``lookup``.
    """
    return live is not None and generated.INPUTS in live.metadata.annotations


def _find_spared(documents: Sequence[Document], request: Request, observed: _Observed) -> set[Key]:
    """Return the deployed objects that must be kept, although upgrading to ``documents`` would delete them."""
    removed = observed.deployed.keys() - {key_of(document) for document in documents}
    spared = removed & set(request.others)
    for key in removed:
        live = observed.lives[key]
        if decisions.is_spared(observed.deployed[key], live, observed.is_own(live)):
            spared.add(key)
    return spared


def _prepare_workloads(
    documents: Sequence[Document], request: Request, is_upgrade: bool
) -> tuple[list[Workload], list[Workload]]:
    """Insert the built images and tracking metadata into ``documents``.

    Return two lists: the regular workloads, and the Helm hooks that will run in this install or upgrade.
    """
    for document in documents:
        add_metadata(document, "annotations", CHART, request.number)
        template = template_of(document)
        if template and hook_events(document):
            add_metadata(template, "annotations", ATTEMPT, os.urandom(4).hex())
    # What an upgrade renders but does not apply, such as a random password, must not replace pods.
    relevant = [item for item in documents if item["kind"] not in SETTINGS or _is_upgraded(item)]
    workloads = request.prepare(relevant)
    events_by_key = {key_of(document): hook_events(document) for document in documents}
    current_events = UPGRADE_EVENTS if is_upgrade else INSTALL_EVENTS
    hooks = []
    for workload in workloads:
        events = events_by_key[workload.key]
        if events & current_events:
            hooks.append(workload)
        elif is_upgrade and workload.slots and events & INSTALL_EVENTS:
            warn(
                f"{workload.key} is only an install hook: "
                "to run it with new code, add pre-upgrade or post-upgrade to it"
            )
    return [workload for workload in workloads if not events_by_key[workload.key]], hooks


async def _apply_policies(objects: Objects, documents: Sequence[Document], observed: _Observed) -> list[Document]:
    """Check who owns each object, and return the labeled documents to pass to Helm."""
    result = []
    for document in documents:
        key = key_of(document)
        live = observed.lives[key]
        is_own = observed.is_own(live)
        is_deployed = key in observed.deployed
        action = decisions.plan_object(document, live, is_own, is_deployed, observed.is_upgrade)
        if action is Action.REFUSE:
            objects.refuse(live, is_hook=bool(hook_events(document)))
        elif action is Action.OMIT:
            warn(f"the hook {key} is omitted, because it would replace an object that it did not create")
        elif action is Action.DEPLOY:
            await objects.check_claims(document, live)
            result.append(ownership.with_policies(document, objects, live))
    return result


async def _warn_about_passwords(
    objects: Objects, request: Request, result: generated.Result, observed: _Observed
) -> None:
    is_upgrade = observed.is_upgrade
    missing = _find_missing(result.random, observed)
    applied = {key_of(item) for item in result.documents if _is_upgraded(item) or not is_upgrade}
    applied -= set(request.skipped)
    secrets = sorted(key for key in applied if key.kind == "Secret")
    chart = request.release.chart
    remedy = "set it in the chart's values, or read it with lookup"
    for key in secrets:
        names = ", ".join(entry.name for entry in result.changed if entry.secret == key)
        if names:
            warn(
                f"{key} gets a new {names}, because {chart} generates that again after an edit. "
                "A database may still need the old value, which 'helm get all' shows for the "
                f"previous revision. To keep one, {remedy}"
            )
        elif key in result.kept and is_upgrade:
            warn(f"{chart} generates a new {key} at each upgrade. 'ctl dev' keeps it, but helm would not: {remedy}")
        elif key in missing and await _has_claims(objects):
            warn(
                f"{key} is generated again, but the project's volumes are older. If a database "
                "rejects the new password, set the old one in the chart's values, or delete all "
                f"data with '{objects.purge_command}'"
            )


def _find_missing(keys: Collection[Key], observed: _Observed) -> set[Key]:
    """Return the keys of objects that may have been deployed before but do not exist now."""
    missing = {key for key in keys if observed.lives[key] is None}
    if observed.is_upgrade:
        return missing & observed.deployed.keys()
    return missing


async def _has_claims(objects: Objects) -> bool:
    found = await objects.own_objects()
    return any(isinstance(obj, PersistentVolumeClaim) for obj in found)


def _is_upgraded(document: Document) -> bool:
    events = hook_events(document)
    return not events or bool(events & UPGRADE_EVENTS)


def _without_hooks(record: Record) -> dict[Key, Document]:
    documents = objects_of(record | {"hooks": ()})
    return {key_of(document): document for document in documents}


def _attempted(failed: Record, is_upgrade: bool) -> dict[Key, Document]:
    """Return the objects that a failed revision may have applied.

    The result is empty if a pre-install or pre-upgrade hook did not succeed.
    """
    event = "pre-upgrade" if is_upgrade else "pre-install"
    for hook in failed.get("hooks") or ():
        if event in hook["events"] and hook["last_run"].get("phase") != "Succeeded":
            return {}
    return _without_hooks(failed)
