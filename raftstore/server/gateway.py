"""etcd's JSON gateway: serves the rpcs to clients that use HTTP/1 and JSON, for example as ``POST /v3/kv/range``.

Messages use protobuf's JSON mapping with the original field names: bytes in base64, 64-bit integers as strings. An rpc
with a response stream sends one line ``{"result": ...}`` per message. The gateway calls the handlers of the gRPC server
with the same encoded messages.
"""

import asyncio
import inspect
import json
from collections.abc import AsyncIterator, Callable, Sequence
from http import HTTPStatus
from typing import Any, NoReturn

import grpc
from aiohttp import StreamReader, web
from google.protobuf import descriptor_pool, json_format, message_factory
from google.protobuf.message import Message

from knarr.raftstore.member import Member
from knarr.raftstore.server.gateway_paths import RPCS
from knarr.raftstore.server.http import Pages
from knarr.raftstore.server.json_values import JsonValues
from knarr.rpc import http2
from knarr.rpc.http2 import Aborted
from knarr.rpc.http2.headers import Head

_HTTP_STATUS = {
    grpc.StatusCode.CANCELLED: 408,
    grpc.StatusCode.INVALID_ARGUMENT: 400,
    grpc.StatusCode.DEADLINE_EXCEEDED: 504,
    grpc.StatusCode.NOT_FOUND: 404,
    grpc.StatusCode.ALREADY_EXISTS: 409,
    grpc.StatusCode.PERMISSION_DENIED: 403,
    grpc.StatusCode.UNAUTHENTICATED: 401,
    grpc.StatusCode.RESOURCE_EXHAUSTED: 429,
    grpc.StatusCode.FAILED_PRECONDITION: 400,
    grpc.StatusCode.ABORTED: 409,
    grpc.StatusCode.OUT_OF_RANGE: 400,
    grpc.StatusCode.UNIMPLEMENTED: 501,
    grpc.StatusCode.UNAVAILABLE: 503,
}
"""The HTTP status for each gRPC status code. Codes that are not listed become 500."""

_INLINE_BYTES_MAX = 64 * 1024
"""The largest response that is converted to JSON on the event loop. Larger ones would delay Raft heartbeats."""

_METADATA_PREFIX = "grpc-metadata-"


def http_server(member: Member, grpc_server: http2.Server) -> web.Server:
    """Create the server for HTTP/1 connections to the client port of ``member``."""
    pages = Pages(member, grpc_server)
    gateway = Gateway(lambda path: grpc_server.find(Head(path, (), None, 200)), grpc_server.receive_bytes_max)

    async def respond(request: web.BaseRequest) -> web.StreamResponse:
        return await (gateway if request.path.startswith(("/v3/", "/v3beta/")) else pages).handle_request(request)

    return web.Server(respond, handler_cancellation=True, access_log=None)


