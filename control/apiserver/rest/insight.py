"""Serve the diagnostic RPCs of protos/knarr/insight.proto over HTTP, as ``GET /knarr/v1/NAME``.

The request fields are passed as query parameters, and the response is JSON. An example is
``/knarr/v1/history?kind=pods&namespace=default&name=web&withObjects=true``.
"""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from aiohttp import web
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.json_format import MessageToDict, ParseDict, ParseError
from google.protobuf.message import Message

from knarr.control.api import errors
from knarr.control.api.codec import to_json
from knarr.control.apiserver.diagnostics import insight
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.rest import responses
from knarr.protos.knarr import insight_pb2 as pb

if TYPE_CHECKING:
    from google._upb._message import FieldDescriptor as NativeFieldDescriptor

ROOT = "/knarr/v1/"
Handler = Callable[[Registry, User, Any], Awaitable[Message]]

ROUTES: dict[str, tuple[type[Message], Handler]] = {
    "moment": (pb.MomentRequest, insight.moment),
    "history": (pb.HistoryRequest, insight.versions),
    "changes": (pb.ChangesRequest, insight.writes),
    "why": (pb.WhyRequest, insight.why),
    "tree": (pb.TreeRequest, insight.tree),
    "trace": (pb.TraceRequest, insight.trace),
}

OBJECT = ("apiVersion", "kind", "namespace", "name")


async def handle(registry: Registry, user: User, request: web.Request, name: str) -> web.Response:
    """Handle one request. Raises ApiErrors."""
    if name not in ROUTES:
        raise errors.NotFound(f"{ROOT}{name[:40]} does not exist: the endpoints are {', '.join(ROUTES)}")
    if request.method not in ("GET", "HEAD"):
        raise errors.MethodNotAllowed(f"{ROOT}{name} can only be read")
    message, function = ROUTES[name]
    response = await function(registry, user, _read(request, message))
    return responses.document(_plain(registry, response))


def _read(request: web.Request, message: type[Message]) -> Message:
    """Parse the query parameters into a request message. Raises BadRequest."""
    fields = {field.json_name: field for field in message.DESCRIPTOR.fields}
    data: dict[str, Any] = {}
    for key in request.query:
        values = request.query.getall(key)
        if "object" in fields and key in OBJECT:
            data.setdefault("object", {})[key] = values[-1]
        elif key in fields:
            data[key] = values if fields[key].is_repeated else _value(fields[key], values[-1])
        else:
            raise errors.BadRequest(f"unknown parameter {key[:40]!r}")
    try:
        return ParseDict(data, message())
    except ParseError as err:
        raise errors.BadRequest(f"the query cannot be read: {err}") from err


def _value(field: FieldDescriptor | NativeFieldDescriptor, text: str) -> bool | str:
    return text in ("", "true", "1") if field.type == field.TYPE_BOOL else text


def _plain(registry: Registry, message: Message) -> dict[str, Any]:
    """Convert a response message to JSON, with embedded API objects in Kubernetes' JSON format."""
    contents: list[Any] = []
    for version in getattr(message, "versions", ()):
        if version.HasField("content"):
            name = version.content.type_url.rpartition("/")[2]
            contents.append(to_json(registry.feed.kinds.object_class(name).FromString(version.content.value)))
            version.ClearField("content")
        else:
            contents.append(None)
    document: dict[str, Any] = MessageToDict(message, always_print_fields_with_no_presence=True)
    for version, content in zip(document.get("versions", ()), contents, strict=False):
        if content is not None:
            version["content"] = content
    return document
