"""Decides which volume claims of a StatefulSet belong to a project. This module is pure (it does no I/O)."""

import re
from collections.abc import Iterable

from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import PROJECT, add_metadata
from knarr.ctl.projects.origin import ORIGIN
from knarr.ctl.projects.ownership import Mark
from knarr.protos.k8s.apps_v1_pb2 import StatefulSet
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim


def with_marked_claims(document: Document, live: StatefulSet | None, project: str, origin: str) -> Document:
    """Return a StatefulSet manifest with ownership metadata added to its volumeClaimTemplates.

    Templates that already exist in ``live`` keep their metadata, because they are immutable.
    """
    live_templates = live.spec.volumeClaimTemplates if live else ()
    existing = {template.metadata.name: mark_of(template) for template in live_templates}
    spec = document.get("spec") or {}
    templates = [dict(template) for template in spec.get("volumeClaimTemplates") or ()]
    if not templates:
        return document
    for template in templates:
        metadata = template.get("metadata") or {}
        mark = existing.get(metadata.get("name", ""), Mark(project, origin))
        if mark.project:
            add_metadata(template, "labels", PROJECT, mark.project)
            add_metadata(template, "annotations", ORIGIN, mark.origin)
    return {**document, "spec": {**spec, "volumeClaimTemplates": templates}}


def is_named_by(claim: PersistentVolumeClaim, stateful_set: StatefulSet) -> bool:
    """Whether a pod of the StatefulSet would use the claim."""
    for template in stateful_set.spec.volumeClaimTemplates:
        prefix = f"{template.metadata.name}-{stateful_set.metadata.name}"
        if re.fullmatch(rf"{re.escape(prefix)}-\d+", claim.metadata.name):
            return True
    return False


def was_created_by(claim: PersistentVolumeClaim, stateful_set: StatefulSet) -> bool:
    """Return whether the StatefulSet created the claim, rather than reusing an existing claim."""
    if not is_named_by(claim, stateful_set):
        return False
    if claim.metadata.creationTimestamp.seconds < stateful_set.metadata.creationTimestamp.seconds:
        return False
    labels = dict(claim.metadata.labels)
    selector = dict(stateful_set.spec.selector.matchLabels)
    is_selected = selector.items() <= labels.items()
    templates = stateful_set.spec.volumeClaimTemplates
    projects = {template.metadata.labels.get(PROJECT) for template in templates}
    return is_selected and labels.get(PROJECT) in projects


def mark_of(obj: ApiObject, stateful_sets: Iterable[StatefulSet] = ()) -> Mark:
    """Return an object's ownership label and annotation.

    A claim created by a StatefulSet gets the StatefulSet's owner, because the immutable claim template may be outdated.
    """
    mark = Mark(obj.metadata.labels.get(PROJECT, ""), obj.metadata.annotations.get(ORIGIN, ""))
    if not isinstance(obj, PersistentVolumeClaim):
        return mark
    for stateful_set in stateful_sets:
        if stateful_set.metadata.namespace != obj.metadata.namespace:
            continue
        template_marks = map(mark_of, stateful_set.spec.volumeClaimTemplates)
        if was_created_by(obj, stateful_set) and mark in template_marks:
            return mark_of(stateful_set)
    return mark


def deletes_claims(stateful_set: StatefulSet) -> bool:
    """Whether deleting the StatefulSet deletes its data."""
    if not stateful_set.spec.volumeClaimTemplates:
        return False
    return stateful_set.spec.persistentVolumeClaimRetentionPolicy.whenDeleted == "Delete"
