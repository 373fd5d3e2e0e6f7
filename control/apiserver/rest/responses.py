"""Encodes objects, lists, tables and errors as HTTP responses, in the format that the client accepts."""

import json
import time
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate
from typing import Any

from aiohttp import web

from knarr.concurrency.offload import compute
from knarr.control.api import errors
from knarr.control.api.codec import to_envelope, to_json, to_yaml
from knarr.control.api.kind import Kind
from knarr.control.api.meta import ApiObject
from knarr.control.api.printers import default_in
from knarr.control.api.serialization.encode import encode
from knarr.control.api.status import to_status
from knarr.control.apiserver.objects.reader import Listing
from knarr.control.apiserver.rest.indentation import indent, wants_indentation
from knarr.control.apiserver.rest.json_cache import STORED, JsonCache, dumps
from knarr.control.apiserver.rest.negotiation import JSON, PROTOBUF, YAML, Form, negotiate
from knarr.control.apiserver.rest.tables import partial, row_of, table
from knarr.protos.k8s.meta_v1_pb2 import Status

PLAIN = Form()
"""The default response format, which is the full object as JSON."""
PARTIAL = b'"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/v1"'
STEP = 20
"""How many objects of a list are encoded before yielding to other requests."""
WARNINGS_MAX = 40
"""The maximum number of Warning headers. Python clients reject responses with more than 100 headers."""
WARNINGS_CHARS_MAX, WARNING_CHARS_MAX = 4096, 256
"""The maximum total length of a response's warnings, and the length to which each is cut if that total is exceeded."""


class JsonResponse(web.Response):
    """A response with compact JSON, which ``reformat`` adapts to the client."""

    def __init__(self, compact: bytes, status: int = 200, headers: Mapping[str, str] | None = None) -> None:
        self.compact = compact
        super().__init__(body=compact + b"\n", status=status, content_type=JSON, headers=headers)


def document(data: object, status: int = 200, headers: Mapping[str, str] | None = None) -> JsonResponse:
    """Build a JSON response."""
    return JsonResponse(dumps(data), status, headers)


def indented_document(data: object) -> web.Response:
    """Build a JSON response that is always indented."""
    return web.Response(body=indent(dumps(data)), content_type=JSON)


async def reformat(response: JsonResponse, accept: str, pretty: str, agent: str) -> None:
    """Convert the body to YAML, or indent it, if the request's Accept, ``pretty`` or User-Agent asks for that."""
    form = negotiate(accept)
    if form is not None and form.encoding == YAML:
        response.body = await compute(lambda text: to_yaml(json.loads(text)).encode(), response.compact)
        response.content_type = YAML
    elif wants_indentation(pretty, agent, accept):
        response.body = await compute(indent, response.compact)


def error_response(err: errors.ApiError) -> web.Response:
    """A Status body with the error's code, and a Retry-After header if the error has a delay."""
    headers = {}
    if err.details.retry_after_seconds:
        headers["Retry-After"] = str(err.details.retry_after_seconds)
    return document(status_json(err), err.code, headers)


def status_json(err: errors.ApiError) -> dict[str, Any]:
    """Convert an error to a Status in JSON form. As in Kubernetes, details are omitted for BadRequest."""
    status = to_status(err)
    if isinstance(err, errors.BadRequest):
        status.ClearField("details")
    return {"kind": "Status", "apiVersion": "v1", **encode(status)}


def success_response(kind: Kind, name: str, uid: str = "", code: int = 200) -> web.Response:
    """Build a response with a Success Status. As in Kubernetes, the ``code`` field is omitted if it is 200."""
    status = Status(status="Success", code=None if code == 200 else code)
    status.details.name = name
    status.details.group = kind.group
    status.details.kind = kind.plural
    status.details.uid = uid
    return document(to_json(status), code)


def stored_response(kind: Kind, obj: ApiObject, form: Form, include: str) -> web.Response:
    """Build the response for an unmodified stored object, using cached JSON if possible."""
    return JsonResponse(STORED.encode_object(obj)) if form == PLAIN else object_response(kind, obj, form, include)


def object_response(
    kind: Kind, obj: ApiObject, form: Form, include: str, code: int = 200, warnings: Sequence[str] = ()
) -> web.Response:
    """Build the response for a single object, with ``warnings`` as Warning headers."""
    if form.encoding == PROTOBUF:
        response = web.Response(body=to_envelope(obj), status=code, content_type=PROTOBUF)
    else:
        response = document(_object(kind, obj, form, include), code)
    warn(response, warnings)
    return response


