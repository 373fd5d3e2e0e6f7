"""Updates references between objects after these were renamed. Pure."""

from collections.abc import Callable, Sequence
from typing import Any

from ctl.kustomize.places import REFERENCES, Place, change
from ctl.kustomize.resource import NOWHERE, KustomizeError, Resource, Type


def follow(resources: Sequence[Resource]) -> None:
    """Replace former names in references by the present ones. Raises KustomizeError if several objects had the same
    name."""
    for referrer in resources:
        original = referrer.ids[0].type
        for target, places in REFERENCES:
            for place in places:
                if original.fits(place.type):
                    change(referrer, [place], _renamer(referrer, target, place, resources))


def _renamer(referrer: Resource, target: Type, place: Place, resources: Sequence[Resource]) -> Callable[[Any], Any]:
    def rename(value: Any) -> Any:
        if isinstance(value, list):
            return [rename(item) for item in value]
        if isinstance(value, dict):
            return _renamed_object(value, referrer, target, place, candidates)
        meant = _meant(str(value), referrer, target, place, candidates)
        return meant.name if meant else value

    candidates = _within_reach(referrer, resources)
    return rename


def _renamed_object(
    value: dict[str, Any], referrer: Resource, target: Type, place: Place, candidates: Sequence[Resource]
) -> dict[str, Any]:
    """Update a reference that is an object with a name and perhaps a namespace."""
    if "name" not in value:
        return value
    if namespace := value.get("namespace"):
        candidates = [each for each in candidates if each.ids[0].namespace == namespace] or [
            each for each in candidates if each.id.namespace == namespace
        ]
    meant = _meant(str(value["name"]), referrer, target, place, candidates)
    if meant is None:
        return value
    return {**value, "name": meant.name, **({"namespace": meant.namespace} if meant.namespace else {})}


def _within_reach(referrer: Resource, resources: Sequence[Resource]) -> list[Resource]:
    """The objects to which ``referrer`` can refer: those in its namespace, those without one, and those in the
    namespaces of a role binding's service accounts."""
    here = referrer.id.namespace
    if here == NOWHERE:
        return list(resources)
    others = {str(each.get("namespace") or "") for each in referrer.subjects if each.get("kind") == "ServiceAccount"}
    return [each for each in resources if each.id.namespace in (NOWHERE, here) or each.namespace in others - {""}]


def _meant(
    name: str, referrer: Resource, target: Type, place: Place, candidates: Sequence[Resource]
) -> Resource | None:
    """The object of type ``target`` that formerly had this name; None if there is none."""
    matches = [
        each
        for each in candidates
        if any(old.name == name for old in each.earlier) and any(old.type.fits(target) for old in each.earlier)
    ]
    role = referrer.data.get("roleRef")
    if place.path == "roleRef/name" and isinstance(role, dict) and "apiGroup" in role and "kind" in role:
        wanted = Type(str(role["apiGroup"] or ""), kind=str(role["kind"] or ""))
        matches = [each for each in matches if any(old.type.fits(wanted) for old in each.earlier)]
    here = referrer.id.namespace
    if here != NOWHERE:
        matches = [e for e in matches if e.id.namespace in (NOWHERE, here) or e.type.kind == "ServiceAccount"]
    if len(matches) > 1:
        matches = [each for each in matches if _is_near(each, referrer, True)]
    if len(matches) > 1:
        matches = [each for each in matches if _is_near(each, referrer, False)]
    if len({each.name for each in matches}) > 1:
        raise KustomizeError(f"{referrer.id}: {place.path} may mean {' or '.join(str(each.id) for each in matches)}")
    return matches[0] if matches else None


def _is_near(one: Resource, other: Resource, may_lack: bool) -> bool:
    """Whether both got the same prefixes and suffixes. ``may_lack``: it is enough that one of them got none."""
    return all(
        (may_lack and not (mine and theirs)) or _ends_alike(mine, theirs)
        for mine, theirs in ((one.prefixes, other.prefixes), (one.suffixes, other.suffixes))
    )


def _ends_alike(one: list[str], other: list[str]) -> bool:
    common = min(len(one), len(other))
    return one[-common:] == other[-common:] if common else one == other
