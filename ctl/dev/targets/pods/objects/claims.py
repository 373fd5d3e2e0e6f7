"""Decides which volume claims of a StatefulSet belong to a project. Pure."""

import re
from collections.abc import Iterable

from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import PROJECT, add_metadata
from knarr.ctl.dev.targets.origin import ORIGIN
from knarr.ctl.dev.targets.ownership import Mark
from knarr.protos.k8s.apps_v1_pb2 import StatefulSet
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim


def with_marked_claims(document: Document, live: StatefulSet | None, project: str, origin: str) -> Document:
    """A StatefulSet whose claims get the project's label. The templates of ``live`` are immutable, and keep theirs."""
    existing = {item.metadata.name: item.metadata for item in live.spec.volumeClaimTemplates} if live else {}
    templates = [dict(item) for item in (document.get("spec") or {}).get("volumeClaimTemplates") or ()]
    for template in templates:
        old = existing.get((template.get("metadata") or {}).get("name", ""))
        if label := old.labels.get(PROJECT) if old else project:
            add_metadata(template, "labels", PROJECT, label)
            add_metadata(template, "annotations", ORIGIN, old.annotations.get(ORIGIN, "") if old else origin)
    return {**document, "spec": {**document["spec"], "volumeClaimTemplates": templates}} if templates else document


def is_named_by(claim: PersistentVolumeClaim, stateful_set: StatefulSet) -> bool:
    """Whether a pod of the StatefulSet would use the claim."""
    prefixes = (f"{item.metadata.name}-{stateful_set.metadata.name}" for item in stateful_set.spec.volumeClaimTemplates)
    return any(re.fullmatch(rf"{re.escape(prefix)}-\d+", claim.metadata.name) for prefix in prefixes)


def was_created_by(claim: PersistentVolumeClaim, stateful_set: StatefulSet) -> bool:
    """Whether the StatefulSet has created the claim, as opposed to finding it."""
    labels, spec = claim.metadata.labels, stateful_set.spec
    return (
        is_named_by(claim, stateful_set)
        and claim.metadata.creationTimestamp.seconds >= stateful_set.metadata.creationTimestamp.seconds
        and dict(spec.selector.matchLabels).items() <= dict(labels).items()
        and labels.get(PROJECT) in {item.metadata.labels.get(PROJECT) for item in spec.volumeClaimTemplates}
    )


def mark_of(obj: ApiObject, stateful_sets: Iterable[StatefulSet] = ()) -> Mark:
    """The mark of an object. A claim that still has that of an immutable template belongs to its StatefulSet."""
    mark = Mark(obj.metadata.labels.get(PROJECT, ""), obj.metadata.annotations.get(ORIGIN, ""))
    if not isinstance(obj, PersistentVolumeClaim):
        return mark
    for stateful_set in (item for item in stateful_sets if item.metadata.namespace == obj.metadata.namespace):
        if was_created_by(obj, stateful_set) and mark in map(mark_of, stateful_set.spec.volumeClaimTemplates):
            return mark_of(stateful_set)
    return mark


def deletes_claims(stateful_set: StatefulSet) -> bool:
    """Whether deleting the StatefulSet deletes its data."""
    spec = stateful_set.spec
    return bool(spec.volumeClaimTemplates) and spec.persistentVolumeClaimRetentionPolicy.whenDeleted == "Delete"
