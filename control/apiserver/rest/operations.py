"""Describe the HTTP API's operations for the OpenAPI v2 and v3 documents.

Operation IDs, tags and parameters match Kubernetes, because code generators derive method names from them.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from typing import Any, NamedTuple

from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KNOWN, verbs_of
from knarr.control.api.openapi import GVK, SCALARS, Schema, list_name_of, message_name, name_of, schemas_of
from knarr.control.api.serialization.fields import descriptions, fields_of
from knarr.control.apiserver.objects.patching import CUSTOM_PATCHES
from knarr.control.apiserver.rest.bodies import PATCH_TYPES
from knarr.control.apiserver.rest.discovery import subresources_of
from knarr.control.apiserver.rest.negotiation import JSON, PROTOBUF, YAML
from knarr.control.apiserver.rest.paths import path_of, root_of
from knarr.control.apiserver.rest.verb_rules import RETURNED_WHEN_GONE
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import meta_v1_pb2 as meta

ANY = ("*/*",)
TEXT = ""
"""A placeholder schema name for plain text bodies."""


class Parameter(NamedTuple):
    """A path or query parameter. ``type`` is a JSON Schema type."""

    location: str
    name: str
    type: str
    description: str


@dataclass(frozen=True)
class Operation:
    """An OpenAPI operation. ``body`` and ``result`` are schema names, and ``codes`` lists the success status codes."""

    path: str
    method: str
    id: str
    tag: str
    description: str
    result: str
    produces: Sequence[str]
    consumes: Sequence[str] = ANY
    codes: Sequence[str] = ("200",)
    parameters: Sequence[Parameter] = ()
    body: str | None = None
    action: str = ""
    gvk: tuple[str, str, str] | None = None

    def common_members(self) -> dict[str, Any]:
        """Return the operation's fields that are identical in OpenAPI v2 and v3."""
        members: dict[str, Any] = {"description": self.description, "tags": [self.tag], "operationId": self.id}
        if self.gvk is not None:
            members["x-kubernetes-action"] = self.action
            members[GVK] = dict(zip(("group", "version", "kind"), self.gvk, strict=True))
        return members


class Verb(NamedTuple):
    """The HTTP mapping of an API verb.

    ``name`` is the prefix of the operation ID. ``options`` is the message class that defines the query parameters.
    """

    method: str
    name: str
    action: str
    description: str
    options: type[Any] | None = None
    codes: Sequence[str] = ("200",)


WATCH = "Watch for changes to the described resources: {}. Deprecated in favor of a list with the parameter watch."
VERBS = {
    "list": Verb("get", "list", "list", "List or watch {}.", meta.ListOptions),
    "create": Verb("post", "create", "post", "Create {}.", meta.CreateOptions, ("200", "201", "202")),
    "deletecollection": Verb("delete", "delete", "deletecollection", "Delete the selected {}.", meta.DeleteOptions),
    "get": Verb("get", "read", "get", "Read {}."),
    "update": Verb("put", "replace", "put", "Replace {}.", meta.UpdateOptions, ("200", "201")),
    "delete": Verb("delete", "delete", "delete", "Delete {}.", meta.DeleteOptions, ("200", "202")),
    "patch": Verb("patch", "patch", "patch", "Change some fields of {}.", meta.PatchOptions, ("200", "201")),
    "watch": Verb("get", "watch", "watch", WATCH, meta.ListOptions),
    "watchlist": Verb("get", "watch", "watchlist", WATCH, meta.ListOptions),
}
ON_COLLECTION = ("list", "create", "deletecollection", "watchlist")
STREAM_OPTIONS = {
    "exec": core.PodExecOptions,
    "attach": core.PodAttachOptions,
    "portforward": core.PodPortForwardOptions,
}
WITH_OWN_BODY = ("scale", "binding", "eviction", "token")
"""The subresources whose body has its own type, such as a Scale."""
PROXY_METHODS = ("get", "put", "post", "delete", "options", "head", "patch")
NOT_IN_QUERY = ("preconditions", "shardSelector", "sinceTime")
ONLY_FOR_WATCHES = ("watch", "allowWatchBookmarks")
MESSAGES = (meta.APIResourceList, meta.DeleteOptions, meta.Patch, meta.Status, meta.WatchEvent)
"""The request and response types that all API groups share."""
DISCOVERY_MESSAGES = (meta.APIGroup, meta.APIGroupList, meta.APIVersions)

NAME = Parameter("path", "name", "string", "The name of the object.")
NAMESPACE = Parameter("path", "namespace", "string", "The namespace of the objects.")
PATH = Parameter("path", "path", "string", "The path that the backend receives.")
PRETTY = Parameter(
    "query", "pretty", "string", "Whether JSON is indented. By default it is for curl, Wget and browsers."
)


