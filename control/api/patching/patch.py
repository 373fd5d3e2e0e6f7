"""Patches of JSON documents: merge (RFC 7386), JSON patch (RFC 6902), and Kubernetes' strategic merge.

All are pure: they do not change the target, and the result shares no data with the patch. Strategic merge reads from
fields.tsv which key identifies the items of a list. Source: apimachinery, util/strategicpatch.
"""

import copy
import json
from collections import defaultdict, deque
from typing import TYPE_CHECKING, Any

from knarr.concurrency.cpu_budget import BYTES_IN_LOOP, check_budget, leave_loop
from knarr.control.api.serialization.decode import class_of
from knarr.control.api.serialization.fields import Field, fields_of
from knarr.control.api.serialization.scalars import JSON, describe

if TYPE_CHECKING:
    from knarr.control.api.kind import MessageDescriptor

DIRECTIVE = "$patch"
RETAIN = "$retainKeys"
ORDER = "$setElementOrder/"
DELETE_PRIMITIVES = "$deleteFromPrimitiveList/"
OPERATIONS_MAX, COPIED_BYTES_MAX = 10_000, 3 << 20
"""Kubernetes' limits for a JSON patch: the number of operations, and the total bytes that copies may add."""


class PatchError(ValueError):
    """The patch cannot be applied at ``path``."""

    def __init__(self, path: str, text: str) -> None:
        super().__init__(f"{path}: {text}" if path else text)
        self.path = path
        self.text = text


class MalformedPatch(PatchError):
    """The patch itself is invalid, regardless of the target."""


# -- RFC 7386 ----------------------------------------------------------------------------------------------------


def merge(target: JSON, patch: JSON) -> JSON:
    """Apply a JSON merge patch (RFC 7386) and return the result."""
    if not isinstance(patch, dict):
        return copy.deepcopy(patch)
    result = dict(target) if isinstance(target, dict) else {}
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = merge(result.get(key), value)
    return result


# -- RFC 6902 ----------------------------------------------------------------------------------------------------


def apply_operations(target: JSON, operations: JSON) -> JSON:
    """Apply a JSON patch (RFC 6902) to a copy of ``target``. As in Kubernetes, ``replace`` may add a missing field.

    Raises MalformedPatch if the patch is invalid, and PatchError for a missing path or a failed test.
    """
    if not isinstance(operations, list):
        raise MalformedPatch("", f"a JSON patch is a list of operations, got {describe(operations)}")
    result = copy.deepcopy(target)
    copier = _Copier()
    for index, operation in enumerate(operations):
        result = _apply_operation(result, operation, f"operation {index}", copier)
    return result


class _Copier:
    """Copies values for one patch. Each copy can double the document, so their total size is limited."""

    def __init__(self) -> None:
        self._bytes = 0

    def copy(self, value: JSON, context: str) -> JSON:
        text = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
        self._bytes += len(text)
        if self._bytes > COPIED_BYTES_MAX:
            size = f"the accumulated size increase of copy is {self._bytes}, exceeding the limit {COPIED_BYTES_MAX}"
            raise PatchError(context, f"Unable to complete the copy, {size}")
        if self._bytes > BYTES_IN_LOOP:
            leave_loop()
        return json.loads(text)


def _apply_operation(document: JSON, operation: JSON, at: str, copier: _Copier) -> JSON:
    check_budget()
    if not isinstance(operation, dict) or not isinstance(operation.get("path"), str):
        raise MalformedPatch(at, "an operation is an object with op and path")
    op = operation.get("op")
    path = operation["path"]
    context = f"{at} ({op} {path})"
    if op == "add":
        return _add(document, path, copy.deepcopy(_operand(operation, "value", context)), context)
    if op == "remove":
        return _remove(document, path, context)[0]
    if op == "replace":
        return _replace(document, path, copy.deepcopy(_operand(operation, "value", context)), context)
    if op == "move":
        document, value = _remove(document, _operand(operation, "from", context), context)
        return _add(document, path, value, context)
    if op == "copy":
        return _add(document, path, copier.copy(_find(document, operation.get("from"), context), context), context)
    if op == "test":
        return _test(document, path, _operand(operation, "value", context), context)
    raise MalformedPatch(at, f"unknown op {op!r}: use add, remove, replace, move, copy or test")


def _operand(operation: dict[str, JSON], name: str, context: str) -> Any:
    if name not in operation:
        raise MalformedPatch(context, f"the operation needs {name}")
    return operation[name]


def _tokens(pointer: JSON, context: str) -> list[str]:
    if not isinstance(pointer, str) or (pointer and not pointer.startswith("/")):
        raise MalformedPatch(context, f"{pointer!r} is not a JSON pointer: it starts with /")
    return [token.replace("~1", "/").replace("~0", "~") for token in pointer.split("/")[1:]]


