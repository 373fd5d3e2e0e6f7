"""The OpenAPI schemas of kinds, which the API server publishes and ``ctl explain`` shows.

A built-in kind has the fields of its message, described by the comments in the .proto file and by the tables in
``support``. A custom kind has the schema of its definition.
"""

from collections.abc import Iterable
from typing import Any

from google.protobuf.descriptor import Descriptor

from knarr.control.api.kind import Kind
from knarr.control.api.kinds import type_name
from knarr.control.api.serialization.decode import class_of
from knarr.control.api.serialization.fields import Field, descriptions, fields_of
from knarr.control.api.support.check import describe_support
from knarr.protos.k8s.meta_v1_pb2 import ListMeta, PartialObjectMetadata, TypeMeta

Schema = dict[str, Any]

SCALARS: dict[str, Schema] = {
    "string": {"type": "string"},
    "bool": {"type": "boolean"},
    "int32": {"type": "integer", "format": "int32"},
    "int64": {"type": "integer", "format": "int64"},
    "double": {"type": "number", "format": "double"},
    "bytes": {"type": "string", "format": "byte"},
}
SPECIALS: dict[str, Schema] = {
    "time": {"type": "string", "format": "date-time"},
    "microtime": {"type": "string", "format": "date-time"},
    "duration": {"type": "string"},
    "quantity": {"oneOf": [{"type": "string"}, {"type": "number"}]},
    "intorstring": {"oneOf": [{"type": "integer"}, {"type": "string"}], "format": "int-or-string"},
    "verbs": {"type": "array", "items": {"type": "string"}},
    "either": {},
}
ANYTHING: Schema = {"type": "object"}
ANY_VALUE = "k8s.io.api.apiextensions.v1.JSON"
"""The name of the protobuf message that holds an arbitrary JSON value, such as a schema's ``default``."""
REFERENCE = "#/components/schemas/"
REQUIRED = " Required."
"""The text that ends a field's .proto comment if the field is required."""
MAP_TYPE = "x-kubernetes-map-type"
GVK = "x-kubernetes-group-version-kind"
GO_PACKAGES = {
    "api.apiextensions": "apiextensions-apiserver.pkg.apis.apiextensions",
    "api.apiregistration": "kube-aggregator.pkg.apis.apiregistration",
    "api.metrics": "metrics.pkg.apis.metrics",
}
"""The Go packages of the API groups that live outside k8s.io/api. Kubernetes names schemas after these packages."""


def schemas_of(
    kinds: Iterable[Kind], lists: Iterable[Kind] = (), messages: Iterable[type[Any]] = ()
) -> dict[str, Schema]:
    """Return the OpenAPI schemas of ``kinds``, ``messages`` and all their nested types, keyed by schema name.

    List schemas are included for the kinds in ``lists``.
    """
    schemas = _Schemas()
    for kind in kinds:
        schemas.add_kind(kind)
    for kind in lists:
        schemas.add_list(kind)
    for message in messages:
        schemas.add_message(message.DESCRIPTOR)
    return schemas.named


def name_of(kind: Kind) -> str:
    """The schema name of a kind. For a custom kind it is derived from the group: ``com.example.stable.v1.CronTab``."""
    if kind.custom is None:
        return message_name(kind.message)
    return ".".join([*reversed(kind.group.split(".")), kind.version, kind.kind])


def list_name_of(kind: Kind) -> str:
    """The schema name of a list of the kind's objects."""
    if kind.custom is None:
        return message_name(kind.list_message)
    return name_of(kind).removesuffix(kind.kind) + kind.custom.list_kind


def message_name(message: type[Any]) -> str:
    """The schema name of a message."""
    return _name(message.DESCRIPTOR)


def gvk_of(kind: Kind) -> dict[str, str]:
    """Return the kind's entry for the ``x-kubernetes-group-version-kind`` extension."""
    return {"group": kind.group, "version": kind.version, "kind": kind.kind}


def _name(descriptor: Descriptor) -> str:
    """Return a message's schema name, such as ``io.k8s.api.core.v1.Pod``."""
    package, version, name = descriptor.full_name.removeprefix("k8s.io.").rsplit(".", 2)
    return f"io.k8s.{GO_PACKAGES.get(package, package)}.{version}.{name}"


