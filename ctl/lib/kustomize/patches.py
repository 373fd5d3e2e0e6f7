"""Applies patches of a kustomization: JSON patches, and strategic merge patches like kustomize."""

import copy
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from google.protobuf.descriptor import Descriptor

from knarr.control.api.codec import class_of
from knarr.control.api.kinds import UnknownKind, by_kind
from knarr.control.api.patching.patch import PatchError, apply_operations
from knarr.control.api.serialization.fields import Field, fields_of
from knarr.ctl.lib.kustomize import portability
from knarr.ctl.lib.kustomize.portability import Difference
from knarr.ctl.lib.kustomize.resource import Id, KustomizeError, Resource, Resources, type_of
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
    """Apply the ``documents`` of one entry in ``patches`` to the objects that it selects. Raises KustomizeError, which
    has ``source``."""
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
        targets = select(resources, target) if target is not None else [_find_target(resources, document, source)]
        for resource in targets:
            if merge_into(resource, document, source, **{key: bool(value) for key, value in options.items()}):
                resources.index(resource)
            else:
                resources.remove(resource)


def _find_target(resources: Resources, patch: object, source: str) -> Resource:
    """The single object that a patch without a target identifies."""
    if not isinstance(patch, dict):
        raise KustomizeError(f"{source}: a patch must be an object, or a list of operations")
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
    try:
        resource.data = apply_operations(resource.data, operations)
    except PatchError as err:
        raise KustomizeError(f"{source}: {resource.id}: {err}") from err


# --- strategic merge -----------------------------------------------------------------------------------------------


def merge_into(
    resource: Resource,
    patch: dict[str, Any],
    source: str,
    allowNameChange: bool = False,
    allowKindChange: bool = False,
) -> bool:
    """Merge ``patch`` into the object. Returns False if the patch deletes the object. Keep name, namespace and kind."""
    name, namespace, kind = resource.name, resource.namespace, resource.type.kind
    if allowNameChange or allowKindChange:
        resource.remember()
    differences: list[Difference] = []
    # A patch with a target may name any apiVersion, which must not replace that of the object.
    patch = {**patch, "apiVersion": resource.data.get("apiVersion")}
    try:
        merged = _merge(resource.data, patch, _descriptor(resource), differences)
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


def _descriptor(resource: Resource) -> Descriptor | None:
    """The descriptor of the object's type. Custom kinds have none, so patches replace their lists."""
    try:
        kind = by_kind(str(resource.data.get("apiVersion")), type_of(resource.data).kind)
    except UnknownKind:
        return None
    # kustomize does not ask the cluster for schemas, so it knows no merge keys of custom kinds.
    return None if kind.custom else kind.message.DESCRIPTOR


def _merge(old: object, patch: object, descriptor: Descriptor | None, differences: list[Difference]) -> Any:
    if patch is None:
        return DELETED
    if not isinstance(patch, dict):
        if isinstance(old, (dict, list)):
            raise KustomizeError(f"{patch!r} cannot replace {'an object' if isinstance(old, dict) else 'a list'}")
        return patch
    if old is not None and not isinstance(old, dict):
        raise KustomizeError(f"an object cannot replace {old!r}")
    if patch.get(DIRECTIVE) == "delete":
        return DELETED
    if patch.get(DIRECTIVE) not in (None, "merge", "replace"):
        differences.append(Difference.DIRECTIVE)
    result = {} if patch.get(DIRECTIVE) == "replace" else dict(old or {})
    for key, value in patch.items():
        if key == DIRECTIVE:
            continue
        field = _field(descriptor, key)
        merge: Callable[..., Any] = _merge_list if isinstance(value, list) else _merge
        new = merge(result.get(key), value, field if isinstance(value, list) else _inner(field), differences)
        if new is DELETED:
            result.pop(key, None)
        else:
            result[key] = new
    return result


def _merge_list(old: object, patch: list[Any], field: Field | None, differences: list[Difference]) -> object:
    """Merge a list. First come the patch's elements, each merged into the old element with the same key, then the other
    old ones."""
    if old is not None and not isinstance(old, list):
        raise KustomizeError(f"a list cannot replace {old!r}")
    if field is None or "merge" not in field.strategy:
        return copy.deepcopy(patch)
    directives = [item[DIRECTIVE] for item in patch if isinstance(item, dict) and [*item] == [DIRECTIVE]]
    items = [item for item in patch if not (isinstance(item, dict) and [*item] == [DIRECTIVE])]
    if "delete" in directives:
        return DELETED
    rest = [] if "replace" in directives else list(old or [])
    if not field.merge_key:
        return list(dict.fromkeys([*items, *rest]))
    if not all(isinstance(item, dict) for item in (*items, *rest)):
        raise KustomizeError(f"{field.json} must be a list of objects")
    keys = field.list_type.removeprefix("map:").split(",") if field.list_type.startswith("map:") else [field.merge_key]
    used = [key for key in keys if any(item.get(key) is not None for item in (*items, *rest))]
    differences += portability.in_list(rest, items, field.merge_key, keys)
    first = []
    for item in items:
        at = next(
            (at for at, element in enumerate(rest) if element is not DELETED and _is_same(element, item, keys)), None
        )
        merged = _merge(None if at is None else rest[at], item, _inner(field), differences)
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


def _field(descriptor: Descriptor | None, member: str) -> Field | None:
    entry = fields_of(descriptor).members.get(member) if descriptor is not None else None
    return entry[1] if entry else None


def _inner(field: Field | None) -> Descriptor | None:
    if field is None or field.map or not field.message:
        return None
    descriptor: Descriptor = class_of(field.message).DESCRIPTOR
    return None if fields_of(descriptor).special else descriptor
