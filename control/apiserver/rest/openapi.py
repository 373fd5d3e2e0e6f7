"""Build the OpenAPI v3 documents, one for each API group and version."""

import hashlib
import json
from collections.abc import Sequence
from functools import cache, lru_cache
from http import HTTPStatus
from typing import Any

from knarr.concurrency.cpu_budget import check_budget, leave_loop
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import Kinds
from knarr.control.api.openapi import REFERENCE
from knarr.control.apiserver.rest.discovery import groups, kinds_in
from knarr.control.apiserver.rest.operations import TEXT, Operation, Parameter, operations_of, schemas_for
from knarr.installation.release import release

RELEASE = release()
"""The running knarr release. It is read at import time, because an upgrade may replace the files later."""


def document_paths(kinds: Kinds) -> list[str]:
    """The names of the documents: ``api/v1``, ``apis/apps/v1``, ..."""
    return ["api/v1", *(f"apis/{group}/{version}" for group, all_ in groups(kinds).items() for version in all_)]


def index(kinds: Kinds) -> dict[str, Any]:
    """Build the response to GET /openapi/v3."""
    return {
        "paths": {
            path: {"serverRelativeURL": f"/openapi/v3/{path}?hash={digest(kinds, path)}"}
            for path in document_paths(kinds)
        }
    }


def digest(kinds: Kinds, path: str) -> str:
    """Return the hash that clients use to cache an OpenAPI document. It is computed without building the document."""
    return _digest(kinds, path, kinds.age)


def document(kinds: Kinds, path: str) -> bytes | None:
    """Return the JSON body for GET /openapi/v3/PATH, or None if the path is unknown."""
    return _document(kinds, path, digest(kinds, path)) if path in document_paths(kinds) else None


def _kinds(kinds: Kinds, path: str) -> list[Kind]:
    parts = path.split("/")
    group, version = parts[1:3] if parts[0] == "apis" else ("", parts[1])
    return kinds_in(kinds, group, version)


@lru_cache(maxsize=1024)
def _digest(table: Kinds, path: str, age: int) -> str:
    check_budget(items=50)
    inputs = hashlib.sha256(f"{RELEASE} {path}".encode())
    for kind in _kinds(table, path):
        if kind.custom:
            inputs.update(f"{kind.kind} {kind.custom.list_kind} {kind.plural} {kind.namespaced}".encode())
            inputs.update(kind.custom.version.SerializeToString(deterministic=True))
    return inputs.hexdigest().upper()[:32]


@lru_cache(maxsize=256)
def _document(table: Kinds, path: str, digest: str) -> bytes:
    leave_loop()
    kinds = _kinds(table, path)
    paths: dict[str, dict[str, Any]] = {}
    for operation in operations_of(kinds):
        paths.setdefault(operation.path, {})[operation.method] = _operation(operation)
    spec = {
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": "v1"},
        "paths": paths,
        "components": {"schemas": schemas_for(kinds)},
    }
    return json.dumps(spec, separators=(",", ":")).encode()


def _operation(operation: Operation) -> dict[str, Any]:
    members = operation.common_members()
    if operation.parameters:
        members["parameters"] = [_parameter(parameter) for parameter in operation.parameters]
    if operation.body is not None:
        members["requestBody"] = {"content": _content(operation.consumes, operation.body)}
        if operation.method != "delete":
            members["requestBody"]["required"] = True
    content = _content(operation.produces, operation.result)
    responses = {code: {"description": HTTPStatus(int(code)).phrase, "content": content} for code in operation.codes}
    members["responses"] = responses | {"401": {"description": "Unauthorized"}}
    return members


@cache
def _parameter(parameter: Parameter) -> dict[str, Any]:
    """Convert a parameter to OpenAPI v3. The result is cached and shared by thousands of operations."""
    members: dict[str, Any] = {"name": parameter.name, "in": parameter.location, "description": parameter.description}
    if parameter.location == "path":
        members["required"] = True
    return members | {"schema": {"type": parameter.type, "uniqueItems": True}}


def _content(media_types: Sequence[str], name: str) -> dict[str, Any]:
    schema = {"type": "string"} if name == TEXT else {"$ref": REFERENCE + name}
    return {media_type: {"schema": schema} for media_type in media_types}
