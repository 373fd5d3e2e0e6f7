"""Updates references between objects after these were renamed. This module is pure (it does no I/O)."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import cache, partial
from typing import NamedTuple

from knarr.ctl.lib.kustomize.field_specs import FieldSpec, change
from knarr.ctl.lib.kustomize.resource import CLUSTER_SCOPE, KustomizeError, Resource, Resources, Type


class _Reference(NamedTuple):
    """A field of ``referrer`` that names an object of the type ``target``."""

    referrer: Resource
    target: Type
    path: str


def update_references(resources: Resources, references: Mapping[Type, Sequence[FieldSpec]]) -> None:
    """Replace former names in references with the current ones. Raises KustomizeError if several objects had the same
    name."""

    @cache
    def fields_of(original: Type) -> list[tuple[Type, str]]:
        return [
            (target, spec.path) for target, specs in references.items() for spec in specs if original.fits(spec.type)
        ]

    renamer = _Renamer(resources)
    for referrer in resources:
        for target, path in fields_of(referrer.ids[0].type):
            change(referrer, [FieldSpec(path)], partial(renamer.rename, _Reference(referrer, target, path)))


class _Renamer:
    def __init__(self, resources: Resources) -> None:
        self._resources = resources
        self._moved_to: dict[str, set[str]] = defaultdict(set)
        """Maps each original namespace to the namespaces that its objects are in now."""
        for resource in resources:
            self._moved_to[resource.ids[0].namespace].add(resource.id.namespace)

    def rename(self, reference: _Reference, value: object) -> object:
        """Return the updated value of a reference, which may be a name, an object reference or a list of either."""
        if isinstance(value, list):
            return [self.rename(reference, item) for item in value]
        if not isinstance(value, dict):
            referent = self._find(reference, str(value), "")
            return referent.name if referent else value
        referent = self._find(reference, str(value.get("name", "")), str(value.get("namespace") or ""))
        if referent is None:
            return value
        return {**value, "name": referent.name, **({"namespace": referent.namespace} if referent.namespace else {})}

    def _find(self, reference: _Reference, name: str, namespace: str) -> Resource | None:
        """Find the object that was previously called ``name``.

        ``namespace`` is matched against original namespaces if any visible object came from it, and against current
        namespaces otherwise.
        """
        visible = _visible_namespaces(reference.referrer)
        candidates = [
            resource
            for resource in self._resources.named(name)
            if any(old.name == name for old in resource.earlier)
            and (visible is None or resource.id.namespace in visible)
        ]
        if namespace:
            moved_to = self._moved_to[namespace]
            is_original = bool(moved_to if visible is None else moved_to & visible)
            candidates = [found for found in candidates if found.ids[0 if is_original else -1].namespace == namespace]
        return _choose(reference, candidates)


def _visible_namespaces(referrer: Resource) -> set[str] | None:
    """Return the namespaces whose objects ``referrer`` can refer to, or None for all namespaces."""
    namespace = referrer.id.namespace
    if namespace == CLUSTER_SCOPE:
        return None
    accounts = [subject for subject in referrer.subjects if subject.get("kind") == "ServiceAccount"]
    return {CLUSTER_SCOPE, namespace, *(str(account.get("namespace") or "") for account in accounts)}


def _choose(reference: _Reference, candidates: Sequence[Resource]) -> Resource | None:
    """Select the candidate that a reference points to, or return None. Raises KustomizeError if that is ambiguous."""
    referrer, target, path = reference
    matches = [resource for resource in candidates if any(old.type.fits(target) for old in resource.earlier)]
    role = referrer.data.get("roleRef")
    if path == "roleRef/name" and isinstance(role, dict) and "apiGroup" in role and "kind" in role:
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
        raise KustomizeError(f"may mean {' or '.join(str(resource.id) for resource in matches)}")
    return matches[0] if matches else None


def _has_same_affixes(one: Resource, other: Resource, may_lack: bool) -> bool:
    """Return whether two objects got the same name prefixes and suffixes.

    With ``may_lack``, having none also matches.
    """
    return all(
        (may_lack and not (first and second)) or _has_same_ending(first, second)
        for first, second in ((one.prefixes, other.prefixes), (one.suffixes, other.suffixes))
    )


def _has_same_ending(one: list[str], other: list[str]) -> bool:
    common = min(len(one), len(other))
    return one[-common:] == other[-common:] if common else one == other