def warn(response: web.StreamResponse, warnings: Sequence[str]) -> None:
    """Add warnings as headers, which clients show to their users."""
    if sum(map(len, warnings)) > WARNINGS_CHARS_MAX:
        cut = [text[:WARNING_CHARS_MAX] for text in warnings]
        warnings = [text for text, end in zip(cut, accumulate(map(len, cut)), strict=True) if end <= WARNINGS_CHARS_MAX]
    for text in warnings[:WARNINGS_MAX]:
        response.headers.add("Warning", f"299 - {json.dumps(text)}")


def _object(kind: Kind, obj: ApiObject, form: Form, include: str) -> dict[str, Any]:
    if form.transform == "Table" and isinstance(obj, kind.message):
        version = {"resourceVersion": obj.metadata.resourceVersion}
        return table(kind, [obj], time.time(), include, version)
    return partial(obj) if form.transform else to_json(obj)


async def list_response(kind: Kind, page: Listing, form: Form, include: str, texts: JsonCache = STORED) -> web.Response:
    """Build a list response. Objects are encoded in batches, so that a long list does not block other requests.

    Pass an empty cache as ``texts`` if the objects differ from their stored versions.
    """
    metadata: dict[str, Any] = {"resourceVersion": str(page.revision)}
    if page.continue_token:
        metadata["continue"] = page.continue_token
    if page.remaining:
        metadata["remainingItemCount"] = page.remaining
    if form.encoding == PROTOBUF:
        return web.Response(body=await _list_envelope(kind, page, metadata), content_type=PROTOBUF)
    if form.transform == "Table":
        now = time.time()
        head = table(kind, [], now, include, metadata)
        default = default_in(kind, page.items)
        rows = await _map_in_steps(page.items, lambda obj: _row(kind, obj, now, include, default, texts))
        return JsonResponse(_with_parts(head, "rows", rows))
    if form.transform:
        type_meta = {"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1"}
        parts = await _map_in_steps(page.items, lambda obj: dumps(partial(obj)))
        return JsonResponse(_with_parts({**type_meta, "metadata": metadata}, "items", parts))
    type_meta = {"kind": kind.custom.list_kind if kind.custom else f"{kind.kind}List", "apiVersion": kind.api_version}
    # The items of a custom kind have apiVersion and kind, unlike those of a built-in one.
    if form.encoding == YAML:
        items = await _map_in_steps(page.items, to_json if kind.custom else encode)
        data = {**type_meta, "metadata": metadata, "items": items}
        return web.Response(body=(await compute(to_yaml, data)).encode(), content_type=YAML)
    parts = await _map_in_steps(page.items, texts.encode_object if kind.custom else texts.of)
    return JsonResponse(_with_parts({**type_meta, "metadata": metadata}, "items", parts))


def _row(kind: Kind, obj: ApiObject, now_s: float, include: str, default: str, texts: JsonCache) -> bytes:
    """Encode an object as a Table row, reusing the cached JSON of its metadata if possible."""
    if include in ("Object", "None"):
        return dumps(row_of(kind, obj, now_s, include, default))
    row = dumps(row_of(kind, obj, now_s, "None", default))
    return b'%b,"object":{%b,"metadata":%b}}' % (row[:-1], PARTIAL, texts.of(obj, "metadata"))


async def _map_in_steps[T](objects: Sequence[Any], convert: Callable[[Any], T]) -> list[T]:
    """The result of ``convert`` for each object, computed in steps so that other requests can run."""

    def step(at: int) -> list[T]:
        return [convert(obj) for obj in objects[at : at + STEP]]

    return [part for at in range(0, len(objects), STEP) for part in await compute(step, at)]


def _with_parts(head: dict[str, Any], name: str, parts: Sequence[bytes]) -> bytes:
    """Encode ``head`` as JSON, adding the already encoded ``parts`` as an array under the key ``name``."""
    head.pop(name, None)
    return b'%b,"%b":[%b]}' % (dumps(head)[:-1], name.encode(), b",".join(parts))


async def _list_envelope(kind: Kind, page: Listing, metadata: dict[str, Any]) -> bytes:
    """Encode a list in Kubernetes' protobuf format."""
    head = kind.list_message()
    for name, value in metadata.items():
        setattr(head.metadata, name, value)
    # The items can be encoded separately, because protobuf merges concatenated messages.
    parts = _map_in_steps(page.items, lambda obj: kind.list_message(items=[obj]).SerializeToString(deterministic=True))
    return to_envelope(head, b"".join(await parts))
