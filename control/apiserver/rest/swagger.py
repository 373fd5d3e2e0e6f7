"""GET /openapi/v2: a Swagger 2.0 document of all served kinds, in JSON and protobuf.

It has the content of ``openapi.py``, as far as Swagger 2.0 can express it. Older versions of kubectl and generators of
client libraries read it. Source: apiextensions-apiserver, controller/openapi/v2.

This module is pure (it does no I/O).
"""

import hashlib
import json
import re
from collections.abc import Iterable, Mapping
from functools import cache, lru_cache
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.concurrency.cpu_budget import leave_loop
from knarr.control.api.groups import SERVED
from knarr.control.api.kinds import Kinds
from knarr.control.api.openapi import GVK, REFERENCE, Schema
from knarr.control.apiserver.rest.negotiation import ANY, JSON, parse_accept
from knarr.control.apiserver.rest.operations import (
    DISCOVERY_MESSAGES,
    TEXT,
    Operation,
    Parameter,
    group_operations,
    operations_of,
    schemas_for,
)
from knarr.protos.k8s import openapi_v2_pb2 as pb

if TYPE_CHECKING:
    from google.protobuf.internal.containers import RepeatedCompositeFieldContainer

PROTOBUF = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf"
PROTOBUF_NAMES = (PROTOBUF, "application/com.github.proto-openapi.spec.v2@v1.0+protobuf")
"""The accepted media types for the protobuf document, including the older spelling that kubectl uses."""
DEFINITIONS = "#/definitions/"
DEPTH_MAX = 28
"""The nesting depth beyond which schemas are omitted.

Each schema level takes three nested protobuf messages, and protobuf parsers stop at a depth of 100.
"""
JUNCTORS = ("allOf", "anyOf", "oneOf", "not")
ONLY_TEXT = ("io.k8s.apimachinery.pkg.api.resource.Quantity", "io.k8s.apimachinery.pkg.util.intstr.IntOrString")
"""The types that are declared as strings, because Swagger 2.0 cannot express "number or string"."""
UNKNOWN_FIELDS = "x-kubernetes-preserve-unknown-fields"
OPEN: dict[str, Any] = {"type": "object"}
HEAD: dict[str, Any] = {"swagger": "2.0", "info": {"title": "Kubernetes", "version": "v1"}}


class Document(NamedTuple):
    """The Swagger document as JSON and as protobuf, with the hash that clients use for caching."""

    json: bytes
    protobuf: bytes
    digest: str


class Part(NamedTuple):
    """The part of the Swagger document that describes a subset of the kinds."""

    paths: dict[str, Any]
    definitions: dict[str, Any]


def form_of(accept: str) -> str:
    """Return the supported media type that the client prefers, or an empty string if there is no match."""
    for accepted in parse_accept(accept):
        if accepted.type in (JSON, *ANY):
            return JSON
        if accepted.type in PROTOBUF_NAMES:
            return PROTOBUF
    return ""


def document(kinds: Kinds) -> Document:
    """Return the Swagger document for all kinds. It is cached until a custom kind changes."""
    return _document(kinds, kinds.age)


@lru_cache(maxsize=2)
def _document(kinds: Kinds, age: int) -> Document:
    leave_loop()
    fixed, fixed_bytes = _built_in()
    custom_kinds = [kind for kind in kinds.served() if kind.custom]
    custom = _part(operations_of(custom_kinds), schemas_for(custom_kinds))
    for name in custom.definitions.keys() & fixed.definitions.keys():
        del custom.definitions[name]
    merged = {**HEAD, "paths": fixed.paths | custom.paths, "definitions": fixed.definitions | custom.definitions}
    text = json.dumps(merged, separators=(",", ":")).encode()
    # Concatenated protobuf messages are one message with the list items of both.
    return Document(text, fixed_bytes + _binary(custom), hashlib.sha256(text).hexdigest().upper())


@cache
def _built_in() -> tuple[Part, bytes]:
    """Return the Swagger paths and definitions of the built-in kinds, and their protobuf encoding."""
    operations = [*group_operations(SERVED), *operations_of(SERVED)]
    part = _part(operations, schemas_for(SERVED, DISCOVERY_MESSAGES))
    return part, pb.Document(swagger=HEAD["swagger"], info=HEAD["info"]).SerializeToString() + _binary(part)


def _part(operations: Iterable[Operation], schemas: Mapping[str, Schema]) -> Part:
    definitions = {name: _to_v2(schema) for name, schema in schemas.items()}
    for name in definitions.keys() & ONLY_TEXT:
        definitions[name]["type"] = "string"
    paths: dict[str, dict[str, Any]] = {}
    for operation in operations:
        paths.setdefault(operation.path, {})[operation.method] = _operation(operation)
    return Part(paths, definitions)


def _operation(operation: Operation) -> dict[str, Any]:
    members = operation.common_members()
    members |= {"consumes": operation.consumes, "produces": operation.produces, "schemes": ["https"]}
    parameters = [_parameter(parameter) for parameter in operation.parameters]
    if operation.body is not None:
        body: dict[str, Any] = {"name": "body", "in": "body", "schema": _reference(operation.body)}
        if operation.method != "delete":
            body["required"] = True
        parameters.append(body)
    if parameters:
        members["parameters"] = parameters
    schema = _reference(operation.result)
    responses = {code: {"description": HTTPStatus(int(code)).phrase, "schema": schema} for code in operation.codes}
    members["responses"] = responses | {"401": {"description": "Unauthorized"}}
    return members


