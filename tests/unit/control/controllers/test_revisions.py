"""ControllerRevisions: one per template, reused and renumbered on rollback, and eventually pruned."""

from typing import Any

import pytest

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.api.patching.patch import strategic
from knarr.control.api.serialization.encode import to_json
from knarr.control.controllers.workloads.revisions import (
    build_history,
    orphans,
    revisions_to_delete,
    template_of,
)
from knarr.protos.k8s import apps_v1_pb2 as apps

CHANGE_CAUSE = "kubernetes.io/change-cause"


def daemons(image: str = "app:1", kind: str = "DaemonSet", **spec: Any) -> Any:
    template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": image}]}}
    metadata = {"name": "web", "namespace": "default", "uid": "u", "annotations": {CHANGE_CAUSE: f"use {image}"}}
    body = {"selector": {"matchLabels": {"app": "web"}}, "template": template, **spec}
    return from_json({"apiVersion": "apps/v1", "kind": kind, "metadata": metadata, "spec": body})


def revisions_after(*images: str, **spec: Any) -> list[apps.ControllerRevision]:
    """The revisions that result from applying templates with these images."""
    revisions: dict[str, apps.ControllerRevision] = {}
    for image in images:
        present = build_history(daemons(image, **spec), revisions.values()).present
        revisions[present.metadata.name] = present
    return list(revisions.values())


def test_a_template_is_kept_once_and_a_rollback_is_a_new_revision() -> None:
    first, second = revisions_after("app:1", "app:2")
    assert [first.revision, second.revision] == [1, 2]
    assert first.metadata.annotations[CHANGE_CAUSE] == "use app:1"
    same = build_history(daemons("app:2"), [second, first])
    assert (same.present, same.stored, same.past) == (second, True, (first,))
    back = build_history(daemons("app:1"), [first, second])
    assert (back.present.metadata.name, back.present.revision, back.stored) == (first.metadata.name, 3, False)


def test_kinds_of_one_name_and_template_do_not_share_a_revision() -> None:
    names = {build_history(daemons(kind=kind), []).present.metadata.name for kind in ("DaemonSet", "StatefulSet")}
    assert len(names) == 2


def test_a_revision_restores_its_template_when_applied_as_kubectl_does() -> None:
    old, new = daemons("app:1"), daemons("app:2")
    new.spec.template.spec.nodeSelector["disk"] = "ssd"
    revision = build_history(old, []).present
    assert template_of(revision) == old.spec.template
    patch = to_json(revision)["data"]
    restored = from_json(strategic(to_json(new), patch, new.DESCRIPTOR))
    assert restored.spec.template == old.spec.template


@pytest.mark.parametrize(("kind", "pruned"), [("StatefulSet", [2, 3]), ("DaemonSet", [2, 3, 4])])
def test_history_is_pruned_to_its_limit_but_keeps_revisions_in_use(kind: str, pruned: list[int]) -> None:
    known = revisions_after(*(f"app:{n}" for n in range(5)), revisionHistoryLimit=1)
    owner = daemons("app:4", kind, revisionHistoryLimit=1)
    history = build_history(owner, known)
    assert [revision.revision for revision in revisions_to_delete(owner, history, {known[0].metadata.name})] == pruned


def test_revisions_without_an_owner_are_adopted_by_labels() -> None:
    owned, orphan, other = revisions_after("app:1", "app:2", "app:3")
    del orphan.metadata.ownerReferences[:]
    del other.metadata.ownerReferences[:]
    other.metadata.labels["app"] = "other"
    assert orphans(daemons(), [owned, orphan, other]) == [orphan]
    assert meta.is_controlled_by(owned, daemons())


def test_a_revision_with_the_metadata_of_an_earlier_release_stays_current() -> None:
    [stored] = revisions_after("app:1", kind="StatefulSet")
    stored.metadata.labels["controller-revision-hash"] = stored.metadata.labels.pop("controller.kubernetes.io/hash")
    stored.metadata.annotations.clear()
    history = build_history(daemons(kind="StatefulSet"), [stored])
    assert (history.present, history.stored) == (stored, True)
