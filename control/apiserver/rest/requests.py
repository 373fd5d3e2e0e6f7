"""Parse the parts of an HTTP request other than its path: selectors, options, and the object in the body."""

from dataclasses import replace
from typing import Any

from aiohttp import web

from knarr.concurrency.offload import compute
from knarr.control.api import errors
from knarr.control.api.codec import DecodeError, from_envelope, from_json
from knarr.control.api.formats.selector_parser import name_selector
from knarr.control.api.formats.times import parse_rfc3339
from knarr.control.api.kind import Kind
from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.decode import TYPE
from knarr.control.api.serialization.scalars import JSON
from knarr.control.apiserver.admission import warnings
from knarr.control.apiserver.objects.deletion import ORPHAN_BY_DEFAULT, ORPHANING_KINDS
from knarr.control.apiserver.objects.reader import Selection, select
from knarr.control.apiserver.objects.registry import DeleteOptions
from knarr.control.apiserver.objects.type_errors import syntax_error_message, type_error_message
from knarr.control.apiserver.rest import bodies
from knarr.control.apiserver.rest.connections import body_of
from knarr.control.apiserver.rest.negotiation import PROTOBUF
from knarr.control.apiserver.rest.options import delete_options, flag, int_parameter, queried_delete_options
from knarr.control.apiserver.rest.paths import Target
from knarr.protos.k8s.meta_v1_pb2 import DeleteOptions as DeleteOptionsMessage
from knarr.protos.knarr import stream_pb2 as stream


async def selection(request: web.Request, target: Target) -> Selection:
    """Build the Selection for a request's path and selectors. Raises BadRequest."""
    query = request.query
    fields = query.get("fieldSelector", "")
    if target.name:
        fields = f"{fields},{name_selector(target.name)}".lstrip(",")
    return await compute(select, target.kind, target.namespace, query.get("labelSelector", ""), fields)


async def read_body(request: web.Request, kind: Kind, message: type[Any]) -> bodies.Body:
    """Decode the object in the request body, and collect any warnings for the response. Raises BadRequest."""
    content_type = request.headers.get("Content-Type", "")
    validation = request.query.get("fieldValidation", "Warn")
    body = await compute(bodies.decode_object, kind, message, await body_of(request), content_type, validation)
    for warning in body.warnings:
        warnings.add(warning)
    return body


def check_name(target: Target, obj: ApiObject) -> None:
    """Raise BadRequest unless the object's name matches the name in the URL path."""
    if not obj.metadata.name:
        message = "was undeterminable: name must be provided"
        raise errors.BadRequest(f"the name of the object ({target.name} based on URL) {message}")
    if obj.metadata.name != target.name:
        raise errors.BadRequest(
            f"the name of the object ({obj.metadata.name}) does not match the name on the URL ({target.name})"
        )


async def read_delete_options(request: web.Request, kind: Kind) -> DeleteOptions:
    """Read the delete options from the request body, or else from the query. Raises BadRequest or Invalid."""
    data = await body_of(request)
    type_ = bodies.media_type(request.headers.get("Content-Type", ""))
    options = await compute(_decode_options, data, type_) if data else queried_delete_options(request.query)
    if options.propagation or kind.native not in ORPHANING_KINDS:
        return options
    if kind.native == "Job":
        warnings.add(
            "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove "
            "them or set propagationPolicy=Orphan to suppress this warning"
        )
    return replace(options, propagation=ORPHAN_BY_DEFAULT)


def _decode_options(data: bytes, type_: str) -> DeleteOptions:
    content: JSON = None
    try:
        if type_ == PROTOBUF:
            sent = from_envelope(data, DeleteOptionsMessage, is_foreign=True)
            return delete_options(bodies.expect(DeleteOptionsMessage, sent))
        content = bodies.parse_body(data, type_) or {}
        return delete_options(from_json(content, DeleteOptionsMessage, unknown=[]))
    except DecodeError as err:
        path, text = err.errors[0]
        if content is None and type_ != PROTOBUF:
            raise errors.BadRequest(
                f"couldn't get version/kind; json parse error: {syntax_error_message(data)}"
            ) from err
        is_type_error = path and path not in TYPE
        raise errors.BadRequest(
            type_error_message(content, DeleteOptionsMessage, path) if is_type_error else text
        ) from err


def program_of(request: web.Request) -> str:
    """Return a request's field manager. It defaults to the User-Agent's product name, except for server-side apply."""
    manager = request.query.get("fieldManager", "")
    is_apply = bodies.media_type(request.headers.get("Content-Type", "")) == "application/apply-patch+yaml"
    return manager if manager or is_apply else request.headers.get("User-Agent", "").partition("/")[0][:128]


def container_ref(request: web.Request, target: Target) -> stream.ContainerRef:
    """Return a reference to the requested container. An empty container name selects the pod's default container."""
    container = request.query.get("container", "")
    return stream.ContainerRef(namespace=target.namespace, pod=target.name, container=container)


def requested_streams(request: web.Request) -> dict[str, bool]:
    """Which streams an exec or attach opens."""
    return {name: flag(request.query, name) for name in ("stdin", "stdout", "stderr", "tty")}


def stream_options(request: web.Request, target: Target) -> dict[str, JSON]:
    """The options of an exec, attach, port forwarding or proxy request, for policies and webhooks."""
    query = request.query
    ports = [port for text in query.getall("ports", ()) for port in text.split(",")]
    return {
        **requested_streams(request),
        "container": query.get("container", ""),
        "command": query.getall("command", []),
        "ports": [int(port) for port in ports if port.isdecimal() and len(port) <= 5],
        "path": "/" + request.path.partition(f"/{target.name}/proxy")[2].lstrip("/"),
    }


def log_request(request: web.Request, target: Target) -> stream.LogRequest:
    """Parse the query parameters of a pod log request. Raises BadRequest."""
    query = request.query
    log_options = stream.LogRequest(
        target=container_ref(request, target),
        follow=flag(query, "follow"),
        previous=flag(query, "previous"),
        timestamps=flag(query, "timestamps"),
        since_seconds=int_parameter(query, "sinceSeconds"),
        limit_bytes=int_parameter(query, "limitBytes"),
        stream=query.get("stream", ""),
    )
    if log_options.stream not in ("", "All", "Stdout", "Stderr"):
        raise errors.BadRequest(f"stream: {log_options.stream!r} is not one of All, Stdout and Stderr")
    if query.get("tailLines"):
        log_options.tail_lines = int_parameter(query, "tailLines")
        if log_options.stream not in ("", "All"):
            raise errors.BadRequest("tailLines and a specific stream are mutually exclusive")
    if query.get("restartCount"):  # the web UI sends this, and Kubernetes ignores it
        log_options.restart_count = int_parameter(query, "restartCount")
    if query.get("sinceTime"):
        try:
            seconds, nanos = parse_rfc3339(query["sinceTime"])
        except ValueError as err:
            raise errors.BadRequest(f"sinceTime: {err}") from err
        log_options.since_time_ns = seconds * 10**9 + nanos
    return log_options
