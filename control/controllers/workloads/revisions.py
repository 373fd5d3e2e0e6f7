"""The template history of a DaemonSet or StatefulSet, with one ControllerRevision for each template.

A revision's data is the patch that restores its template; ``kubectl rollout undo`` applies it unchanged.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from knarr.control.api import meta
from knarr.control.api.serialization.decode import from_json
from knarr.control.api.serialization.encode import encode
from knarr.control.controllers.workloads.deployment_plan import HISTORY_LIMIT, short_hash
from knarr.control.controllers.workloads.ownership import available_in, is_active, selector_of
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

HASH_LABEL = "controller-revision-hash"
"""The label of revisions and pods that identifies the template from which they were created."""

STATEFUL_HASH_LABEL = "controller.kubernetes.io/hash"
"""The label that holds the template hash on a StatefulSet's ControllerRevisions."""

Revisioned = apps.DaemonSet | apps.StatefulSet


@dataclass(frozen=True)
class History:
    """The ControllerRevisions of a DaemonSet or StatefulSet.

    ``present`` is the current template's revision, and ``stored`` is false if that revision still has to be written.
    ``past`` lists the other revisions, oldest first.
    """

    present: apps.ControllerRevision
    stored: bool = True
    past: tuple[apps.ControllerRevision, ...] = ()

    def find(self, name: str) -> apps.ControllerRevision:
        """Return the revision with the given name, falling back to the current revision."""
        return next((revision for revision in self.past if revision.metadata.name == name), self.present)


@dataclass(frozen=True)
class PodChecker:
    """Checks whether pods are up to date and available. ``mark`` is the current template's revision label value."""

    mark: str
    min_ready_s: int
    now: float

    def is_current(self, pod: core.Pod) -> bool:
        """Whether the pod was created from the current template."""
        return bool(pod.metadata.labels.get(HASH_LABEL) == self.mark)

    def wait_s(self, pod: core.Pod) -> float | None:
        """Seconds until the pod is available. See ``available_in``."""
        return available_in(pod, self.min_ready_s, self.now)

    def is_available(self, pod: core.Pod | None) -> bool:
        """Whether ``pod`` exists, has been ready for ``minReadySeconds``, and is neither finished nor terminating."""
        wait_s = self.wait_s(pod) if pod is not None and is_active(pod) else None
        return wait_s is not None and wait_s <= 0


def build_history(owner: Revisioned, revisions: Iterable[apps.ControllerRevision]) -> History:
    """Sort the owner's revisions, and give the current template the highest revision number."""
    known = sorted(revisions, key=lambda revision: (revision.revision, revision.metadata.name))
    desired = _patch(owner.spec.template)
    same = next((revision for revision in reversed(known) if json.loads(revision.data.raw) == desired), None)
    past = tuple(revision for revision in known if revision is not same)
    number = max((revision.revision for revision in past), default=0) + 1
    if same is None:
        return History(_new_revision(owner, desired, number), False, past)
    if same.revision >= number:
        return History(same, True, past)
    renumbered: apps.ControllerRevision = meta.copy_of(same)
    renumbered.revision = number
    return History(renumbered, False, past)


def orphans(owner: Revisioned, revisions: Iterable[apps.ControllerRevision]) -> list[apps.ControllerRevision]:
    """Revisions that an earlier owner has left behind together with its pods (``--cascade=orphan``)."""
    selector = selector_of(owner)
    return [r for r in revisions if meta.controller_of(r) is None and selector.matches(r.metadata.labels)]


def revisions_to_delete(
    owner: Revisioned, history: History, in_use: Collection[str]
) -> Sequence[apps.ControllerRevision]:
    """Return the old revisions that exceed the history limit, oldest first, excluding the revisions in ``in_use``."""
    limit = owner.spec.revisionHistoryLimit if owner.spec.HasField("revisionHistoryLimit") else HISTORY_LIMIT
    idle = [revision for revision in history.past if revision.metadata.name not in in_use]
    # As in Kubernetes, revisions in use count toward the limit of a DaemonSet, but not toward that of a StatefulSet.
    counted = history.past if isinstance(owner, apps.DaemonSet) else idle
    return idle[: max(0, len(counted) - limit)]


def template_of(revision: apps.ControllerRevision) -> core.PodTemplateSpec:
    """Return the pod template stored in a ControllerRevision. Raises ValueError if the template is missing."""
    template = json.loads(revision.data.raw).get("spec", {}).get("template", {})
    template.pop("$patch", None)
    restored: core.PodTemplateSpec = from_json(template, core.PodTemplateSpec)
    return restored


def _patch(template: core.PodTemplateSpec) -> dict[str, Any]:
    return {"spec": {"template": {**encode(template), "$patch": "replace"}}}


def _new_revision(owner: Revisioned, patch: dict[str, Any], number: int) -> apps.ControllerRevision:
    data = json.dumps(patch, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()
    revision_hash = short_hash(owner.DESCRIPTOR.name.encode() + data)
    revision = apps.ControllerRevision(revision=number)
    revision.data.raw = data
    revision.metadata.name = f"{owner.metadata.name}-{revision_hash}"
    revision.metadata.namespace = owner.metadata.namespace
    label = HASH_LABEL if isinstance(owner, apps.DaemonSet) else STATEFUL_HASH_LABEL
    revision.metadata.labels.update({**owner.spec.template.metadata.labels, label: revision_hash})
    revision.metadata.annotations.update(owner.metadata.annotations)
    revision.metadata.ownerReferences.append(meta.owner_reference(owner))
    return revision