def schemas_for(kinds: Sequence[Kind], others: Iterable[type[Any]] = ()) -> dict[str, Schema]:
    """Return the schemas needed by the operations on ``kinds``, and by the message classes in ``others``."""
    bodies = [_message_of(gvk) for kind in kinds for name, gvk, _ in subresources_of(kind) if name in WITH_OWN_BODY]
    lists = [kind for kind in kinds if "list" in verbs_of(kind)]
    return schemas_of(kinds, lists, [*bodies, *MESSAGES, *others])


def operations_of(kinds: Sequence[Kind]) -> Iterator[Operation]:
    """Yield the OpenAPI operations for ``kinds``, including the discovery endpoints of built-in group versions."""
    for kind in {kind.api_version: kind for kind in kinds if not kind.custom}.values():
        name = f"get{_title(kind.group)}{_title(kind.version)}APIResources"
        yield _discovery(root_of(kind), name, _tag(kind), meta.APIResourceList)
    for kind in kinds:
        yield from _operations_of_kind(kind)


def group_operations(kinds: Sequence[Kind]) -> Iterator[Operation]:
    """Yield the OpenAPI operations for /api, /apis and /apis/GROUP."""
    yield _discovery("/api", "getCoreAPIVersions", "core", meta.APIVersions)
    yield _discovery("/apis", "getAPIVersions", "apis", meta.APIGroupList)
    for group, kind in {kind.group: kind for kind in kinds if kind.group}.items():
        tag = _tag(kind).rpartition("_")[0]
        yield _discovery(f"/apis/{group}", f"get{_title(group)}APIGroup", tag, meta.APIGroup)


def _discovery(path: str, name: str, tag: str, message: type[Any]) -> Operation:
    types = (JSON, YAML, PROTOBUF)
    return Operation(f"{path}/", "get", name, tag, f"List what {path} serves.", message_name(message), types, types)


def _operations_of_kind(kind: Kind) -> Iterator[Operation]:
    verbs = [verb for verb in verbs_of(kind) if verb != "watch"]
    if "watch" in verbs_of(kind) and not kind.custom:  # Kubernetes omits these deprecated paths for custom kinds
        verbs += ["watch", "watchlist"]
    for verb in verbs:
        yield _operation(kind, verb)
        if kind.namespaced and verb in ("list", "watchlist"):
            yield _operation(kind, verb, all_namespaces=True)
    for name, gvk, subresource_verbs in subresources_of(kind):
        if name == "proxy" or name in STREAM_OPTIONS:
            yield from _connections(kind, name, gvk)
        else:
            yield from (_on_subresource(kind, verb, name, gvk) for verb in subresource_verbs)


def _operation(kind: Kind, verb_name: str, all_namespaces: bool = False) -> Operation:
    verb = VERBS[verb_name]
    is_collection = verb_name in ON_COLLECTION
    is_namespaced = kind.namespaced and not all_namespaces
    path = path_of(kind, "{namespace}" if is_namespaced else "", "" if is_collection else "{name}")
    if verb.name == "watch":
        path = path.replace(root_of(kind), f"{root_of(kind)}/watch", 1)

    prefix = "Collection" if verb_name == "deletecollection" else ""
    suffix = "List" if verb_name == "watchlist" else ""
    if all_namespaces:
        suffix += "ForAllNamespaces"
    parameters = [] if is_collection else [NAME]
    if is_namespaced:
        parameters.append(NAMESPACE)
    parameters += [PRETTY, *_query(verb.options)]
    if verb_name == "deletecollection":
        parameters += [option for option in _query(meta.ListOptions) if option.name not in ONLY_FOR_WATCHES]

    consumes, produces = _media_types(kind, verb_name)
    is_plural = is_collection and verb_name != "create"
    return Operation(
        path=path,
        method=verb.method,
        id=f"{verb.name}{_id_of(kind, is_namespaced, prefix)}{suffix}",
        tag=_tag(kind),
        description=verb.description.format(kind.plural if is_plural else f"one {kind.kind}"),
        result=_result(kind, verb_name),
        produces=produces,
        consumes=consumes,
        codes=verb.codes,
        parameters=parameters,
        body=_body(verb_name, name_of(kind)),
        action=verb.action,
        gvk=(kind.group, kind.version, kind.kind),
    )


