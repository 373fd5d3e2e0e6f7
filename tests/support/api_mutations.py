"""Generate API requests that differ from a valid object in one field. Pure."""

import re
from collections.abc import Iterator
from typing import Any

REMOVED = object()
Path = tuple[str | int, ...]
UNSET_VALUES = {"string": ("", "x", "No good"), "integer": (-2, 7), "boolean": (True,), "object": ({},)}


def variants(value: Any) -> dict[str, Any]:
    """Replacements for a value, by their labels."""
    common = {"removed": REMOVED, "null": None, "blank": type(value)()}
    match value:
        case bool():
            return common | {"flipped": not value}
        case int() | float():
            return common | {"minus": -2, "huge": 1 << 31, "quoted": str(value)}
        case str():
            return common | {"upper": value.upper(), "padded": f" {value}", "oversized": "z" * 300, "number": 7}
        case list():
            return common | {"doubled": value * 2}
    return common | {"text": "x"}


def mutations(value: Any, schema: dict, named: dict, seen: set, path: Path = ()) -> Iterator[tuple[Path, str, Any]]:
    """Yield the path, label and value of each change.

    Unset fields come from ``schema``, which refers to ``named``. Each is set only where it is first ``seen``.
    """
    schema = _resolve(schema, named)
    properties = schema.get("properties", {})
    for key, item in enumerate(value) if isinstance(value, list) else value.items():
        if (*path, key) in (("apiVersion",), ("kind",), ("metadata", "name"), ("metadata", "namespace")):
            continue
        if (*path, key) != ("metadata",):
            yield from (((*path, key), label, new) for label, new in variants(item).items() if new != item)
        if isinstance(item, list | dict):
            inner = properties.get(key) or schema.get("items") or schema.get("additionalProperties") or {}
            yield from mutations(item, inner, named, seen, (*path, key))
    for key, member in properties.items():
        identity = schema.get("description"), key
        if key not in value and key != "status" and "metadata" not in path and identity not in seen:
            seen.add(identity)
            for new in UNSET_VALUES.get(_resolve(member, named).get("type"), ()):
                yield (*path, key), f"set={new!r}", new


def _resolve(schema: dict, named: dict) -> dict:
    reference = (schema.get("allOf") or [schema])[0].get("$ref")
    return named[reference.split("/")[-1]] if reference else schema


def mutate(value: Any, path: Path, new: Any) -> Any:
    """A copy of ``value`` with ``new`` at ``path``."""
    result = value.copy()
    key = path[0]
    if path[1:]:
        result[key] = mutate(value[key], path[1:], new)
    elif new is REMOVED:
        del result[key]
    else:
        result[key] = new
    return result


def without_dumps(message: str) -> str:
    """A message without Go's renderings of structs and diffs, which are not compared."""
    return re.sub(r"(?<= value): (null|[\[{].*[\]}])(?=: |$)|\n(?s:.*)", "", message)
