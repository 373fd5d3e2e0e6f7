"""Checks which Helm releases and objects a project may change, and cleans up removed releases.

A release belongs to the project if its latest revision has the project label. Its objects carry the label too, so the
rules in ``objects.py`` apply to them.

Version 0.2 applied charts without creating a release. Such objects are recorded as the first revision of a new release,
so that install hooks do not run against existing data.
"""

import json
import tempfile
from collections.abc import Callable, Collection, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from knarr.control.api.meta import condition_is
from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client
from knarr.control.commands.apply import LAST_APPLIED
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.helm.history import (
    History,
    Record,
    is_revision,
    record_of,
    release_of,
    status_of,
)
from knarr.ctl.client.helm.program import run_helm
from knarr.ctl.client.objects.charts import (
    DELETE_POLICY,
    INSTALL_EVENTS,
    UPGRADE_EVENTS,
    Release,
    hook_events,
)
from knarr.ctl.dev.project.documents import CHART, PROJECT, Key, add_metadata, key_of
from knarr.ctl.dev.targets.pods.helm import decisions
from knarr.ctl.dev.targets.pods.helm.decisions import DELETE_EVENTS
from knarr.ctl.dev.targets.pods.helm.rendered import (
    deploy_arguments,
    objects_of,
    render,
    write_chart,
)
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.replacement import require_updatable
from knarr.ctl.dev.targets.pods.objects.rules import CLAIM, RESOURCE_POLICY, SHARED_KINDS, is_kept
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.ownership import Mark
from knarr.ctl.projects.progress import report_progress, warn
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import Pod, Secret

DELETE_HOOK_TIMEOUT = "60s"

Names = Collection[tuple[str, str]]
"""The namespaces and names of the application's releases."""


async def require_own(history: History, objects: Objects) -> None:
    """Raise CtlError if the Helm release exists but was not installed by this project."""
    if not history.revisions:
        return
    last = history.revisions[-1]
    if objects.owns(last) or status_of(last) == "uninstalled":
        return
    owner = last.metadata.labels.get(PROJECT, "")
    # A revision has only the label, so its directory is known from the project's other objects.
    found = await objects.find_marked()
    marks = [mark for _, mark in found if mark.project == owner and mark.origin]
    mark = marks[0] if marks else Mark(owner)
    remedy = (
        "Choose another name with --release, or take it over with its data: "
        f"{suggest('ctl label')} secret -n {history.namespace} -l owner=helm,name={history.name} "
        f"{PROJECT}={objects.project} --overwrite"
    )
    fail(objects.format_conflict("it", history.namespace, mark, remedy))


async def check_release(objects: Objects, release: Release, previews: Sequence[Document], kinds: set[str]) -> None:
    """Raise CtlError if deploying a release would change the objects of another owner, or replace data."""
    history = await History.read(objects.client, release.namespace, release.name)
    is_own = owner_check(history, objects)
    events = UPGRADE_EVENTS if history.deployed else INSTALL_EVENTS
    try:
        await require_own(history, objects)
        for document in previews:
            live = await objects.find(document)
            await objects.check_claims(document, live)
            if not hook_events(document):
                await require_updatable(objects, document, live, kinds)
            if is_own(live) or document["kind"] in SHARED_KINDS:
                continue
            is_unlabeled = PROJECT not in live.metadata.labels
            if not hook_events(document) and not (is_unlabeled and _is_free(document, live)):
                objects.refuse(live)
            if hook_events(document) & events and not (is_unlabeled and document["kind"] == CLAIM):
                objects.refuse(live, is_hook=True)
    except CtlError as err:
        fail(f"cannot deploy the Helm release {release.name}: {err}")


def with_policies(document: Document, objects: Objects, live: Any) -> Document:
    """Return a chart's object with the ownership label and the Helm deletion policies added."""
    is_foreign = live is not None and (is_kept(live) or CHART in live.metadata.annotations)
    result = objects.with_label(document, live, takes_over=not is_foreign)
    labels = result["metadata"].get("labels") or {}
    if result["kind"] == CLAIM or PROJECT not in labels:
        add_metadata(result, "annotations", RESOURCE_POLICY, "keep")
    # A failed hook would block every further attempt. Nothing checks the owner when the user runs a
    # test or a rollback.
    checked_events = INSTALL_EVENTS | UPGRADE_EVENTS | DELETE_EVENTS
    is_checked = objects.owns(live) or bool(hook_events(document) & checked_events)
    annotations = result["metadata"].get("annotations") or {}
    policy = annotations.get(DELETE_POLICY)
    if policy and "before-hook-creation" not in policy and is_checked:
        add_metadata(result, "annotations", DELETE_POLICY, f"{policy},before-hook-creation")
    return result


def owner_check(history: History, objects: Objects) -> Callable[[Any], bool]:
    """Return a predicate that tests whether a release may create or change a live object.

    The predicate may raise CtlError.
    """
    release = history.namespace, history.name

    @cache
    def find_hooks() -> set[Key]:
        return {key for revision in history.revisions for key in decisions.hooks_that_ran(record_of(revision))}

    def is_own(live: Any) -> bool:
        is_unlabeled = live is not None and PROJECT not in live.metadata.labels
        hooks = find_hooks() if is_unlabeled else ()
        return decisions.is_of_release(live, objects.project, release, hooks)

    return is_own


