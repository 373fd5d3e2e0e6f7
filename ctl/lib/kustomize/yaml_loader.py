"""Reads the objects in a kustomization's files. Values follow YAML 1.2, in which ``yes`` is text."""

import re
from typing import Any

from knarr.ctl.lib.console.text_files import warn_about
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.kustomize import portability
from knarr.ctl.lib.kustomize.portability import Difference
from knarr.ctl.lib.kustomize.resource import KustomizeError
from knarr.ctl.lib.kustomize.scalars import FlowMapping, spelled, to_json
from knarr.formats import yaml_reader
from knarr.formats.yaml_reader.errors import LimitError
from knarr.formats.yaml_reader.nodes import FLOW


def load(name: str, text: str, is_patch: bool = False) -> list[dict[str, Any]]:
    """Parse the objects in a file, expanding lists into their items.

    Raises KustomizeError if an object has no kind or name.
    """
    if re.search(r"\n--- +[^\s#]", text):
        Difference.SEPARATOR.warn(name)
    nodes = _compose(name, text, yaml_reader.GO_YAML_3, warn_about(name))
    documents = [_to_data(name, node) for node in nodes if node.value != {}]
    if len(documents) == 1 and isinstance(documents[0], dict) and documents[0].get("kind") == "List":
        documents = documents[0].get("items") or []  # only the items of such a file keep their spelling
    return [item for data in documents for item in _items(name, data, is_patch)]


def load_patch(name: str, text: str) -> list[Any]:
    """Parse a patch file, which may be a JSON patch or strategic merge patches. Raises KustomizeError."""
    nodes = _compose(name, text, yaml_reader.KUBERNETES, lambda _: None)
    if nodes and isinstance(nodes[0].value, list):
        return yaml_reader.load(text, yaml_reader.KUBERNETES, warn_about(name))
    return load(name, text, is_patch=True)


def _compose(name: str, text: str, dialect: yaml_reader.Dialect, warn: yaml_reader.Warn) -> list[yaml_reader.Node]:
    try:
        return [node for node in yaml_reader.compose(text, dialect, warn) if node.value is not None]
    except LimitError as err:
        # kustomize expands aliases without a limit, so it must not get this file as it would for a KustomizeError.
        raise CtlError(f"{name}: {err}") from err
    except yaml_reader.YamlError as err:
        raise KustomizeError(f"{name}: {err}") from err


def _items(name: str, data: Any, is_patch: bool) -> list[dict[str, Any]]:
    if isinstance(data, dict) and str(data.get("kind", "")).endswith("List") and "items" in data:
        return [obj for item in to_json(data["items"]) or [] for obj in _items(name, item, is_patch)]
    metadata = data.get("metadata") if isinstance(data, dict) else None
    if not is_patch and not (isinstance(metadata, dict) and metadata.get("name") and data.get("kind")):
        raise KustomizeError(f"{name}: not an object: it needs kind and metadata.name")
    return [data]


def _to_data(name: str, node: yaml_reader.Node, is_annotations: bool = False) -> object:
    value = node.value
    if isinstance(value, list):
        return [_to_data(name, item) for item in value]
    if not isinstance(value, dict):
        return spelled(node.text, value)
    for member in () if is_annotations else value.values():  # kustomize takes annotations as text
        for difference in portability.in_member(member):
            difference.warn(f"{name}: line {member.key.line}")
    data = {key: _to_data(name, member.value, key == "annotations") for key, member in value.items()}
    return FlowMapping(data) if node.style == FLOW else data
