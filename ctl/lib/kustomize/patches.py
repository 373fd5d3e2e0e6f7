"""Applies patches of a kustomization: JSON patches, and strategic merge patches like kustomize."""

import copy
from collections.abc import Mapping, Sequence
from typing import Any

from google.protobuf.descriptor import Descriptor

from knarr.control.api.patching.patch import PatchError, apply_operations
from knarr.control.api.serialization.fields import Field
from knarr.ctl.lib.kustomize import portability
from knarr.ctl.lib.kustomize.known_types import descriptor_in, descriptor_of, field_of
from knarr.ctl.lib.kustomize.portability import Difference
from knarr.ctl.lib.kustomize.resource import Id, KustomizeError, Resource, Resources
from knarr.ctl.lib.kustomize.scalars import as_text, is_blank, is_null, to_json
from knarr.ctl.lib.kustomize.selectors import select

DIRECTIVE = "$patch"
DEFAULTS = {"protocol": "TCP"}
"""Default values of fields that are merge keys."""


class _Deleted:
    """The type of DELETED, which marks a value that a patch deletes."""


DELETED = _Deleted()


def apply_patch(
    resources: Resources, patch: Mapping[str, Any], documents: Sequence[Any], source: str, remember: bool = True
) -> None:
    """Apply one ``patches`` entry to the objects that it selects. ``source`` identifies the patch in errors."""
    target = patch.get("target")
    if not documents:
        return
    if isinstance(documents[0], list):
        if target is None:
            raise KustomizeError(f"{source}: a JSON patch needs a target")
        for resource in select(resources, target):
            if remember:
                resource.remember()
            _apply_json_patch(resource, documents[0], source)
            resources.index(resource)
        return
    if target is not None and len(documents) > 1:
        raise KustomizeError(f"{source}: several patches in one entry cannot have a target")
    options = patch.get("options") or {}
    for document in documents:
        if not isinstance(document, dict):
            remedy = "to use a file, put its name after 'path:'"
            raise KustomizeError(f"{source}: a patch must be an object, or a list of operations: {remedy}")
        if target is not None:
            _make_metadata_text(document)
        targets = select(resources, target) if target is not None else [_find_target(resources, document, source)]
        for resource in targets:
            if merge_into(resource, document, source, **{key: bool(value) for key, value in options.items()}):
                resources.index(resource)
            else:
                resources.remove(resource)


def _make_metadata_text(patch: dict[str, Any]) -> None:
    """Convert a patch's label and annotation values to strings, as kustomize does for patches with a target."""
    metadata = patch.get("metadata")
    if not isinstance(metadata, dict):
        return
    for member in ("labels", "annotations"):
        pairs = metadata.pop(member, None)
        if pairs and isinstance(pairs, dict):
            metadata[member] = {key: as_text(value) for key, value in pairs.items()}


def _find_target(resources: Resources, patch: dict[str, Any], source: str) -> Resource:
    """The single object that a patch without a target identifies."""
    stub = Resource({key: patch[key] for key in ("apiVersion", "kind", "metadata") if key in patch})
    target_id: Id = stub.id
    matches = resources.with_id(target_id)
    if not target_id.name or not target_id.type.kind:
        raise KustomizeError(f"{source}: a patch without target must have kind and metadata.name")
    if len(matches) != 1:
        count = "several objects match" if matches else "no object matches"
        raise KustomizeError(f"{source}: {count} the patch of {target_id} ({patch.get('apiVersion')})")
    return matches[0]


def _apply_json_patch(resource: Resource, operations: list[Any], source: str) -> None:
    resource.normalize_annotations()
    if resource.earlier or resource.is_hashed:
        # kustomize keeps these facts in annotations, so that a patch finds the field and can add to it.
        resource.metadata.setdefault("annotations", {})
    try:
        patched = apply_operations(to_json(resource.data), operations)
    except PatchError as err:
        raise KustomizeError(f"{source}: {resource.id}: {err}") from err
    if not isinstance(patched, dict):
        raise KustomizeError(f'{source}: {resource.id}: the path "" needs an object as its value')
    resource.data = patched
    resource.require_room(0)
    resource.normalize_annotations()


# --- strategic merge -----------------------------------------------------------------------------------------------