async def adopt_objects(
    history: History, objects: Objects, previews: Sequence[Document], shared: Collection[Key]
) -> None:
    """Move existing objects into a Helm release, for example when a manifest has become part of a chart.

    ``shared`` lists objects that other parts of the application also define. Project ownership alone does not allow
    moving them.
    """
    for document in previews:
        live = await objects.find(document)
        if live is None or hook_events(document):
            continue
        if release_of(live) == (history.namespace, history.name):
            continue
        objects.check_owner(document, live)
        is_movable = objects.owns(live) and key_of(document) not in shared
        if is_movable or _is_free(document, live):
            await history.adopt(live)


def _is_free(document: Document, live: Any) -> bool:
    """Return whether a Helm release may adopt an object that lacks the project's label."""
    was_in_chart = CHART in live.metadata.annotations
    has_shared_kind = document["kind"] in SHARED_KINDS
    has_release = any(release_of(live))
    if has_release:
        return was_in_chart and has_shared_kind
    return was_in_chart or has_shared_kind


async def record_applied(history: History, objects: Objects, release: Release, previews: Sequence[Document]) -> bool:
    """Record the chart objects applied by version 0.2 as a first Helm revision. Return whether that was done."""
    applied = await _find_applied(objects, previews)
    deletable = [live for live in applied if objects.owns(live) and not is_kept(live)]
    if not deletable:  # the others outlive --down
        return False
    documents = []
    for live in applied:
        document = json.loads(live.metadata.annotations[LAST_APPLIED])
        documents.append(with_policies(document, objects, live))
    with tempfile.TemporaryDirectory() as scratch:
        record = render(release, is_upgrade=False)
        write_chart(Path(scratch), record, documents)
        await history.forget()
        args = deploy_arguments(Path(scratch), release, objects.project, is_upgrade=False)
        run_helm(args, release.kubeconfig)
    for live in applied:
        patch = {"metadata": {"annotations": {LAST_APPLIED: None}}}
        await history.client.patch(type(live), live.metadata.name, patch, live.metadata.namespace)
    report_progress(f"The existing objects of {release.chart} are now the Helm release {release.name}.")
    return True


async def _find_applied(objects: Objects, previews: Sequence[Document]) -> list[Any]:
    """Return the chart objects applied by version 0.2, or an empty list if an install hook did not complete."""
    applied = []
    for document in previews:
        live = await objects.find(document)
        if live is None or CHART not in live.metadata.annotations.get(LAST_APPLIED, ""):
            continue
        events = hook_events(document)
        if events & INSTALL_EVENTS and not _has_completed(live):
            return []
        if not events:
            applied.append(live)
    return applied


async def prune(client: Client, objects: Objects, names: Names, defined: Collection[Key]) -> None:
    """Delete the objects left behind by removed releases, by failed revisions and by version 0.2."""
    found = await objects.own_objects()
    needed = set(defined)
    installed = {release_of(obj) for obj in found if is_revision(obj)}
    for namespace, name in installed:
        history = await History.read(client, namespace, name)
        if (namespace, name) not in names:
            # 'helm uninstall' would also delete the objects that a renamed release still has.
            await history.forget()
            report_progress(f"Helm release {history.name} removed")
        elif history.deployed:
            documents = objects_of(record_of(history.deployed))
            needed.update(key_of(document) for document in documents)
    for obj in found:
        if decisions.is_pruned(obj, needed, has_releases=bool(names)):
            await objects.delete_if_owned(obj, with_claims=False)


async def disown(history: History, revision: Secret, spared: Collection[Key]) -> None:
    """Remove objects and hooks from a revision, so the next upgrade or uninstall keeps them."""
    record = record_of(revision)
    rest = decisions.without(record, spared)
    if rest != record:
        await history.rewrite(revision, rest)


async def uninstall(client: Client, objects: Objects, kubeconfig: Path, found: Sequence[Any]) -> None:
    """Uninstall the Helm releases whose revisions are in ``found``.

    A Helm failure only causes a warning, because the caller deletes any remaining objects.
    """
    revisions = [obj for obj in found if is_revision(obj)]
    # The newest release goes first, because its delete hooks may need an older one.
    revisions.sort(key=lambda obj: obj.metadata.creationTimestamp.seconds, reverse=True)
    releases = [release_of(revision) for revision in revisions]
    for namespace, name in dict.fromkeys(releases):
        history = await History.read(client, namespace, name)
        hook_flag = f"--timeout={DELETE_HOOK_TIMEOUT}" if history.deployed else "--no-hooks"
        try:
            if history.revisions:
                # It lacks our resource policies if the user has run 'helm upgrade'.
                last = history.revisions[-1]
                spared = await _find_spared(history, objects, record_of(last))
                await disown(history, last, spared)
            run_helm(["uninstall", f"--namespace={namespace}", hook_flag, "--", name], kubeconfig)
            report_progress(f"Helm release {name} uninstalled")
        except CtlError as err:
            warn(f"cannot uninstall the Helm release {name}, so its objects are deleted directly: {err}")


async def _find_spared(history: History, objects: Objects, record: Record) -> set[Key]:
    """Return the keys of the objects that must survive when a release is uninstalled."""
    is_own = owner_check(history, objects)
    spared = set()
    for document in objects_of(record):
        key = key_of(document)
        live = await objects.find(document)
        if decisions.is_spared(document, live, is_own(live)):
            spared.add(key)
        if hook_events(document) & DELETE_EVENTS and not is_own(live):
            warn(f"the delete hook {key} is skipped, because it would replace an object that it did not create")
    return spared


def _has_completed(hook: object) -> bool:
    if isinstance(hook, Job):
        return condition_is(hook.status.conditions, "Complete")
    return not isinstance(hook, Pod) or hook.status.phase == "Succeeded"
