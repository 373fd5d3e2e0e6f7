"""Which fields of a pod may change once it exists. Source: Kubernetes, "Pod update and replacement"."""

from collections.abc import Mapping, Sequence

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.control.api.meta import copy_of, equal
from knarr.control.api.pods import apparmor
from knarr.control.api.serialization.encode import encode
from knarr.control.api.validation.placement import REQUIRED
from knarr.control.api.validation.pod import DEADLINE_S_MAX, MIRROR
from knarr.protos.k8s import core_v1_pb2 as core

MUTABLE = (
    "`spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,"
    "`spec.tolerations` (only additions to existing tolerations),"
    "`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)"
)
SEPARATELY_CHECKED = ("tolerations", "activeDeadlineSeconds", "schedulingGates")
"""Fields that have their own update rules."""
ADDITIONS = "only additions are allowed (no mutations or deletions)"


def validate_pod_update(new: core.Pod, old: core.Pod, errors: FieldErrors) -> None:
    """Check that a pod update changes only mutable fields, such as images and tolerations."""
    _validate_annotations(new.metadata.annotations, old.metadata.annotations, errors)
    for name in ("containers", "initContainers"):
        if len(getattr(new.spec, name)) != len(getattr(old.spec, name)):
            errors.forbidden(f"spec.{name}", "pod updates may not add or remove containers")
            return
    _validate_deadline(new.spec, old.spec, errors)
    for toleration in old.spec.tolerations:
        check_budget(len(new.spec.tolerations))
        if not any(_same_toleration(toleration, other) for other in new.spec.tolerations):
            errors.forbidden("spec.tolerations", "existing toleration can not be modified except its tolerationSeconds")
    known = {gate.name for gate in old.spec.schedulingGates}
    for index, gate in enumerate(new.spec.schedulingGates):
        if gate.name not in known:
            message = f"only deletion is allowed, but found new scheduling gate '{gate.name}'"
            errors.forbidden(f"spec.schedulingGates[{index}].name", message)
    after, before = _immutable_part(new.spec), _immutable_part(old.spec)
    if old.spec.schedulingGates:
        _validate_gated_placement(after, before, errors)
    if not equal(after, before):
        changed = _difference(after, before)
        errors.forbidden("spec", f"pod updates may not change fields other than {MUTABLE}\nchanged: {changed}")


def _validate_annotations(new: Mapping[str, str], old: Mapping[str, str], errors: FieldErrors) -> None:
    for key in sorted({*new, *old}):
        if (key == MIRROR or key.startswith(apparmor.APPARMOR_CONTAINER)) and new.get(key) != old.get(key):
            subject = "mirror pod annotation" if key == MIRROR else "AppArmor annotations"
            errors.forbidden(
                f"metadata.annotations[{key}]", f"may not {'remove or update' if key in old else 'add'} {subject}"
            )


def _validate_deadline(new: core.PodSpec, old: core.PodSpec, errors: FieldErrors) -> None:
    path = "spec.activeDeadlineSeconds"
    seconds = new.activeDeadlineSeconds
    if new.HasField("activeDeadlineSeconds"):
        errors.invalid_for_each(path, seconds, names.in_range(seconds, 0, DEADLINE_S_MAX))
        if old.HasField("activeDeadlineSeconds") and seconds > old.activeDeadlineSeconds:
            errors.invalid(path, seconds, "must be less than or equal to previous value")
    elif old.HasField("activeDeadlineSeconds"):
        errors.invalid(path, NULL, "must not update from a positive integer to nil value")


def _same_toleration(one: core.Toleration, other: core.Toleration) -> bool:
    """Whether two tolerations are equal, apart from their tolerationSeconds."""
    return (one.key, one.operator, one.value, one.effect) == (other.key, other.operator, other.value, other.effect)


def _validate_gated_placement(new: core.PodSpec, old: core.PodSpec, errors: FieldErrors) -> None:
    """Check that a pod with scheduling gates only narrows its node selector and node affinity.

    These fields are then cleared in both specs, so that the caller can compare the remaining fields.
    """
    if not dict(old.nodeSelector).items() <= dict(new.nodeSelector).items():
        message = "only additions to spec.nodeSelector are allowed (no mutations or deletions)"
        errors.invalid("spec.nodeSelector", dict(sorted(new.nodeSelector.items())) or NULL, message)
    new.ClearField("nodeSelector")
    old.ClearField("nodeSelector")
    terms, before = (
        spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms
        for spec in (new, old)
    )
    path = f"spec.affinity.nodeAffinity.{REQUIRED}.nodeSelectorTerms"
    if before and len(terms) != len(before):
        message = "no additions/deletions to non-empty NodeSelectorTerms list are allowed"
        errors.invalid(path, None if terms else NULL, message)
    elif before:
        for index, (one, other) in enumerate(zip(terms, before, strict=True)):
            if not _only_adds(one, other):
                errors.invalid(f"{path}[{index}]", None, ADDITIONS)
    for spec in (new, old):
        spec.affinity.ClearField("nodeAffinity")
        if not spec.affinity.ListFields():
            spec.ClearField("affinity")


def _only_adds(new: core.NodeSelectorTerm, old: core.NodeSelectorTerm) -> bool:
    if not old.matchExpressions and not old.matchFields:
        return not new.matchExpressions and not new.matchFields
    return _begins_with(new.matchExpressions, old.matchExpressions) and _begins_with(new.matchFields, old.matchFields)


def _begins_with(longer: Sequence[core.NodeSelectorRequirement], start: Sequence[core.NodeSelectorRequirement]) -> bool:
    return len(longer) >= len(start) and all(equal(one, other) for one, other in zip(longer, start, strict=False))


def _immutable_part(spec: core.PodSpec) -> core.PodSpec:
    """Return a copy of the pod spec with the mutable fields cleared."""
    fixed: core.PodSpec = copy_of(spec)
    for name in SEPARATELY_CHECKED:
        fixed.ClearField(name)
    for container in [*fixed.containers, *fixed.initContainers]:
        container.ClearField("image")
    return fixed


def _difference(new: core.PodSpec, old: core.PodSpec) -> str:
    after, before = encode(new), encode(old)
    return ", ".join(f"spec.{name}" for name in sorted({*after, *before}) if after.get(name) != before.get(name))


def validate_ephemeral_update(new: core.Pod, old: core.Pod, errors: FieldErrors) -> None:
    """Forbid changing or removing a pod's existing ephemeral containers. A static pod can have none."""
    if MIRROR in old.metadata.annotations:
        errors.forbidden("[]", "static pods do not support ephemeral containers")
    path = "spec.ephemeralContainers"
    by_name = {container.ephemeralContainerCommon.name: container for container in new.spec.ephemeralContainers}
    for existing in old.spec.ephemeralContainers:
        name = existing.ephemeralContainerCommon.name
        if name not in by_name:
            errors.forbidden(path, f'existing ephemeral containers "{name}" may not be removed\n')
        elif not equal(existing, by_name[name]):
            errors.forbidden(path, f'existing ephemeral containers "{name}" may not be changed\n')
