"""Finds the objects that a ``target`` or ``select`` matches. This module is pure (it does no I/O)."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from knarr.control.api.formats.selectors import SelectorError, parse_labels
from knarr.ctl.lib.kustomize.resource import KustomizeError, Resource, Resources, Type
from knarr.formats import patterns


def candidates(resources: Resources, target: Mapping[str, Any]) -> list[Resource]:
    """Return the objects that ``target`` might match, narrowed down by name unless the name is a regular expression."""
    name = target.get("name") or ""
    return resources.named(name) if re.fullmatch(r"[\w:-]+", name) else list(resources)


def select(resources: Resources, target: Mapping[str, Any]) -> list[Resource]:
    """The objects whose type, current or original name, labels and annotations match. Strings are regexes."""
    return [
        resource
        for resource in candidates(resources, target)
        if fits(target, resource.type)
        and any(_matches(target.get("namespace"), known.namespace) for known in (resource.ids[0], resource.id))
        and any(_matches(target.get("name"), known.name) for known in (resource.ids[0], resource.id))
        and matches_metadata(target, resource)
    ]


def fits(target: Mapping[str, Any], type_: Type) -> bool:
    """Whether ``target`` matches objects of the type."""
    return all(_matches(target.get(name), getattr(type_, name)) for name in Type._fields)


def matches_metadata(target: Mapping[str, Any], resource: Resource) -> bool:
    """Whether labels and annotations match those in ``target``."""
    for member, selector in (("labels", "labelSelector"), ("annotations", "annotationSelector")):
        try:
            parsed = parse_labels(target.get(selector) or "")
        except SelectorError as err:
            raise KustomizeError(f"{selector}: {err}") from err
        if not parsed.matches(resource.pairs(member)):
            return False
    return True


def selects(target: Mapping[str, Any], resource: Resource) -> bool:
    """Return whether the object's current ID, or any earlier ID, matches the target's type, name and namespace."""
    return any(
        fits(target, known.type)
        and _matches(target.get("name"), known.name)
        and _matches(target.get("namespace"), known.namespace)
        for known in resource.ids
    )


def has_any_field(target: Mapping[str, Any], members: Sequence[str] = (*Type._fields, "name", "namespace")) -> bool:
    """Whether ``target`` has any of these members."""
    return any(target.get(member) for member in members)


def _matches(pattern: str | None, text: str) -> bool:
    return not pattern or matches_regex(pattern, text, patterns.fullmatch)


def matches_regex(pattern: str, text: str, match: Callable[[str, str], bool] = patterns.search) -> bool:
    """Whether a regular expression in Go's syntax matches ``text``. Raises KustomizeError if it is invalid."""
    try:
        return match(pattern, text)
    except patterns.PatternError as err:
        raise KustomizeError(f"{pattern[:200]!r} is not a valid regular expression in Go's syntax: {err}") from err
