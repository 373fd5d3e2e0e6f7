"""Updates references between objects after these were renamed. Pure."""

from collections.abc import Callable, Sequence
from typing import Any

from ctl.lib.kustomize.field_specs import REFERENCES, FieldSpec, change
from ctl.lib.kustomize.resource import CLUSTER_SCOPE, KustomizeError, Resource, Type


def update_references(resources: Sequence[Resource]) -> None:
    """Replace former names in references with the current ones. Raises KustomizeError if several objects had the same
    name."""
    for referrer in resources:
        original = referrer.ids[0].type
        for target, specs in REFERENCES:
            for spec in specs:
                if original.fits(spec.type):
                    change(referrer, [spec], _renamer(referrer, target, spec, resources))


def _renamer(referrer: Resource, target: Type, spec: FieldSpec, resources: Sequence[Resource]) -> Callable[[Any], Any]:
    def rename(value: Any) -> Any:
        if isinstance(value, list):
            return [rename(item) for item in value]
        if isinstance(value, dict):
            return _rename_object_reference(value, referrer, target, spec, candidates)
        referent = _find_referent(str(value), referrer, target, spec, candidates)
        return referent.name if referent else value

    candidates = _candidates(referrer, resources)
    return rename


def _rename_object_reference(
    value: dict[str, Any], referrer: Resource, target: Type, spec: FieldSpec, candidates: Sequence[Resource]
) -> dict[str, Any]:
    """Update a reference that is an object with a name and perhaps a namespace."""
    if "name" not in value:
        return value
    if namespace := value.get("namespace"):
        candidates = [resource for resource in candidates if resource.ids[0].namespace == namespace] or [
            resource for resource in candidates if resource.id.namespace == namespace
        ]
    referent = _find_referent(str(value["name"]), referrer, target, spec, candidates)
    if referent is None:
        return value
    return {**value, "name": referent.name, **({"namespace": referent.namespace} if referent.namespace else {})}


def _candidates(referrer: Resource, resources: Sequence[Resource]) -> list[Resource]:
    """The objects to which ``referrer`` can refer: those in its namespace, those without one, and those in the
    namespaces of a role binding's service accounts."""
    namespace = referrer.id.namespace
    if namespace == CLUSTER_SCOPE:
        return list(resources)
    others = {
        str(subject.get("namespace") or "") for subject in referrer.subjects if subject.get("kind") == "ServiceAccount"
    }
    return [
        resource
        for resource in resources
        if resource.id.namespace in (CLUSTER_SCOPE, namespace) or resource.namespace in others - {""}
    ]


def _find_referent(
    name: str, referrer: Resource, target: Type, spec: FieldSpec, candidates: Sequence[Resource]
) -> Resource | None:
    """The object of type ``target`` that formerly had this name; None if there is none."""
    matches = [
        resource
        for resource in candidates
        if any(old.name == name for old in resource.earlier) and any(old.type.fits(target) for old in resource.earlier)
    ]
    role = referrer.data.get("roleRef")
    if spec.path == "roleRef/name" and isinstance(role, dict) and "apiGroup" in role and "kind" in role:
        role_type = Type(str(role["apiGroup"] or ""), kind=str(role["kind"] or ""))
        matches = [resource for resource in matches if any(old.type.fits(role_type) for old in resource.earlier)]
    namespace = referrer.id.namespace
    if namespace != CLUSTER_SCOPE:
        matches = [
            e for e in matches if e.id.namespace in (CLUSTER_SCOPE, namespace) or e.type.kind == "ServiceAccount"
        ]
    if len(matches) > 1:
        matches = [resource for resource in matches if _has_same_affixes(resource, referrer, True)]
    if len(matches) > 1:
        matches = [resource for resource in matches if _has_same_affixes(resource, referrer, False)]
    if len({resource.name for resource in matches}) > 1:
        raise KustomizeError(
            f"{referrer.id}: {spec.path} may mean {' or '.join(str(resource.id) for resource in matches)}"
        )
    return matches[0] if matches else None


def _has_same_affixes(one: Resource, other: Resource, may_lack: bool) -> bool:
    """Whether both got the same prefixes and suffixes. ``may_lack``: it is enough that one of them got none."""
    return all(
        (may_lack and not (first and second)) or _has_same_ending(first, second)
        for first, second in ((one.prefixes, other.prefixes), (one.suffixes, other.suffixes))
    )


def _has_same_ending(one: list[str], other: list[str]) -> bool:
    common = min(len(one), len(other))
    return one[-common:] == other[-common:] if common else one == other
