"""Reads YAML files the way Go programs such as kubectl and Compose do. knarr has no other YAML reader.

libyaml, from which Go's libraries derive, parses the text into events, and ``composer`` builds nodes from them. A
``Dialect`` selects the behavior where the Go programs differ. Valid input that loses a value, such as a repeated key,
is reported to the ``warn`` callback. If there is no callback, such input is an error.

Every command that reads a YAML kubeconfig loads this package, so it avoids the slow import of ``dataclasses``. This
module is pure (it does no I/O).
"""

from collections.abc import Callable
from typing import Any

from knarr.formats.yaml_reader.composer import compose
from knarr.formats.yaml_reader.errors import Warn, YamlError
from knarr.formats.yaml_reader.nodes import GO_YAML_3, KUBERNETES, Dialect, Member, Node

__all__ = [
    "GO_YAML_3",
    "KUBERNETES",
    "Dialect",
    "Member",
    "Node",
    "Warn",
    "YamlError",
    "compose",
    "compose_first",
    "load",
]

Convert = Callable[[Node, Any], Any]
"""A callback that receives a YAML node and its plain Python value, and returns the value to use instead."""


def load(
    text: str,
    dialect: Dialect,
    warn: Warn | None = None,
    duplicates: list[str] | None = None,
    convert: Convert | None = None,
) -> list[Any]:
    """Parse all non-empty documents into plain Python data, expanding each alias into a copy. Raises YamlError."""
    documents = compose(text, dialect, warn, duplicates)
    return [_to_data(node, convert) for node in documents if node.value is not None]


def compose_first(text: str, dialect: Dialect, warn: Warn) -> Node | None:
    """Return the first document, or None if it is empty, and warn if more documents follow. Raises YamlError."""
    documents = compose(text, dialect, warn)
    first = next(documents, None)
    try:
        has_more = any(node.value is not None for node in documents)
    except YamlError:
        if first is not None and isinstance(first.value, str):
            raise  # a mistake in the first line has made it look like a whole document
        has_more = True
    if has_more:
        warn("only the first document is read")
    return None if first is None or first.value is None else first


def _to_data(node: Node, convert: Convert | None) -> Any:
    data: Any = node.value
    if isinstance(data, dict):
        data = {name: _to_data(member.value, convert) for name, member in data.items()}
    elif isinstance(data, list):
        data = [_to_data(item, convert) for item in data]
    return data if convert is None else convert(node, data)
