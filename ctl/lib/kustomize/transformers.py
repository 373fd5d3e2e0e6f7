"""Changes the namespaces, names, labels, annotations and replica counts of objects, in the given fields.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping, Sequence
from typing import Any

from knarr.ctl.lib.kustomize.field_specs import NAME, FieldSpec, change
from knarr.ctl.lib.kustomize.resource import KustomizeError, Resource, Resources, Type

UNPREFIXED_KINDS = (
    Type(kind="CustomResourceDefinition"),
    Type("apiregistration.k8s.io", kind="APIService"),
    Type(kind="Namespace"),
)
"""Kinds whose names get no prefix or suffix."""
SUBJECT_MODES = {"defaultOnly": ("name", "default"), "allServiceAccounts": ("kind", "ServiceAccount"), "none": None}
"""Maps each ``setRoleBindingSubjects`` mode to the field and value that select the subjects to update."""


def set_namespace(
    resources: Resources,
    namespace: str,
    specs: Sequence[FieldSpec],
    unset_only: bool = False,
    subjects: str = "defaultOnly",
) -> None:
    """Move the objects to ``namespace``. If ``unset_only`` is true, namespaces that are already set are kept."""
    if subjects not in SUBJECT_MODES:
        raise KustomizeError(f"setRoleBindingSubjects must be one of {', '.join(SUBJECT_MODES)}")
    if not namespace:
        return

    def update(old: object) -> object:
        return old if unset_only and old else namespace

    for resource in resources:
        resource.remember()
        if resource.is_namespaced:
            resource.metadata["namespace"] = update(resource.namespace)
        change(resource, [spec for spec in specs if _is_other_namespace_field(spec, resource)], update, "")
        if selected := SUBJECT_MODES[subjects]:
            for subject in resource.subjects:
                if subject.get(selected[0]) == selected[1]:
                    subject["namespace"] = update(subject.get("namespace"))
        resources.index(resource)
        if len(resources.with_current_id(resource.id)) > 1:
            raise KustomizeError(f"namespace: {resource.id} would be a duplicate")


def _is_other_namespace_field(spec: FieldSpec, resource: Resource) -> bool:
    """Return whether the namespace transformer should apply this field spec."""
    # Only core objects are renamed. An object's own namespace and its subjects are handled separately.
    if spec.path == NAME:
        return resource.data.get("apiVersion") == "v1"
    if spec.path == "subjects/namespace":
        return spec.type.kind not in ("RoleBinding", "ClusterRoleBinding")
    return spec.path != "metadata/namespace"


def add_to_names(resources: Resources, specs: Sequence[FieldSpec], prefix: str = "", suffix: str = "") -> None:
    """Add a prefix and a suffix to the names in these fields."""
    if not prefix and not suffix:
        return
    for resource in resources:
        original = resource.ids[0].type
        if any(map(original.fits, UNPREFIXED_KINDS)):
            continue
        for spec in specs:
            if not original.fits(spec.type):
                continue
            if spec.path == NAME:
                resource.remember()
                resource.prefixes += [prefix] if prefix else []
                resource.suffixes += [suffix] if suffix else []
            change(resource, [spec], lambda name: f"{prefix}{name}{suffix}", "")
        resources.index(resource)


def add_pairs(resources: Resources, pairs: Mapping[str, str] | None, specs: Sequence[FieldSpec]) -> None:
    """Add labels or annotations to these fields."""
    if not pairs:
        return

    def update(old: object) -> dict[str, Any]:
        if not isinstance(old, dict):
            raise KustomizeError(f"expected an object, got {old!r}")
        old.update(pairs)
        return old

    for resource in resources:
        change(resource, specs, update, {})


def scale(resources: Resources, entry: Mapping[str, Any], specs: Sequence[FieldSpec]) -> None:
    """Set the replicas of the objects that have or had the name ``entry["name"]``."""
    name = entry.get("name") or ""
    count = entry.get("count") or 0
    matches = [
        (resource, spec)
        for resource in resources.named(name)
        for spec in specs
        if any(known.name == name and known.type.fits(spec.type) for known in resource.ids)
    ]
    if not matches:
        raise KustomizeError(f"replicas: no scalable resource is named {name}")
    for resource, spec in matches:
        change(resource, [spec], lambda _: count, 0)
