"""Describe any other kind by listing its fields, as kubectl does for kinds that it does not know."""

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api.describers.common import Lines, events, head, indent_lines
from knarr.control.api.formats.jsonpath import show
from knarr.control.api.serialization.encode import without_managed_fields

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s import core_v1_pb2 as core


def describe_object(obj: ApiObject, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe an object of any kind by its JSON."""
    data = without_managed_fields(obj)
    metadata = {key: value for key, value in data.get("metadata", {}).items() if key not in HEADER_FIELDS}
    return [*head(obj), *fields({**data, "metadata": metadata}), *events(recent_events, now_s)]


HEADER_FIELDS = ("name", "namespace", "labels", "annotations")
"""Metadata fields that the header already shows."""


def fields(data: dict[str, Any]) -> Lines:
    """Format each field on its own line, indenting nested fields."""
    lines: Lines = []
    for key in sorted(data):
        lines += _field(title(key), data[key])
    return lines


def _field(name: str, value: object) -> Lines:
    if isinstance(value, dict) and value:
        return [f"{name}:", *indent_lines(1, fields(value))]
    if isinstance(value, list) and value:
        return [f"{name}:", *(line for item in value for line in _item(item))]
    if value is None:
        return [f"{name}:\t<nil>"]
    return [f"{name}:\t{'' if value in ({}, []) else show(value)}"]


def _item(item: object) -> Lines:
    if isinstance(item, dict):
        return indent_lines(1, fields(item))
    return [f"  {show(item)}"]


def title(key: str) -> str:
    """Turn a field name such as ``podCIDR`` into a title such as ``Pod CIDR``. Non-identifiers are left as is."""
    if not key.isidentifier():
        return key
    if key.startswith("api") and key[3:4].isupper():
        key = f"API{key[3:]}"
    if key == "uid":
        return "UID"
    words = re.sub(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", " ", key)
    return words[:1].upper() + words[1:]
