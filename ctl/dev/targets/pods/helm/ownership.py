"""Checks which releases and objects helm may change for a project, and deletes those that it no longer has.

A release belongs to the project if its last revision has the project's label. Its objects have that label too, so the
rules of ``objects.py`` apply to them. Version 0.2 applied a chart's objects without a release: they become the first
revision of one, so that the chart is then upgraded, and its install hooks do not run on existing data.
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
from knarr.ctl.client.helm.history import History, Record, is_revision, record_of, release_of, status_of
from knarr.ctl.client.helm.program import run_helm
from knarr.ctl.client.objects.charts import DELETE_POLICY, INSTALL_EVENTS, UPGRADE_EVENTS, Release, hook_events
from knarr.ctl.dev.project.documents import CHART, PROJECT, Key, add_metadata, key_of
from knarr.ctl.dev.targets.ownership import Mark
from knarr.ctl.dev.targets.pods.helm import decisions
from knarr.ctl.dev.targets.pods.helm.decisions import DELETE_EVENTS
from knarr.ctl.dev.targets.pods.helm.rendered import deploy_arguments, objects_of, render, write_chart
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import CLAIM, RESOURCE_POLICY, SHARED_KINDS, is_kept
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.progress import report_progress, warn
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import Pod, Secret

DELETE_HOOK_TIMEOUT = "60s"

Names = Collection[tuple[str, str]]
"""The namespaces and names of the application's releases."""


async def require_own(history: History, objects: Objects) -> None:
    """Raise CtlError if the release exists, and the project has not installed it."""
    if not history.revisions or objects.owns(last := history.revisions[-1]) or status_of(last) == "uninstalled":
        return
    owner = last.metadata.labels.get(PROJECT, "")
    # A revision has only the label, so its directory is known from the project's other objects.
    marks = [mark for _, mark in await objects.find_marked() if mark.project == owner and mark.origin]
    remedy = (
        "Choose another name with --release, or take it over with its data: "
        f"ctl label secret -n {history.namespace} -l owner=helm,name={history.name} "
        f"{PROJECT}={objects.project} --overwrite"
    )
    fail(objects.format_conflict("it", marks[0] if marks else Mark(owner), remedy))


def with_policies(document: Document, objects: Objects, live: Any) -> Document:
    """An object as helm gets it: with the project's label, and protected if ``--down`` must not delete it."""
    is_foreign = live is not None and (is_kept(live) or CHART in live.metadata.annotations)
    result = objects.with_label(document, live, takes_over=not is_foreign)
    if result["kind"] == CLAIM or PROJECT not in (result["metadata"].get("labels") or {}):
        add_metadata(result, "annotations", RESOURCE_POLICY, "keep")
    policy = (result["metadata"].get("annotations") or {}).get(DELETE_POLICY)
    # A failed hook would block every further attempt. Nothing checks the owner when the user runs a test or a rollback.
    is_checked = objects.owns(live) or hook_events(document) & (INSTALL_EVENTS | UPGRADE_EVENTS | DELETE_EVENTS)
    if policy and "before-hook-creation" not in policy and is_checked:
        add_metadata(result, "annotations", DELETE_POLICY, f"{policy},before-hook-creation")
    return result


def owner_check(history: History, objects: Objects) -> Callable[[Any], bool]:
    """A function that returns whether helm may change or create an object for a release. Raises CtlError."""
    release = history.namespace, history.name

    @cache
    def find_hooks() -> set[Key]:
        return {key for revision in history.revisions for key in decisions.hooks_that_ran(record_of(revision))}

    def is_own(live: Any) -> bool:
        is_labeled = live is None or PROJECT in live.metadata.labels
        return decisions.is_of_release(live, objects.project, release, () if is_labeled else find_hooks())

    return is_own


async def adopt_objects(
    history: History, objects: Objects, previews: Sequence[Document], shared: Collection[Key]
) -> None:
    """Let helm take over what ``ctl dev`` has deployed in another way, unless the application has it twice."""
    for document in previews:
        live = await objects.find(document)
        if live is None or hook_events(document) or release_of(live) == (history.namespace, history.name):
            continue
        objects.check_owner(document, live)
        is_unclaimed = not any(release_of(live))
        was_in_chart, is_shared = CHART in live.metadata.annotations, document["kind"] in SHARED_KINDS
        is_free = (is_unclaimed and (was_in_chart or is_shared)) or (was_in_chart and is_shared)
        if is_free or (objects.owns(live) and key_of(document) not in shared):
            await history.adopt(live)


