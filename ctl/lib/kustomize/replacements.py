"""Implements kustomize's ``replacements``, which copy values between objects. This module is pure (it does no I/O)."""

import copy
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from knarr.ctl.lib.kustomize.configuration import selected_type
from knarr.ctl.lib.kustomize.resource import DEFAULT_NAMESPACE, KustomizeError, Resource, Resources
from knarr.ctl.lib.kustomize.scalars import as_text, is_null, spelled, to_json
from knarr.ctl.lib.kustomize.selectors import candidates, has_any_field, matches_metadata, matches_regex, selects
from knarr.formats.units import is_number
from knarr.formats.yaml_reader import GO_YAML_3
from knarr.formats.yaml_reader.scalars import resolve

NAME = "metadata.name"
"""The default field path of a replacement's source and targets."""
_CREATED = object()
"""A placeholder value for a field that the ``create`` option has just added."""


def replace(resources: Resources, replacement: Mapping[str, Any]) -> None:
    """Copy the value of ``source`` to the ``targets``. Raises KustomizeError, which names a missing field."""
    targets = replacement.get("targets")
    source = replacement.get("source")
    text = replacement.get("sourceValue")
    if not targets or (source is None) == (text is None):
        raise KustomizeError("replacements must specify a source and at least one target")
    value = text if source is None else _value(resources, source)
    for target in targets:
        if not target.get("select"):
            raise KustomizeError("replacements: a target must specify resources to select")
        for resource in candidates(resources, target["select"]):
            if _is_target(resource, target):
                for path in target.get("fieldPaths") or [NAME]:
                    _put(resource, path, value, target.get("options") or {})
                resources.index(resource)


def _value(resources: Resources, source: Mapping[str, Any]) -> object:
    path = source.get("fieldPath") or NAME
    named = resources.named(source["name"]) if source.get("name") else resources
    matches = [resource for resource in named if _is_source(resource, source)]
    if len(matches) != 1:
        what = " ".join(str(source[key]) for key in ("kind", "name", "namespace") if source.get(key))
        raise KustomizeError(f"replacements: {'several objects are' if matches else 'no object is'} the source {what}")
    value = value_at(matches[0], path)
    if is_null(value) or value in ({}, []):
        raise KustomizeError(f"replacements: {matches[0].id} has no {path}")
    options = source.get("options") or {}
    if not options.get("delimiter"):
        return value
    parts = as_text(value).split(options["delimiter"])
    index = options.get("index") or 0
    if not 0 <= index < len(parts):
        raise KustomizeError(f"replacements: {matches[0].id}: {path}: {value!r} has no part {index}")
    return parts[index]


def value_at(resource: Resource, path: str) -> object:
    """Return the first value at a dotted field path, or None."""
    return next((parent[key] for parent, key in _locate(resource.data, split(path), False)), None)


def _is_source(resource: Resource, source: Mapping[str, Any]) -> bool:
    """Return whether an object matches a replacement's ``source``. Names are compared literally."""
    source_type = selected_type(source)
    return any(
        known.type.fits(source_type)
        and source.get("name") in (None, "", known.name)
        and source.get("namespace") in (None, "", known.namespace or DEFAULT_NAMESPACE)
        for known in resource.ids
    )


def _is_target(resource: Resource, target: Mapping[str, Any]) -> bool:
    if not selects(target["select"], resource) or not matches_metadata(target["select"], resource):
        return False
    for reject in target.get("reject") or []:
        if has_any_field(reject) and selects(reject, resource):
            return False
        if has_any_field(reject, ("labelSelector", "annotationSelector")) and matches_metadata(reject, resource):
            return False
    return True


def _put(resource: Resource, path: str, value: object, options: Mapping[str, Any]) -> None:
    resource.normalize_annotations()
    locations = list(_locate(resource.data, split(path), bool(options.get("create"))))
    if not locations:
        raise KustomizeError(f'{resource.id}: unable to find field "{path}" in replacement target')
    resource.require_room(len(locations) * len(repr(value)))
    for parent, key in locations:
        old, new = parent[key], copy.deepcopy(value)
        if delimiter := options.get("delimiter"):
            parts = [""] if old is _CREATED else as_text(old).split(delimiter)
            new = _replace_part(parts, as_text(value), options.get("index") or 0, delimiter)
        try:
            parent[key] = _coerce(new, old)
        except KustomizeError as err:
            raise KustomizeError(f"replacements: {resource.id}: {path}: {err}") from err


def _replace_part(parts: list[str], value: str, index: int, delimiter: str) -> str:
    """Replace ``parts[index]`` and join the parts.

    A negative index prepends the value, and a large index appends it.
    """
    if 0 <= index < len(parts):
        parts[index] = value
    else:
        parts.insert(0 if index < 0 else len(parts), value)
    return delimiter.join(parts)


def _coerce(new: object, old: object) -> object:
    """Convert a replacement value to the target field's type, as kustomize does. A new field's type is inferred."""
    is_collection = isinstance(new, dict | list)
    if isinstance(old, dict | list) or (is_collection and old is _CREATED):
        return new
    if is_collection:
        raise KustomizeError("a list or an object cannot replace a single value")
    text = as_text(new)
    if isinstance(old, str):
        return text
    value = resolve(text, GO_YAML_3)
    if old is not _CREATED and _type_name(value) != _type_name(old):
        raise KustomizeError(f'the field is {_type_name(old)}, but its new value is {_type_name(value)}: set it to ""')
    return spelled(text, value)


def _type_name(scalar: object) -> str:
    names = {str: "text", bool: "a boolean", int: "a number", float: "a number"}
    return names.get(type(to_json(scalar)), "null")


def split(path: str) -> list[str]:
    """Split a path such as ``a.b\\.c.[name=x.y].0`` into its parts."""
    parts = re.findall(r"(?:\[[^\]]*\]|\\.|[^.\\])+", path)
    if not parts:
        raise KustomizeError(f'"{path}" is not a field path, such as metadata.name')
    return [re.sub(r"\\(.)", r"\1", part) for part in parts]


def _locate(node: Any, path: Sequence[str], creates: bool) -> Iterator[tuple[Any, Any]]:
    """Yield a (container, key) pair for each value that matches ``path``."""
    name = path[0]
    rest = path[1:]
    keys: list[Any] = []
    if isinstance(node, list):
        keys = _elements(node, name, _empty_for(rest) if creates else None)
    elif isinstance(node, dict):
        name = name.strip("[]") if "=" not in name else name
        if creates and (name not in node or (rest and is_null(node[name]))):
            node[name] = _empty_for(rest)
        keys = [name] if name in node else []
    for key in keys:
        if rest:
            yield from _locate(node[key], rest, creates)
        else:
            yield node, key


def _empty_for(rest: Sequence[str]) -> object:
    """The value to create at a path that continues with ``rest``."""
    if not rest:
        return _CREATED
    return [] if re.fullmatch(r"\[.*=.*\]|\d+|\*", rest[0]) else {}


def _elements(items: list[Any], name: str, empty: object) -> list[int]:
    if name == "*":
        return list(range(len(items)))
    if is_number(name):
        if int(name) == len(items) and empty is not None:
            items.append(empty)
        return [int(name)] if int(name) < len(items) else []
    field, has_value, pattern = name.strip("[]").partition("=")
    if not has_value:
        return []
    values = [item.get(field) if field and isinstance(item, dict) else item for item in items]
    indexes = [at for at, value in enumerate(values) if value is not None and matches_regex(pattern, as_text(value))]
    if not indexes and empty is not None:
        items.append({field: pattern} if field else pattern)
        return [len(items) - 1]
    return indexes