class Gateway:
    """Maps request paths to rpcs and calls their handlers."""

    def __init__(self, find: Callable[[str], Any], message_bytes_max: int) -> None:
        """Create the gateway. ``find`` must return the gRPC handler for a path such as ``/service/method``."""
        self._find = find
        self._message_bytes_max = message_bytes_max

    async def handle_request(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handle a request whose path is ``/v3/...``."""
        rpc = RPCS.get(request.path.split("/", 2)[2])
        if rpc is None:
            return web.Response(status=404, text="Not Found\n")
        if request.method != "POST":
            return web.Response(status=405, text="Method Not Allowed\n")
        if "Origin" in request.headers:  # any web page could send requests to a store on the user's host
            return web.Response(status=403, text="web pages may not use this store\n")
        service, _, method = rpc.partition("/")
        types = descriptor_pool.Default().FindServiceByName(service).methods_by_name[method]
        exchange = _Exchange(request, self._find(f"/{rpc}"), message_factory.GetMessageClass(types.output_type))
        messages = _messages(
            request.content, message_factory.GetMessageClass(types.input_type), self._message_bytes_max
        )
        try:
            return await exchange.run(messages)
        except Aborted as refused:
            return await exchange.refuse(refused)


class _Exchange:
    """One request and its response. Implements the parts of ``grpc.aio.ServicerContext`` that the handlers use."""

    def __init__(self, request: web.BaseRequest, handler: grpc.RpcMethodHandler, response_type: type[Message]) -> None:
        self._request = request
        self._handler = handler
        self._response_type = response_type
        self._stream: web.StreamResponse | None = None

    async def run(self, messages: AsyncIterator[Message]) -> web.StreamResponse:
        """Call the handler and return its response. Raises Aborted."""
        first = await anext(messages, None)
        decode = self._handler.request_deserializer
        behavior = _behavior(self._handler)
        if self._handler.request_streaming:
            request: Any = _convert_requests(first, messages, decode)
        else:
            request = decode(first.SerializeToString() if first else b"")
        if not self._handler.response_streaming:
            body = await self._encode_json(await behavior(request, self))
            return web.Response(body=body, content_type="application/json")
        if inspect.isasyncgenfunction(behavior):
            async for message in behavior(request, self):
                await self.write(message)
        else:
            await behavior(request, self)
        return await self._start_stream()

    async def refuse(self, refused: Aborted) -> web.StreamResponse:
        """Send an error in etcd's JSON format. If a stream has already started, the error becomes its last line."""
        code = refused.code.value[0]
        text = refused.text
        status = HTTPStatus(_HTTP_STATUS.get(refused.code, 500))
        if self._stream is None:
            body = _dump({"error": text, "code": code, "message": text})
            return web.Response(body=body, status=status, content_type="application/json")
        error = {"grpc_code": code, "http_code": status, "message": text, "http_status": status.phrase}
        await self._stream.write(_dump({"error": error}) + b"\n")
        return self._stream

    async def _start_stream(self) -> web.StreamResponse:
        if self._stream is None:
            self._stream = web.StreamResponse(headers={"Content-Type": "application/json"})
            await self._stream.prepare(self._request)
        return self._stream

    async def _encode_json(self, message: Any) -> bytes:
        serialize = self._handler.response_serializer

        data: bytes = serialize(message) if serialize else message
        if len(data) <= _INLINE_BYTES_MAX:
            return _to_json(self._response_type, data)
        return await asyncio.to_thread(_to_json, self._response_type, data)

    # -- grpc.aio.ServicerContext --------------------------------------------------------------------------------

    def invocation_metadata(self) -> list[tuple[str, str]]:
        """Return the Authorization header and any ``Grpc-Metadata-*`` headers as gRPC metadata."""
        headers = [(name.lower(), value) for name, value in self._request.headers.items()]
        return [
            (name.removeprefix(_METADATA_PREFIX), value)
            for name, value in headers
            if name == "authorization" or name.startswith(_METADATA_PREFIX)
        ]

    def auth_context(self) -> dict[str, list[bytes]]:
        """Return no TLS identity. As in etcd, the JSON gateway does not identify users by their certificates."""
        return {}

    async def abort(
        self, code: grpc.StatusCode, details: str = "", trailing_metadata: Sequence[tuple[str, str]] = ()
    ) -> NoReturn:
        """End the call with a status."""
        raise Aborted(code, details)

    async def write(self, message: Message) -> None:
        """Send one message of a response stream."""
        stream = await self._start_stream()
        await stream.write(b'{"result":%b}\n' % await self._encode_json(message))


def _behavior(handler: grpc.RpcMethodHandler) -> Any:
    return handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream


def _to_json(kind: type[Message], data: bytes) -> bytes:
    return _dump(json_format.MessageToDict(kind.FromString(data), preserving_proto_field_name=True))


def _dump(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


async def _convert_requests(
    first: Message | None, rest: AsyncIterator[Message], decode: Callable[[bytes], object]
) -> AsyncIterator[Any]:
    """Convert a stream of requests to the form that the handler expects."""
    if first is not None:
        yield decode(first.SerializeToString())
    async for message in rest:
        yield decode(message.SerializeToString())


async def _messages(body: StreamReader, kind: type[Message], bytes_max: int) -> AsyncIterator[Message]:
    """Parse the messages of a request body. Invalid data after a valid message is ignored, as in etcd.

    Raises Aborted if the body begins with invalid data, or for a message larger than ``bytes_max``.
    """
    has_valid = False
    try:
        async for value in _values(body, 2 * bytes_max):
            if not isinstance(value, dict | None):
                raise ValueError(f"{value!r} is not an object")
            message = json_format.ParseDict(value or {}, kind(), ignore_unknown_fields=True)
            _check_size(message.ByteSize(), bytes_max)
            yield message
            has_valid = True
    except (ValueError, RecursionError, json_format.Error) as err:
        if not has_valid:
            text = f"the request is not a JSON {kind.DESCRIPTOR.name}: {err}"
            raise Aborted(grpc.StatusCode.INVALID_ARGUMENT, text) from err


async def _values(body: StreamReader, length_max: int) -> AsyncIterator[Any]:
    """Parse the JSON values of a request body. Raises ValueError for invalid JSON."""
    values = JsonValues()
    async for data in body.iter_any():
        for value in values.feed(data):
            yield value
        _check_size(len(values), length_max)
    for value in values.end():
        yield value


def _check_size(size: int, bytes_max: int) -> None:
    if size > bytes_max:
        text = f"grpc: received message larger than max ({size} vs. {bytes_max})"
        raise Aborted(grpc.StatusCode.RESOURCE_EXHAUSTED, text)