def _on_subresource(kind: Kind, verb_name: str, name: str, gvk: tuple[str, str, str]) -> Operation:
    """Build the OpenAPI operation for a verb on a subresource."""
    verb = VERBS[verb_name]
    read = _operation(kind, "get")
    schema = message_name(_message_of(gvk)) if name in WITH_OWN_BODY else name_of(kind)
    operation = replace(
        _operation(kind, verb_name),
        path=f"{read.path}/{name}",
        id=f"{verb.name}{_id_of(kind, kind.namespaced)}{name.title()}",
        description=verb.description.format(f"the subresource {name} of one {kind.kind}"),
        result=schema,
        parameters=[*read.parameters, *_query(verb.options)],
        body=_body(verb_name, schema),
        gvk=gvk,
    )
    if name != "log":
        return operation
    parameters = [*read.parameters, *_query(core.PodLogOptions)]
    return replace(operation, result=TEXT, produces=("text/plain", *read.produces), parameters=parameters)


def _connections(kind: Kind, name: str, gvk: tuple[str, str, str]) -> Iterator[Operation]:
    """The operations of a subresource that connects the client to a container or a server."""
    read = _operation(kind, "get")
    in_path = [parameter for parameter in read.parameters if parameter.location == "path"]
    for method in PROXY_METHODS if name == "proxy" else ("get", "post"):
        operation = replace(
            read,
            path=f"{read.path}/{name}",
            method=method,
            id=f"connect{_id_of(kind, kind.namespaced, method.title())}{name.title()}",
            description=f"Connect to the subresource {name} of one {kind.kind}.",
            result=TEXT,
            produces=ANY,
            parameters=[*in_path, *_query(STREAM_OPTIONS.get(name))],
            action="connect",
            gvk=gvk,
        )
        yield operation
        if name == "proxy":
            path = f"{operation.path}/{{path}}"
            yield replace(operation, path=path, id=f"{operation.id}WithPath", parameters=[*in_path, PATH])


def _message_of(gvk: tuple[str, str, str]) -> type[Any]:
    group, version, kind = gvk
    return KNOWN.message_type(f"{group}/{version}".lstrip("/"), kind)


def _body(verb: str, schema: str) -> str | None:
    if verb in ("delete", "deletecollection"):
        return message_name(meta.DeleteOptions)
    if verb == "patch":
        return message_name(meta.Patch)
    return schema if verb in ("create", "update") else None


def _result(kind: Kind, verb: str) -> str:
    if verb == "list":
        return list_name_of(kind)
    if verb in ("watch", "watchlist"):
        return message_name(meta.WatchEvent)
    if verb == "deletecollection" or (verb == "delete" and kind.native not in RETURNED_WHEN_GONE):
        return message_name(meta.Status)
    return name_of(kind)


def _media_types(kind: Kind, verb: str) -> tuple[Sequence[str], Sequence[str]]:
    """Return an operation's request media types and response media types."""
    if kind.custom:
        return CUSTOM_PATCHES if verb == "patch" else (JSON, YAML), (JSON, YAML)
    produces = [JSON, YAML, PROTOBUF]
    if VERBS[verb].options is meta.ListOptions:
        produces.append(f"{JSON};stream=watch")
    return tuple(PATCH_TYPES) if verb == "patch" else ANY, produces


def _query(options: type[Any] | None) -> Sequence[Parameter]:
    return _parameters_by_message()[options] if options else ()


@cache
def _parameters_by_message() -> dict[type[Any], list[Parameter]]:
    """Return the query parameters defined by each options message, such as ListOptions."""
    texts = descriptions()
    of_verbs = {verb.options for verb in VERBS.values() if verb.options}
    messages: list[type[Any]] = [*of_verbs, core.PodLogOptions, *STREAM_OPTIONS.values()]
    parameters: dict[type[Any], list[Parameter]] = {message: [] for message in messages}
    for message in messages:
        for name, (_, field) in sorted(fields_of(message.DESCRIPTOR).members.items()):
            if name not in NOT_IN_QUERY:
                text = texts[f"{message.DESCRIPTOR.full_name}.{field.name}"]
                parameters[message].append(Parameter("query", name, SCALARS[field.scalar]["type"], text))
    return parameters


def _id_of(kind: Kind, is_namespaced: bool, infix: str = "") -> str:
    """Return the main part of an operation ID, such as ``AppsV1NamespacedDeployment``.

    ``infix`` follows the version.
    """
    scope = "Namespaced" if is_namespaced else ""
    return f"{_title(kind.group)}{_title(kind.version)}{infix}{scope}{kind.kind}"


def _tag(kind: Kind) -> str:
    """Return the OpenAPI tag of a kind, such as ``rbacAuthorization_v1``."""
    group = _title(kind.group)
    return f"{group[0].lower()}{group[1:]}_{kind.version}"


def _title(name: str) -> str:
    """Convert a group or version to CamelCase, such as ``RbacAuthorization`` for ``rbac.authorization.k8s.io``."""
    words = re.split("[.-]", name.removesuffix(".k8s.io") or "core")
    return "".join(word.capitalize() for word in words)
