"""OpenAPI v3 of the served kinds: enough for kubectl's validation, explain and client-side apply. Pure.

Each kind has one path, whose parameters tell clients that the server supports fieldValidation and dryRun.
"""

import hashlib
import json
from functools import lru_cache
from typing import Any, NamedTuple

from knarr.control.api.kind import Kind
from knarr.control.api.kinds import Kinds
from knarr.control.api.openapi import GVK, REFERENCE, gvk_of, name_of, schemas_of
from knarr.control.apiserver.rest.discovery import groups, kinds_in
from knarr.control.apiserver.rest.paths import path_of

PARAMETERS = ("dryRun", "fieldManager", "fieldValidation")
"""The parameters of a write that clients look for."""


def document_paths(kinds: Kinds) -> list[str]:
    """The names of the documents: ``api/v1``, ``apis/apps/v1``, ..."""
    return ["api/v1", *(f"apis/{group}/{version}" for group, all_ in groups(kinds).items() for version in all_)]


def index(kinds: Kinds) -> dict[str, Any]:
    """GET /openapi/v3."""
    return {
        "paths": {
            path: {"serverRelativeURL": f"/openapi/v3/{path}?hash={digest(kinds, path)}"}
            for path in document_paths(kinds)
        }
    }


def digest(kinds: Kinds, path: str) -> str:
    """The hash of a document, by which clients cache it."""
    return _cached_document(kinds, path, _identity(kinds, path)).digest


def document(kinds: Kinds, path: str) -> bytes | None:
    """GET /openapi/v3/PATH as JSON text; None for a path that has no document."""
    return _cached_document(kinds, path, _identity(kinds, path)).text if path in document_paths(kinds) else None


def _kinds(kinds: Kinds, path: str) -> list[Kind]:
    parts = path.split("/")
    group, version = parts[1:3] if parts[0] == "apis" else ("", parts[1])
    return kinds_in(kinds, group, version)


def _identity(kinds: Kinds, path: str) -> tuple[int, ...]:
    """The identities of a document's kinds: a changed custom kind is a new object, though it equals the old one."""
    return tuple(id(kind) for kind in _kinds(kinds, path))


class Document(NamedTuple):
    """A document and its hash. It keeps its kinds alive, so that no other objects get their identities."""

    text: bytes
    digest: str
    kinds: list[Kind]


@lru_cache(maxsize=256)
def _cached_document(table: Kinds, path: str, identity: tuple[int, ...]) -> Document:
    kinds = _kinds(table, path)
    spec = {
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": "v1"},
        "paths": {path_of(kind, name="{name}"): _operations(kind) for kind in kinds},
        "components": {"schemas": schemas_of(kinds)},
    }
    text = json.dumps(spec, separators=(",", ":")).encode()
    return Document(text, hashlib.sha256(text).hexdigest().upper()[:32], kinds)


def _operations(kind: Kind) -> dict[str, Any]:
    parameters = [
        {"name": name, "in": "query", "schema": {"type": "string", "uniqueItems": True}} for name in PARAMETERS
    ]
    body = {"content": {"application/json": {"schema": {"$ref": REFERENCE + name_of(kind)}}}}
    shared = {GVK: gvk_of(kind), "responses": {"200": {"description": "OK", **body}}}
    return {
        "get": {"x-kubernetes-action": "get", **shared},
        "put": {"x-kubernetes-action": "put", "parameters": parameters, "requestBody": body, **shared},
        "patch": {"x-kubernetes-action": "patch", "parameters": parameters, "requestBody": body, **shared},
    }
