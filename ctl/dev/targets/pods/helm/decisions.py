"""Decides which objects Helm may delete or replace for a project.

Helm's own checks are not enough. It checks a regular object's owner only at first install, and only by release name.
Before creating a hook, it deletes any object of the same name without a check. This module is pure (it does no I/O).
"""

from collections.abc import Collection
from enum import Enum, auto
from typing import Any

from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.helm.history import Record, release_of
from knarr.ctl.client.objects.charts import HOOK, INSTALL_EVENTS, UPGRADE_EVENTS, hook_events
from knarr.ctl.dev.project.documents import CHART, PROJECT, Key, key_of
from knarr.ctl.dev.targets.pods.helm.rendered import objects_of, to_yaml
from knarr.ctl.dev.targets.pods.objects.rules import CLAIM, SHARED_KINDS, is_kept, key_of_object
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import Pod

KINDS_WITH_DATA = (CLAIM, *SHARED_KINDS)
DELETE_EVENTS = {"pre-delete", "post-delete"}


class Action(Enum):
    """How to handle an object or hook in the next Helm revision."""

    DEPLOY = auto()
    """Pass the object to Helm for deployment."""
    USE_EXISTING = auto()
    """Keep the existing object and drop the hook, because Helm would delete the object first."""
    OMIT = auto()
    """Drop the hook, because a later test, rollback or uninstall would replace another owner's object."""
    REFUSE = auto()
    """Fail, because Helm would change or replace another owner's object."""


def is_of_release(live: Any, project: str, release: tuple[str, str], hooks: Collection[Key]) -> bool:
    """Return whether an object does not exist or belongs to the project or the given Helm release.

    If the user ran Helm directly, the object has no project label and is recognized by Helm's annotations. Hooks lack
    those annotations, so ``hooks`` lists the hooks that have run.
    """
    if live is None:
        return True
    if PROJECT in live.metadata.labels:
        return bool(live.metadata.labels[PROJECT] == project)
    if release_of(live) == release:
        return True
    return HOOK in live.metadata.annotations and key_of_object(live) in hooks


def plan_object(document: Document, live: Any, is_own: bool, is_deployed: bool, is_upgrade: bool) -> Action:
    """Decide whether to deploy, skip or reject an object or hook in a Helm release.

    ``is_own`` says whether the project owns the live object. ``is_deployed`` says whether the last revision contains
    the object.
    """
    events = hook_events(document)
    kind = document["kind"]
    if live is None:
        return Action.DEPLOY
    is_of_other_project = not is_own and PROJECT in live.metadata.labels
    if not events:
        was_replaced = not is_own and is_deployed and kind not in SHARED_KINDS
        return Action.REFUSE if is_of_other_project or was_replaced else Action.DEPLOY
    if kind in KINDS_WITH_DATA:
        return Action.REFUSE if is_of_other_project else Action.USE_EXISTING
    if is_own:
        return Action.DEPLOY
    current_events = UPGRADE_EVENTS if is_upgrade else INSTALL_EVENTS
    if events & current_events:
        return Action.REFUSE
    return Action.USE_EXISTING if events <= INSTALL_EVENTS else Action.OMIT


def is_spared(document: Document, live: Any, is_own: bool) -> bool:
    """Return whether an object must be protected from deletion by a Helm uninstall or upgrade."""
    if live is None:
        return False
    if document["kind"] in KINDS_WITH_DATA or not is_own:
        return True
    return document["kind"] == "Secret" and is_kept(live)


def is_pruned(obj: ApiObject, needed: Collection[Key], has_releases: bool) -> bool:
    """Return whether an object came from a chart and is no longer needed. Stored data is not considered here."""
    annotations = obj.metadata.annotations
    if has_releases and HOOK in annotations and not isinstance(obj, Job | Pod):
        return False  # a hook that generates a password may be rendered only while that is missing
    return CHART in annotations and key_of_object(obj) not in needed


def hooks_that_ran(record: Record) -> set[Key]:
    """Return the keys of the hook objects that Helm created for a revision.

    A failed hook counts only if it is a Job or Pod, because it may have failed on a name conflict.
    """
    hooks = filter(_has_created_object, record.get("hooks") or ())
    return {key for hook in hooks for key in _keys_of_hook(record, hook)}


def without(record: Record, spared: Collection[Key]) -> Record:
    """Return a copy of a Helm release record without the objects and hooks in ``spared``."""
    result = dict(record)
    documents = objects_of(record | {"hooks": ()})
    other_documents = [document for document in documents if key_of(document) not in spared]
    if other_documents != documents:
        result["manifest"] = "".join(f"---\n{to_yaml(document)}" for document in other_documents)
    hooks = record.get("hooks") or []
    other_hooks = [hook for hook in hooks if _keys_of_hook(record, hook).isdisjoint(spared)]
    if other_hooks != hooks:
        result["hooks"] = other_hooks
    return result


def _keys_of_hook(record: Record, hook: Document) -> set[Key]:
    documents = objects_of(record | {"manifest": "", "hooks": [hook]})
    return {key_of(document) for document in documents}


def _has_created_object(hook: Document) -> bool:
    last_run = hook.get("last_run") or {}
    phase = last_run.get("phase")
    if phase == "Succeeded":
        return True
    return bool(phase) and hook["kind"] in ("Job", "Pod")
