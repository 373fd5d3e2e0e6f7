"""Derive a field's ``json:`` markers from its Go declaration, by the table in protos/README.md."""

import re
from collections.abc import Iterator
from functools import cache

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto

from knarr.protos import jsonform
from tools.kubernetes_release.checkout import Checkout
from tools.kubernetes_release.go_source import Declaration, Package


def markers(checkout: Checkout, package: Package, message: DescriptorProto, field: FieldDescriptorProto) -> list[str]:
    """Return the markers that the field needs, without those that only repeat a default."""
    go = package.types[message.name].fields[field.number]
    shape = jsonform.shape_of(message, field)
    is_key = (message.name, field.name) in _list_keys(package)
    words = [*_encoding(go, shape), *_merging(go, shape), *_values(checkout, package, go, is_key)]
    form = jsonform.form(message, field, words)
    for word in words.copy():
        others = [other for other in words if other != word]
        if jsonform.form(message, field, others) == form:
            words = others
    return words


def is_required(go: Declaration) -> bool:
    """Whether Kubernetes' OpenAPI schema lists the field as required."""
    name, *options = go.struct_tags.get("json", "").split(",")
    return bool(name) and ("required" in go.tags or ("optional" not in go.tags and "omitempty" not in options))


def _encoding(go: Declaration, shape: str) -> Iterator[str]:
    name, *options = go.struct_tags["json"].split(",")
    if not name:
        yield "inline"
        return
    if go.type.startswith("*"):
        yield "pointer" if "omitempty" in options else "null"
    elif shape == "message":
        yield "unless zero" if "omitzero" in options else "always"
    elif "omitempty" not in options:
        yield "always"
    yield f"named {name}"


def _merging(go: Declaration, shape: str) -> Iterator[str]:
    strategy = go.struct_tags.get("patchStrategy", "")
    if shape == "list":
        if "merge" in strategy:
            key = go.struct_tags.get("patchMergeKey")
            retains = " and retain keys" if "retainKeys" in strategy else ""
            yield f"merge by {key}{retains}" if key else "merge"
        list_type = go.tag("listType") or "untyped"
        yield f"map by {go.tag('listMapKey')}" if list_type == "map" else list_type
    elif shape != "scalar":
        if strategy:
            yield strategy.replace("retainKeys", "retain keys")
        if map_type := go.tag("mapType") or go.tag("structType"):
            yield map_type


def _values(checkout: Checkout, package: Package, go: Declaration, is_key: bool) -> Iterator[str]:
    item_type = re.sub(r"^(\*|\[\]|map\[.*?\])+", "", go.type)
    home, name, declared = checkout.resolve(package, item_type)
    # The marker ``type`` can name a scalar, a list's item or a whole map, but not a whole list or a map's value.
    if declared and not declared.type.startswith(("struct", "[]")):
        if not go.type.startswith("map["):
            yield f"type {home.name}.{name}"
        if "enum" in declared.tags:
            values = {checkout.literal(home, value) for value in home.values[name]}
            yield "one of " + ", ".join(sorted(value.strip('"') or value for value in values))
    if is_key and (default := go.tag("default")):
        if reference := re.fullmatch(r"ref\((?:.*\.)?(\w+)\)", default):
            default = checkout.literal(home, reference[1])
        yield f"default {default}"


@cache
def _list_keys(package: Package) -> set[tuple[str, str]]:
    """Return the type and name of each field that identifies the items of one of the package's lists."""
    fields = (go for struct in package.types.values() for go in struct.fields.values())
    return {(go.type.removeprefix("[]"), key) for go in fields for key in go.tags.get("listMapKey", ())}
