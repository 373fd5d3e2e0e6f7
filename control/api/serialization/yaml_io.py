"""Write plain data as YAML, and look up the original spelling of a value in a manifest.

This is a separate module so that a process that uses no YAML does not load the library.
"""

from collections.abc import Iterator
from typing import Any

import yaml

from knarr.concurrency.cpu_budget import YAML_BYTES_IN_LOOP, check_size
from knarr.formats import yaml_reader
from knarr.formats.yaml_reader import Node
from knarr.formats.yaml_reader.scalars import quote_as_go

_Dumper: Any = type("Dumper", (getattr(yaml, "CSafeDumper", yaml.SafeDumper),), {})
quote_as_go(_Dumper)


def compose(text: str) -> list[Node]:
    """Parse the documents into nodes, which keep scalars as they were typed. A List is replaced by its items."""
    try:
        documents = yaml_reader.compose(text, yaml_reader.KUBERNETES, warn=lambda _: None)
        return [item for node in documents for item in _items(node) if item.value is not None]
    except yaml_reader.YamlError:  # some JSON is not valid YAML
        return []


def _items(node: Node) -> list[Node]:
    members = node.value if isinstance(node.value, dict) else {}
    if "kind" not in members or "items" not in members:
        return [node]
    items = members["items"].value.value
    is_list = members["kind"].value.text.endswith("List")
    return items if is_list and isinstance(items, list) else [node]


def typed_at(nodes: list[Node], number: int, path: str) -> str | None:
    """Return the source text of the scalar at ``path`` in document ``number``, or None if there is no such scalar."""
    node = _node_at(nodes[number], path) if number < len(nodes) else None
    return node.text if node is not None and node.is_scalar else None


def _node_at(node: Node, path: str) -> Node | None:
    if not path:
        return node
    for step, child in _children(node):
        if path.startswith(step) and (match := _node_at(child, path[len(step) :])) is not None:
            return match
    return None


def _children(node: Node) -> Iterator[tuple[str, Node]]:
    """Yield (path segment, child) for a YAML node. Mapping keys are yielded both as ``.key`` and as ``[key]``."""
    if isinstance(node.value, dict):
        for name, member in node.value.items():
            yield f".{name}", member.value
            yield f"[{name}]", member.value
    elif isinstance(node.value, list):
        for index, item in enumerate(node.value):
            yield f"[{index}]", item


def dump(data: Any) -> str:
    """Convert data to YAML text. Members keep their order."""
    check_size(data, bytes_max=YAML_BYTES_IN_LOOP)
    text: str = yaml.dump(data, Dumper=_Dumper, sort_keys=False, allow_unicode=True, default_flow_style=False)
    return text