def _index(token: str, items: list[JSON], context: str, end: int = 0) -> int:
    """Parse a JSON pointer token as an index into ``items``. Pass ``end=1`` to also allow ``len(items)``."""
    is_number = token.isascii() and token.isdigit() and (token == "0" or not token.startswith("0"))
    if not is_number or len(token) > 18 or int(token) >= len(items) + end:
        raise PatchError(context, f"there is no element {token!r} in a list of {len(items)}")
    return int(token)


def _child(parent: JSON, token: str, context: str) -> JSON:
    if isinstance(parent, list):
        return parent[_index(token, parent, context)]
    if isinstance(parent, dict) and token in parent:
        return parent[token]
    raise PatchError(context, f"the path does not exist: there is no {token!r}")


def _find(document: JSON, pointer: JSON, context: str) -> JSON:
    for token in _tokens(pointer, context):
        document = _child(document, token, context)
    return document


def _parent(document: JSON, pointer: JSON, context: str) -> tuple[JSON, str]:
    *path, last = _tokens(pointer, context)
    for token in path:
        document = _child(document, token, context)
    return document, last


def _add(document: JSON, pointer: JSON, value: JSON, context: str) -> JSON:
    if pointer == "":
        return value
    parent, last = _parent(document, pointer, context)
    if isinstance(parent, list):
        parent.insert(len(parent) if last == "-" else _index(last, parent, context, end=1), value)
    elif isinstance(parent, dict):
        parent[last] = value
    else:
        raise PatchError(context, "the parent of the path is neither an object nor a list")
    return document


def _remove(document: JSON, pointer: JSON, context: str) -> tuple[JSON, JSON]:
    if pointer == "":
        return None, document
    parent, last = _parent(document, pointer, context)
    value = _child(parent, last, context)
    del parent[_index(last, parent, context) if isinstance(parent, list) else last]
    return document, value


def _replace(document: JSON, pointer: JSON, value: JSON, context: str) -> JSON:
    if pointer == "":
        return value
    parent, last = _parent(document, pointer, context)
    if not isinstance(parent, dict):  # Kubernetes adds a member that is missing
        _child(parent, last, context)
    parent[_index(last, parent, context) if isinstance(parent, list) else last] = value
    return document


def _test(document: JSON, pointer: JSON, value: JSON, context: str) -> JSON:
    actual = _find(document, pointer, context)
    if actual != value or isinstance(actual, bool) is not isinstance(value, bool):
        raise PatchError(context, f"test failed: the value is {describe(actual)}")
    return document


# -- strategic merge ---------------------------------------------------------------------------------------------


def strategic(target: JSON, patch: JSON, descriptor: MessageDescriptor | None) -> JSON:
    """Apply a strategic merge patch to ``target``. Raises MalformedPatch if the patch is invalid.

    ``descriptor`` is the target's protobuf type, which determines how lists merge. If it is None, lists are replaced.
    """
    return _merge_object(target, patch, descriptor, "")


def _merge_object(target: JSON, patch: JSON, descriptor: MessageDescriptor | None, path: str) -> JSON:
    if not isinstance(patch, dict):
        return copy.deepcopy(patch)
    directive = patch.get(DIRECTIVE, "merge")
    if directive == "delete":
        return None
    if directive not in ("merge", "replace"):
        raise MalformedPatch(path, f"unknown directive $patch: {directive!r}; use merge, replace or delete")
    for key, value in patch.items():
        if key.startswith((RETAIN, DELETE_PRIMITIVES)) and not isinstance(value, list):
            raise MalformedPatch(path, f"{key} is a list, got {describe(value)}")
    result = dict(target) if isinstance(target, dict) and directive == "merge" else {}
    if RETAIN in patch:
        retained = {*map(repr, patch[RETAIN])}
        result = {key: value for key, value in result.items() if repr(key) in retained}
    for key, value in patch.items():
        if key.startswith(DELETE_PRIMITIVES):
            name = key.removeprefix(DELETE_PRIMITIVES)
            result[name] = _without(result.get(name) or [], value)
    for key, value in patch.items():
        if not key.startswith("$"):
            _merge_member(result, key, value, patch, descriptor, f"{path}.{key}" if path else key)
    _order_untouched(result, patch, descriptor)
    return result


