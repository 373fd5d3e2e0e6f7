"""Sets of fields in the format of ``metadata.managedFields`` (FieldsV1), and operations on them.

A set is a tree of path elements: ``f:name`` is a member, ``k:{...}`` a list item with these keys, ``v:...`` a list item
with this value. An element belongs to the set if it has no children, or has ``.`` among its children.
Source: structured-merge-diff, fieldpath/serialize.go and path.go.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Iterator
from contextlib import suppress

Tree = dict[str, "Tree"]

SELF = "."


def has(node: Tree) -> bool:
    """Return whether the field at this tree node belongs to the set, rather than merely containing fields that do."""
    return not node or SELF in node


def is_well_formed(value: object) -> bool:
    """Return whether a JSON value consists only of nested objects, as a FieldsV1 set must."""
    nodes = [value]
    for node in nodes:  # the list grows during iteration
        if not isinstance(node, dict):
            return False
        nodes += node.values()
    return True


def union(one: Tree, other: Tree) -> Tree:
    """The fields that are in either set."""
    result = {key: node for key, node in one.items() if key not in other}
    for key, node in other.items():
        result[key] = (
            _node(has(one[key]) or has(node), union(_children(one[key]), _children(node))) if key in one else node
        )
    return result


def difference(one: Tree, other: Tree) -> Tree:
    """The fields that are in ``one`` and not in ``other``."""
    result: Tree = {}
    for key, node in one.items():
        if key not in other:
            result[key] = node
            continue
        children = difference(_children(node), _children(other[key]))
        is_member = has(node) and not has(other[key])
        if is_member or children:
            result[key] = _node(is_member, children)
    return result


def intersection(one: Tree, other: Tree) -> Tree:
    """The fields that are in both sets."""
    result: Tree = {}
    for key in one.keys() & other.keys():
        children = intersection(_children(one[key]), _children(other[key]))
        is_member = has(one[key]) and has(other[key])
        if is_member or children:
            result[key] = _node(is_member, children)
    return result


def paths(tree: Tree, prefix: str = "") -> Iterator[str]:
    """Yield the path of each field in the set, such as ``.spec.containers[name="web"].image``."""
    for key, node in sorted(tree.items()):
        path = prefix + _text(key)
        if has(node):
            yield path
        yield from paths(_children(node), path)


def _children(node: Tree) -> Tree:
    return {key: inner for key, inner in node.items() if key != SELF} if SELF in node else node


def _node(is_member: bool, children: Tree) -> Tree:
    return {SELF: {}, **children} if is_member and children else children


def _text(key: str) -> str:
    kind, _, value = key.partition(":")
    if kind == "k":
        with suppress(ValueError, AttributeError):  # clients can write any key
            keys = json.loads(value)
            return "[" + ",".join(f"{name}={json.dumps(item)}" for name, item in sorted(keys.items())) + "]"
    return f"[={value}]" if kind == "v" else f".{value}"