@cache
def _parameter(parameter: Parameter) -> dict[str, Any]:
    """Convert a parameter to Swagger 2.0. The result is cached and shared by thousands of operations."""
    members: dict[str, Any] = {"name": parameter.name, "in": parameter.location, "description": parameter.description}
    if parameter.location == "path":
        members["required"] = True
    return members | {"type": parameter.type, "uniqueItems": True}


def _reference(name: str) -> Schema:
    return {"type": "string"} if name == TEXT else {"$ref": DEFINITIONS + name}


# -- from version 3 to version 2 ---------------------------------------------------------------------------------


def _to_v2(schema: dict[str, Any]) -> dict[str, Any]:
    """The schema of a kind or message in Swagger 2.0."""
    if schema.get(UNKNOWN_FIELDS):  # kubectl would refuse the fields that are not declared
        return {**OPEN, GVK: schema[GVK]}
    return _to_swagger_schema(schema)


def _to_swagger_schema(schema: dict[str, Any], depth: int = 0) -> dict[str, Any]:
    """Convert an OpenAPI v3 schema to Swagger 2.0, dropping unsupported keywords."""
    if depth > DEPTH_MAX:
        return {}
    if "$ref" in schema:
        return {**schema, "$ref": schema["$ref"].replace(REFERENCE, DEFINITIONS)}
    referred = [member for member in schema.get("allOf", ()) if "$ref" in member]
    result = {name: value for name, value in schema.items() if name not in JUNCTORS}
    if referred:
        return {**_to_swagger_schema(referred[0]), **result}
    # Drop the type and members, or kubectl would reject the nulls and unknown fields that the schema allows. It also
    # rejects the whole document if an array has no items.
    if result.pop("nullable", False) or (
        result.get(UNKNOWN_FIELDS) and result.get("type") in (None, "object", "array")
    ):
        for name in ("type", "items", "properties"):
            result.pop(name, None)
    for name in ("items", "additionalProperties"):
        if isinstance(result.get(name), dict):
            result[name] = _to_swagger_schema(result[name], depth + 1)
    if "properties" in result:
        result["properties"] = {
            name: _to_swagger_schema(value, depth + 1) for name, value in result["properties"].items()
        }
    return result


# -- binary ------------------------------------------------------------------------------------------------------


def _binary(part: Part) -> bytes:
    """Serialize paths and definitions as a protobuf ``Document``."""
    message = pb.Document()
    for path, operations in part.paths.items():
        item = message.paths.path.add(name=path).value
        for verb, operation in operations.items():
            _fill_operation(getattr(item, verb), operation)
    _add_schemas(message.definitions.additional_properties, part.definitions)
    return message.SerializeToString()


def _fill_operation(message: pb.Operation, operation: Mapping[str, Any]) -> None:
    message.description = operation["description"]
    message.operation_id = operation["operationId"]
    for name in ("tags", "consumes", "produces", "schemes"):
        getattr(message, name).extend(operation[name])
    for parameter in operation.get("parameters", ()):
        entry = message.parameters.add().parameter
        if parameter["in"] == "body":
            plain = {name: value for name, value in parameter.items() if name != "schema"}
            entry.body_parameter.MergeFrom(pb.BodyParameter(**plain, schema=_schema(parameter["schema"])))
        else:
            target = getattr(entry.non_body_parameter, f"{parameter['in']}_parameter_sub_schema")
            for name, value in parameter.items():
                setattr(target, _snake(name), value)
    for code, definition in operation["responses"].items():
        response = message.responses.response_code.add(name=code).value.response
        response.description = definition["description"]
        if "schema" in definition:
            response.schema.schema.CopyFrom(_schema(definition["schema"]))
    _add_extensions(message, operation)


def _schema(schema: Mapping[str, Any]) -> pb.Schema:
    message = pb.Schema()
    for name, value in schema.items():
        if name == "$ref":
            message._ref = value
        elif name == "type":
            message.type.value.append(value)
        elif name == "properties":
            _add_schemas(message.properties.additional_properties, value)
        elif name == "items":
            message.items.schema.append(_schema(value))
        elif name == "additionalProperties" and isinstance(value, bool):
            message.additional_properties.boolean = value
        elif name == "additionalProperties":
            message.additional_properties.schema.CopyFrom(_schema(value))
        elif name in ("default", "example"):
            getattr(message, name).yaml = json.dumps(value)
        elif name == "enum":
            message.enum.extend(pb.Any(yaml=json.dumps(item)) for item in value)
        elif name == "required":
            message.required.extend(value)
        elif (field := _snake(name)) in pb.Schema.DESCRIPTOR.fields_by_name:
            setattr(message, field, value)
    _add_extensions(message, schema)
    return message


def _add_schemas(named_schemas: RepeatedCompositeFieldContainer[pb.NamedSchema], schemas: Mapping[str, Any]) -> None:
    for name, schema in schemas.items():
        named_schemas.add(name=name, value=_schema(schema))


def _add_extensions(message: Any, data: Mapping[str, Any]) -> None:
    for name, value in data.items():
        if name.startswith("x-"):
            message.vendor_extension.add(name=name, value=pb.Any(yaml=json.dumps(value)))


@lru_cache(maxsize=128)
def _snake(name: str) -> str:
    """Convert a camelCase name to snake_case."""
    return re.sub("[A-Z]", lambda match: f"_{match[0].lower()}", name)