async def record_applied(history: History, objects: Objects, release: Release, previews: Sequence[Document]) -> bool:
    """Record a complete installation of version 0.2 as the first revision. Returns whether there is one."""
    applied = []
    for document in previews:
        live = await objects.find(document)
        if live is None or CHART not in live.metadata.annotations.get(LAST_APPLIED, ""):
            continue
        if hook_events(document) & INSTALL_EVENTS and not _has_completed(live):
            return False
        if not hook_events(document):
            applied.append(live)
    if not any(objects.owns(live) and not is_kept(live) for live in applied):  # the others outlive --down
        return False
    documents = [with_policies(json.loads(live.metadata.annotations[LAST_APPLIED]), objects, live) for live in applied]
    with tempfile.TemporaryDirectory() as scratch:
        write_chart(Path(scratch), render(release, is_upgrade=False), documents)
        await history.forget()
        run_helm(deploy_arguments(Path(scratch), release, objects.project, is_upgrade=False), release.kubeconfig)
    for live in applied:
        patch = {"metadata": {"annotations": {LAST_APPLIED: None}}}
        await history.client.patch(type(live), live.metadata.name, patch, live.metadata.namespace)
    report_progress(f"The existing objects of {release.chart} are now the Helm release {release.name}.")
    return True


async def prune(client: Client, objects: Objects, names: Names, defined: Collection[Key]) -> None:
    """Delete what helm would leave: the objects of removed releases, of failed revisions, and of version 0.2."""
    found, needed = await objects.own_objects(), {*defined}
    for name in {release_of(obj) for obj in found if is_revision(obj)}:
        history = await History.read(client, *name)
        if name not in names:  # 'helm uninstall' would also delete the objects that a renamed release still has
            await history.forget()
            report_progress(f"Helm release {history.name} removed")
        elif history.deployed:
            needed.update(map(key_of, objects_of(record_of(history.deployed))))
    for obj in found:
        if decisions.is_pruned(obj, needed, has_releases=bool(names)):
            await objects.delete_if_owned(obj, with_claims=False)


async def disown(history: History, revision: Secret, spared: Collection[Key]) -> None:
    """Remove objects and hooks from a revision, so that the upgrade or uninstall that follows does not delete them."""
    record = record_of(revision)
    if (rest := decisions.without(record, spared)) != record:
        await history.rewrite(revision, rest)


async def uninstall(client: Client, objects: Objects, kubeconfig: Path, found: Sequence[Any]) -> None:
    """Uninstall the releases among a project's objects. The caller deletes what is left, also after a failure."""
    # The newest release goes first, because its delete hooks may need one that was installed before it.
    revisions = sorted(filter(is_revision, found), key=lambda obj: -obj.metadata.creationTimestamp.seconds)
    for namespace, name in dict.fromkeys(map(release_of, revisions)):
        history = await History.read(client, namespace, name)
        flags = [f"--timeout={DELETE_HOOK_TIMEOUT}"] if history.deployed else ["--no-hooks"]
        try:
            for last in history.revisions[-1:]:  # it lacks our resource policies if the user has run 'helm upgrade'
                await disown(history, last, await _find_spared(history, objects, record_of(last)))
            run_helm(["uninstall", f"--namespace={namespace}", *flags, "--", name], kubeconfig)
            report_progress(f"Helm release {name} uninstalled")
        except CtlError as err:
            warn(f"cannot uninstall the Helm release {name}, so its objects are deleted directly: {err}")


async def _find_spared(history: History, objects: Objects, record: Record) -> set[Key]:
    """What an uninstall of ``record`` must not touch."""
    spared, is_own = set(), owner_check(history, objects)
    for document in objects_of(record):
        live, key = await objects.find(document), key_of(document)
        if decisions.is_spared(document, live, is_own(live)):
            spared.add(key)
        if hook_events(document) & DELETE_EVENTS and not is_own(live):
            warn(f"the delete hook {key} is skipped, because it would replace an object that it did not create")
    return spared


def _has_completed(hook: object) -> bool:
    if isinstance(hook, Job):
        return condition_is(hook.status.conditions, "Complete")
    return not isinstance(hook, Pod) or hook.status.phase == "Succeeded"