def _merge_member(
    result: dict[str, JSON],
    key: str,
    value: JSON,
    patch: dict[str, JSON],
    descriptor: MessageDescriptor | None,
    path: str,
) -> None:
    field = find_field(descriptor, key)
    if value is None:
        result.pop(key, None)
    elif isinstance(value, list) and key not in result and not any(value):
        result[key] = copy.deepcopy(value)  # nothing is merged, so validation reports the missing keys
    elif isinstance(value, list) and field is not None and "merge" in field.strategy:
        before = result.get(key) or []
        order = patch.get(ORDER + key) or [item for item in value if not (isinstance(item, dict) and DIRECTIVE in item)]
        result[key] = _reorder(_merge_list(before, value, field, path), before, order, field.merge_key)
    elif isinstance(value, dict):
        is_replaced = field is not None and "replace" in field.strategy
        merged = _merge_object(None if is_replaced else result.get(key), value, field_descriptor(field), path)
        if merged is None:
            result.pop(key, None)
        else:
            result[key] = merged
    else:
        result[key] = copy.deepcopy(value)


def _order_untouched(result: dict[str, JSON], patch: dict[str, JSON], descriptor: MessageDescriptor | None) -> None:
    """Apply $setElementOrder to lists that the patch does not otherwise change."""
    for key, order in patch.items():
        name = key.removeprefix(ORDER)
        field = find_field(descriptor, name)
        if key.startswith(ORDER) and name not in patch and field is not None and isinstance(result.get(name), list):
            result[name] = _reorder(result[name], result[name], order, field.merge_key)


def _without(items: list[JSON], others: list[JSON]) -> list[JSON]:
    known = {*map(repr, others)}
    return [item for item in items if repr(item) not in known]


def _merge_list(target: list[JSON], patch: list[JSON], field: Field, path: str) -> list[JSON]:
    check_budget(len(target) + len(patch))
    key = field.merge_key
    if not key:
        return target + _without(patch, target)
    if any(isinstance(item, dict) and item.get(DIRECTIVE) == "replace" for item in patch):
        return [copy.deepcopy(item) for item in patch if not (isinstance(item, dict) and DIRECTIVE in item)]
    result = dict(enumerate(target))
    positions = defaultdict[str, list[int]](list)
    for at, old in result.items():
        positions[repr(_identity(old, key))].append(at)
    for end, item in enumerate(patch, len(target)):
        if not isinstance(item, dict) or key not in item:
            raise MalformedPatch(path, f"an element of this list needs its merge key {key}")
        matches = positions[repr(_identity(item, key))]
        if item.get(DIRECTIVE) == "delete":
            while matches:
                del result[matches.pop()]
        elif matches:
            result[matches[0]] = _merge_object(
                result[matches[0]], item, field_descriptor(field), f"{path}[{key}={item[key]}]"
            )
        else:
            result[end] = _merge_object({}, item, field_descriptor(field), path)
            matches.append(end)
    return [*result.values()]


def _reorder(items: list[JSON], original: list[JSON], order: JSON, key: str) -> list[JSON]:
    """Sort list items according to ``order``, as ``$setElementOrder`` requires.

    Items that are missing from ``order`` are interleaved according to their positions in ``original``.
    """
    if not isinstance(order, list):
        return items
    ids = [entry.get(key) if key and isinstance(entry, dict) else entry for entry in order]
    rank = {repr(value): at for at, value in enumerate(ids)}
    positions = {repr(_identity(item, key)): at for at, item in enumerate(original)}

    def name(item: JSON) -> str:
        return repr(_identity(item, key))

    named = deque(sorted((item for item in items if name(item) in rank), key=lambda item: rank[name(item)]))
    others = deque(item for item in items if name(item) not in rank)
    result: list[JSON] = []
    while named and others:
        # A newly added item has no position, and goes before the remaining items that ``order`` does not list.
        left, right = positions.get(name(others[0])), positions.get(name(named[0]))
        comes_first = left is not None and right is not None and left < right
        result.append((others if comes_first else named).popleft())
    return [*result, *named, *others]


def _identity(item: JSON, key: str) -> JSON:
    value = item.get(key) if key and isinstance(item, dict) else item
    return int(value) if isinstance(value, float) and value.is_integer() else value


def find_field(descriptor: MessageDescriptor | None, member: str) -> Field | None:
    """Look up a message's field by its JSON name. Return None if the field or the descriptor is missing."""
    entry = fields_of(descriptor).members.get(member) if descriptor is not None else None
    return entry[1] if entry else None


def field_descriptor(field: Field | None) -> MessageDescriptor | None:
    """Return the descriptor of a field's type, or None for scalars, maps and scalar-like messages such as Quantity."""
    if field is None or field.map or not field.message:
        return None
    descriptor = class_of(field.message).DESCRIPTOR
    return None if fields_of(descriptor).special else descriptor