class _Schemas:
    """Builds OpenAPI schemas and collects them by name in ``named``."""

    def __init__(self) -> None:
        self.named: dict[str, Schema] = {}
        self._descriptions = descriptions()

    def add_kind(self, kind: Kind) -> None:
        """Add the schema of a kind. A custom kind gets the fields that all objects have."""
        if kind.custom is None:
            self.add_message(kind.message.DESCRIPTOR)
            return
        schema = kind.custom.schema
        common = self._members(TypeMeta.DESCRIPTOR, PartialObjectMetadata.DESCRIPTOR)["properties"]
        properties = schema.get("properties", {}) | common
        self.named[name_of(kind)] = {**schema, "properties": properties, GVK: [gvk_of(kind)]}

    def add_list(self, kind: Kind) -> None:
        """Add the schema of a list of a kind's objects."""
        if kind.custom is None:
            self.add_message(kind.list_message.DESCRIPTOR)
            return
        properties = self._members(TypeMeta.DESCRIPTOR)["properties"]
        properties["metadata"] = self.add_message(ListMeta.DESCRIPTOR)
        properties["items"] = {"type": "array", "items": {"$ref": REFERENCE + name_of(kind)}}
        self.named[list_name_of(kind)] = {
            "type": "object",
            "description": f"A list of {kind.kind} objects.",
            "properties": properties,
            "required": ["items"],
            GVK: [gvk_of(kind) | {"kind": kind.custom.list_kind}],
        }

    def add_message(self, message: Any) -> Schema:
        """Add the schemas of a protobuf message and its nested messages. Return a reference to the message's schema."""
        name = _name(message)
        if name not in self.named:
            special = fields_of(message).special
            type_ = {} if message.full_name == ANY_VALUE else SPECIALS.get(special, ANYTHING)
            schema = self.named[name] = type_ | self._description(message.full_name)
            if fields_of(message).is_atomic:
                schema[MAP_TYPE] = "atomic"
            if not special:
                typed = type_name(class_of(message.full_name))
                schema |= self._members(TypeMeta.DESCRIPTOR, message) if typed else self._members(message)
                if typed:
                    group, _, version = typed[0].rpartition("/")
                    schema[GVK] = [{"group": group, "version": version, "kind": typed[1]}]
        return {"$ref": REFERENCE + name}

    def _members(self, *messages: Any) -> Schema:
        """Return the ``properties`` and ``required`` entries of a schema with all the fields of ``messages``."""
        members: Schema = {}
        for message in messages:
            for member, (inlined, field) in fields_of(message).members.items():
                owner = message
                for name in inlined:
                    owner = owner.fields_by_name[name].message_type
                full_name = f"{owner.full_name}.{field.name}"
                support = describe_support(owner.full_name, field.name)
                schema = self._property(field) | self._description(full_name, support)
                members.setdefault("properties", {})[member] = schema
                if self._descriptions.get(full_name, "").endswith(REQUIRED):
                    members.setdefault("required", []).append(member)
        return members

    def _description(self, full_name: str, suffix: str = "") -> Schema:
        text = self._descriptions.get(full_name)
        return {"description": text.removesuffix(REQUIRED) + suffix} if text else {}

    def _property(self, field: Field) -> Schema:
        value = self.add_message(class_of(field.message).DESCRIPTOR) if field.message else SCALARS[field.scalar]
        if field.enum:
            value = value | {"enum": sorted(field.enum)}
        map_type = field.list_type.partition("-")[2]
        extensions: Schema = {MAP_TYPE: map_type} if map_type else {}
        if field.map:
            return {"type": "object", "additionalProperties": value, **extensions}
        if field.strategy:
            extensions["x-kubernetes-patch-strategy"] = ",".join(field.strategy)
        if field.merge_key:
            extensions["x-kubernetes-patch-merge-key"] = field.merge_key
        if field.list_type and field.repeated:
            type_, _, keys = field.list_type.partition(":")
            extensions["x-kubernetes-list-type"] = type_
            if keys:
                extensions["x-kubernetes-list-map-keys"] = keys.split(",")
        if field.repeated:
            return {"type": "array", "items": value, **extensions}
        return {"allOf": [value], **extensions} if "$ref" in value else {**value, **extensions}
