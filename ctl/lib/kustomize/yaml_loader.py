"""Reads the objects in a kustomization's files. Values follow YAML 1.2, in which ``yes`` is text."""

import re
from functools import cached_property
from typing import Any

import yaml

from knarr.control.api.codec import DecodeError
from knarr.control.api.serialization import yaml_io
from knarr.ctl.lib.kustomize import portability
from knarr.ctl.lib.kustomize.portability import Difference
from knarr.ctl.lib.kustomize.resource import KustomizeError

BOOLEAN, FLOAT = "tag:yaml.org,2002:bool", "tag:yaml.org,2002:float"


class _Loader(yaml_io.Loader):
    """The API's YAML loader, with YAML 1.2's rules for booleans and numbers."""

    source = ""
    """The name of the file, for warnings."""

    @cached_property
    def _annotations(self) -> set[yaml.Node]:
        """The mappings of annotations, in which kustomize takes everything as text."""
        return set()

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        for key, value in () if node in self._annotations else node.value:
            if key.value == "annotations":
                self._annotations.add(value)
            for difference in portability.in_member(key, value):
                difference.warn(f"{self.source}: line {key.start_mark.line + 1}")
        return super().construct_mapping(node, deep)


def _resolve_as_yaml_12() -> None:
    _Loader.yaml_implicit_resolvers = {
        first: [pair for pair in pairs if pair[0] not in (BOOLEAN, FLOAT)]
        for first, pairs in yaml_io.Loader.yaml_implicit_resolvers.items()
    }
    number = r"[-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?|[-+]?\.(?:inf|Inf|INF)|\.(?:nan|NaN|NAN)"
    _Loader.add_implicit_resolver(BOOLEAN, re.compile("^(?:true|True|TRUE|false|False|FALSE)$"), list("tTfF"))
    _Loader.add_implicit_resolver(FLOAT, re.compile(f"^(?:{number})$"), list("-+.0123456789"))


_resolve_as_yaml_12()


def load(name: str, text: str, is_patch: bool = False) -> list[dict[str, Any]]:
    """The objects in a file, with lists split into their items. Raises KustomizeError for an object without kind or
    name."""
    if re.search(r"\n--- +[^\s#]", text):
        Difference.SEPARATOR.warn(name)
    # yaml_io.load takes a class and creates the instance itself, so a subclass carries the file's name.
    loader = type("Loader", (_Loader,), {"source": name})
    try:
        documents = [_normalize(data) for data in yaml_io.load(text, loader)]
    except DecodeError as err:
        raise KustomizeError(f"{name}: {err}") from err
    return [item for data in documents if data != {} for item in _items(name, data, is_patch)]


def _items(name: str, data: Any, is_patch: bool) -> list[dict[str, Any]]:
    if isinstance(data, dict) and str(data.get("kind", "")).endswith("List") and "items" in data:
        return [obj for item in data["items"] or [] for obj in _items(name, item, is_patch)]
    metadata = data.get("metadata") if isinstance(data, dict) else None
    if not is_patch and not (isinstance(metadata, dict) and metadata.get("name") and data.get("kind")):
        raise KustomizeError(f"{name}: not an object: it needs kind and metadata.name")
    return [data]


def _normalize(value: object) -> object:
    """Convert numbers to their form in JSON: 1.0 is 1."""
    if isinstance(value, dict):
        return {str(key): _normalize(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_normalize(item) for item in value]
    return int(value) if isinstance(value, float) and value.is_integer() and abs(value) < 1e21 else value
