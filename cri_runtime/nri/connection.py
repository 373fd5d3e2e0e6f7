"""The connection to one NRI plugin: ttrpc calls in both directions on one socket."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from knarr.concurrency.tasks import TaskGroup
from knarr.cri_runtime.nri.errors import CallFailed, PluginDisconnected
from knarr.cri_runtime.nri.frames import PLUGIN, REQUEST, RESPONSE, RUNTIME, Decoder, FrameError, Message, encode
from knarr.protos.cri import ttrpc_pb2 as ttrpc

READ_BYTES = 64 << 10
UNIMPLEMENTED, INVALID_ARGUMENT = 12, 3
CALLS_MAX = 16
"""The maximum number of concurrent requests from one plugin. Further requests wait in the socket."""
Handler = Callable[[bytes], Awaitable[bytes]]


class Connection:
    """A two-way ttrpc connection to an NRI plugin.

    ``handlers`` maps ``service/method`` to the handlers of incoming calls.
    """

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, handlers: Mapping[str, Handler]
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._handlers = handlers
        self._waiting: dict[int, asyncio.Future[ttrpc.Response]] = {}
        self._stream = -1  # a caller uses odd numbers
        self._closed = False

    async def call(self, service: str, method: str, payload: bytes, timeout_s: float) -> bytes:
        """Call the plugin, and return the payload of its response. Raises CallFailed, PluginDisconnected,
        TimeoutError."""
        if self._closed:
            raise PluginDisconnected("the plugin closed its connection")
        self._stream += 2
        stream = self._stream
        request = ttrpc.Request(service=service, method=method, payload=payload, timeout_nano=int(timeout_s * 1e9))
        waiting = self._waiting[stream] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(timeout_s):
                await self._send(Message(PLUGIN, stream, REQUEST, request.SerializeToString()))
                response: ttrpc.Response = await waiting
        except (OSError, FrameError) as err:
            raise PluginDisconnected(str(err)) from err
        finally:
            self._waiting.pop(stream, None)
        if response.status.code:
            raise CallFailed(response.status.code, response.status.message)
        return response.payload

    async def run(self) -> None:
        """Serve the connection until the plugin closes it, and then fail all pending calls with PluginDisconnected.

        Raises FrameError, DecodeError or OSError.
        """
        decoder = Decoder()
        limit = asyncio.Semaphore(CALLS_MAX)
        try:
            async with TaskGroup() as tasks:
                while data := await self._reader.read(READ_BYTES):
                    for message in decoder.feed(data):
                        if message.connection == PLUGIN and message.kind == RESPONSE:
                            self._on_response(message)
                        elif message.connection == RUNTIME and message.kind == REQUEST:
                            await limit.acquire()
                            task = tasks.create_task(self._serve(message))
                            task.add_done_callback(lambda _: limit.release())
        finally:
            self.close()

    def close(self) -> None:
        """Close the connection. Idempotent."""
        self._closed = True
        self._writer.close()
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_exception(PluginDisconnected("the plugin closed its connection"))

    def _on_response(self, message: Message) -> None:
        waiting = self._waiting.get(message.stream)
        if waiting is not None and not waiting.done():
            waiting.set_result(ttrpc.Response.FromString(message.payload))

    async def _serve(self, message: Message) -> None:
        request = ttrpc.Request.FromString(message.payload)
        name = f"{request.service}/{request.method}"
        response = ttrpc.Response()
        try:
            if name not in self._handlers:
                raise CallFailed(UNIMPLEMENTED, f"{name} is not implemented")
            response.payload = await self._handlers[name](request.payload)
        except CallFailed as err:
            response.status.code = err.code
            response.status.message = str(err)
        try:
            await self._send(Message(RUNTIME, message.stream, RESPONSE, response.SerializeToString()))
        except OSError:
            self.close()

    async def _send(self, message: Message) -> None:
        # The connection may be lost before ``run`` notices, and then uvloop refuses to write.
        if self._writer.is_closing():
            raise ConnectionResetError("the plugin closed its connection")
        self._writer.write(encode(message))
        await self._writer.drain()