def merge_into(
    resource: Resource,
    patch: dict[str, Any],
    source: str,
    allowNameChange: bool = False,
    allowKindChange: bool = False,
) -> bool:
    """Apply a strategic merge patch, and return False if it deletes the object.

    The namespace is always preserved. The name and kind are preserved unless the options allow changing them.
    """
    name = resource.name
    namespace = resource.namespace
    kind = resource.type.kind
    if allowNameChange or allowKindChange:
        resource.remember()
    differences: list[Difference] = []
    # A patch with a target may name any apiVersion, which must not replace that of the object.
    patch = {**patch, "apiVersion": resource.data.get("apiVersion")}
    try:
        merged = _merge(resource.data, patch, descriptor_of(resource.type), differences)
    except KustomizeError as err:
        raise KustomizeError(f"{source}: {resource.id}: {err}") from err
    for difference in dict.fromkeys(differences):
        difference.warn(f"{source}: {resource.id}")
    if merged is DELETED:
        return False
    resource.data = merged
    if not allowKindChange:
        resource.data["kind"] = kind
    if not allowNameChange:
        resource.metadata["name"] = name
    resource.metadata.pop("namespace", None)
    if namespace:
        resource.metadata["namespace"] = namespace
    return True


def _merge(old: object, patch: object, descriptor: Descriptor | None, differences: list[Difference]) -> Any:
    if is_null(patch):
        return DELETED
    if not isinstance(patch, dict):
        if isinstance(old, (dict, list)):
            raise KustomizeError(f"{patch!r} cannot replace {'an object' if isinstance(old, dict) else 'a list'}")
        return patch
    if not is_null(old) and not isinstance(old, dict):
        raise KustomizeError(f"an object cannot replace {old!r}")
    if patch.get(DIRECTIVE) == "delete":
        return DELETED
    if patch.get(DIRECTIVE) not in (None, "merge", "replace"):
        differences.append(Difference.DIRECTIVE)
    result = copy.copy(old) if isinstance(old, dict) and patch.get(DIRECTIVE) != "replace" else {}
    for key in {**result, **patch}:
        if key == DIRECTIVE:
            continue
        field = field_of(descriptor, key)
        if key not in patch:
            new = _revisit(result[key], field, differences)
        elif isinstance(patch[key], list):
            new = _merge_list(result.get(key), patch[key], field, differences)
        else:
            new = _merge(result.get(key), patch[key], descriptor_in(field), differences)
        if new is DELETED:
            result.pop(key, None)
        else:
            result[key] = new
    return result


def _revisit(old: object, field: Field | None, differences: list[Difference]) -> object:
    """Drop blank keys from a value that the patch does not touch, as kustomize does."""
    if isinstance(old, dict):
        return _merge(old, {}, descriptor_in(field), differences)
    if isinstance(old, list) and field is not None and "merge" in field.strategy:
        return _merge_list(old, [], field, differences)
    return DELETED if is_blank(old) else old


def _merge_list(old: object, patch: list[Any], field: Field | None, differences: list[Difference]) -> object:
    """Merge a list as kustomize does. With a single merge key, the patch's elements come first."""
    if not is_null(old) and not isinstance(old, list):
        raise KustomizeError(f"a list cannot replace {old!r}")
    if field is None or "merge" not in field.strategy:
        return copy.deepcopy(patch)
    directives = [item[DIRECTIVE] for item in patch if isinstance(item, dict) and [*item] == [DIRECTIVE]]
    items = [item for item in patch if not (isinstance(item, dict) and [*item] == [DIRECTIVE])]
    if "delete" in directives:
        return DELETED
    rest = list(old) if isinstance(old, list) and "replace" not in directives else []
    if not field.merge_key:
        return list(dict.fromkeys([*items, *rest]))
    if not all(isinstance(item, dict) for item in (*items, *rest)):
        raise KustomizeError(f"{field.json} must be a list of objects")
    keys = field.list_type.removeprefix("map:").split(",") if field.list_type.startswith("map:") else [field.merge_key]
    used = [key for key in keys if any(item.get(key) is not None for item in (*items, *rest))]
    differences += portability.in_list(rest, items, field.merge_key, keys)
    rest = [_merge(element, {}, descriptor_in(field), differences) for element in rest]
    first = []
    for item in items:
        at = next(
            (at for at, element in enumerate(rest) if element is not DELETED and _is_same(element, item, keys)), None
        )
        merged = _merge(None if at is None else rest[at], item, descriptor_in(field), differences)
        if at is not None and len(used) > 1:  # with several keys, the old elements keep their order
            rest[at] = merged
            continue
        first.append(merged)
        if at is not None:
            del rest[at]
    return [item for item in (*first, *rest) if item is not DELETED]


def _is_same(one: dict[str, Any], other: dict[str, Any], keys: Sequence[str]) -> bool:
    """Whether two elements have the same keys. A missing protocol counts as its default."""
    values = [[element.get(key) or DEFAULTS.get(key) for key in keys] for element in (one, other)]
    return values[0] == values[1] and any(values[0])
