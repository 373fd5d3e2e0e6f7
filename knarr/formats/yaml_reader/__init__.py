"""The only reader of YAML. It reads a file as the Go program does for which the file was written. Pure.

libyaml, from which Go's libraries derive, splits the text into events. ``composer`` builds nodes from them, and a
``Dialect`` names where the programs differ. Every command with a kubeconfig in YAML loads this package, so it
avoids ``dataclasses``, whose import takes longer than all the rest.

Input that is valid but loses a value, such as a repeated key, is passed to ``warn``. Without ``warn`` it is an error.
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
"""Returns the value to use for a node, given its plain data."""


def load(
    text: str,
    dialect: Dialect,
    warn: Warn | None = None,
    duplicates: list[str] | None = None,
    convert: Convert | None = None,
) -> list[Any]:
    """The documents as plain data, without empty ones. Each alias becomes a copy. Raises as ``compose``."""
    documents = compose(text, dialect, warn, duplicates)
    return [_to_data(node, convert) for node in documents if node.value is not None]


def compose_first(text: str, dialect: Dialect, warn: Warn) -> Node | None:
    """The first document, for a program that ignores the rest of its file. None if it is empty. Raises YamlError."""
    documents = compose(text, dialect, warn)
    first = next(documents, None)
    try:
        has_more = any(node.value is not None for node in documents)
    except YamlError:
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
