"""Decides what helm may delete or replace for a project. Pure.

helm checks the owner of an ordinary object only when it first installs it, and then only by the
release's name. It never checks that of a hook, but deletes whatever has the hook's name before it
creates that.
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
    """What becomes of an object or hook in the next revision."""

    DEPLOY = auto()
    """helm gets it."""
    USE_EXISTING = auto()
    """helm does not get the hook, because it would delete the existing object first."""
    OMIT = auto()
    """helm does not get the hook.

    It would not run now, but a test, rollback or uninstall would replace another owner's object.
    """
    REFUSE = auto()
    """helm would change or replace the object of another owner now."""


def is_of_release(live: Any, project: str, release: tuple[str, str], hooks: Collection[Key]) -> bool:
    """Whether an object is missing, or belongs to one of the project's releases.

    ``hooks`` have run for that release. An object has no label if the user ran helm. Then helm's
    annotations name its release, but not those of a hook.
    """
    if live is None:
        return True
    if PROJECT in live.metadata.labels:
        return bool(live.metadata.labels[PROJECT] == project)
    if release_of(live) == release:
        return True
    return HOOK in live.metadata.annotations and key_of_object(live) in hooks


def plan_object(document: Document, live: Any, is_own: bool, is_deployed: bool, is_upgrade: bool) -> Action:
    """Decide what becomes of an object or hook.

    ``is_own`` is the result of ``is_of_release``, and ``is_deployed`` whether the last revision has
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
    """Whether an object or hook is kept from an uninstall, or from an upgrade that removes it."""
    if live is None:
        return False
    if document["kind"] in KINDS_WITH_DATA or not is_own:
        return True
    return document["kind"] == "Secret" and is_kept(live)


def is_pruned(obj: ApiObject, needed: Collection[Key], has_releases: bool) -> bool:
    """Whether one of the project's objects is left over from a chart.

    ``Objects`` still keeps it if it has data.
    """
    annotations = obj.metadata.annotations
    if has_releases and HOOK in annotations and not isinstance(obj, Job | Pod):
        return False  # a hook that generates a password may be rendered only while that is missing
    return CHART in annotations and key_of_object(obj) not in needed


def hooks_that_ran(record: Record) -> set[Key]:
    """The hooks that helm has created for a revision.

    A hook fails without an object if its name is taken.
    """
    keys: set[Key] = set()
    for hook in record.get("hooks") or ():
        if _has_created_object(hook):
            keys |= _keys_of_hook(record, hook)
    return keys


def without(record: Record, spared: Collection[Key]) -> Record:
    """A revision without some of its objects and hooks."""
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
