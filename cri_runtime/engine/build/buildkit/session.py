"""A client's session: a connection on which the client is the gRPC server, and offers files, secrets and agents."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote_plus

import grpc
from google.protobuf.message import Message

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet, gather
from knarr.cri_runtime.engine.errors import BadRequest
from knarr.protos.buildkit import buildkit_pb2 as bk
from knarr.protos.knarr import images_pb2 as pb
from knarr.rpc.http2.channel import PING_INTERVAL_S, PING_TIMEOUT_S, Channel, Stream
from knarr.rpc.http2.client_connection import ClientConnection
from knarr.streams.transport import send, send_eof

ID_HEADER = "x-docker-expose-session-uuid"
KEY_HEADER = "x-docker-expose-session-sharedkey"
"""The header that identifies the client's build directory across sessions."""
WAIT_S = 30.0
"""How many seconds a build waits for the client to open its BuildKit session."""
_CHUNK_BYTES = 64 << 10
_ABSENT = (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.UNIMPLEMENTED)

_sessions: dict[str, asyncio.Future[Session]] = {}
"""A future for each open or awaited session, by session ID."""


class Session(Channel):
    """A gRPC channel to one client. Calls raise AioRpcError."""

    def __init__(self, caller: ClientConnection | None, shared_key: str = "") -> None:
        """``caller`` is None for a build without a session."""
        super().__init__("client")
        self._session_caller = caller
        self.shared_key = shared_key

    async def _connect(self) -> ClientConnection:
        if self._session_caller is None or not self._session_caller.is_open:
            raise ConnectionError("the client has no session")
        return self._session_caller

    @contextmanager
    def stream(self, method: str, message: type[Any], **options: Iterable[str]) -> Iterator[Stream]:
        """Open a bidirectional gRPC stream to the client, sending ``options`` as call metadata."""
        metadata: list[tuple[str, str]] = []
        for name, values in options.items():
            key = name.replace("_", "-")
            texts = list(values)
            if not all(text.isascii() and text.isprintable() for text in texts):
                metadata = [*metadata, (f"{key}-encoded", "1")]
                texts = list(map(quote_plus, texts))
            metadata += [(key, text) for text in texts]
        stream = Stream(self, method, message.SerializeToString, message.FromString, None, metadata=metadata)
        try:
            yield stream
        finally:
            stream.cancel()

    async def maybe_secret(self, name: str) -> bytes | None:
        """Return the value of a secret, or None if the client does not provide it."""
        response = await self._maybe_call("/moby.buildkit.secrets.v1.Secrets/GetSecret", name, bk.Bytes)
        return None if response is None else response.data

    async def maybe_login(self, registry: str) -> pb.Auth | None:
        """Return the client's credentials for a registry. ``registry`` is spelled as in image names."""
        host = "registry-1.docker.io" if registry == "docker.io" else registry
        response = await self._maybe_call("/moby.filesync.v1.Auth/Credentials", host, bk.Credentials)
        if response is None or not response.secret:
            return None
        if response.username:
            return pb.Auth(username=response.username, password=response.secret)
        return pb.Auth(identity_token=response.secret)

    async def has_agent(self, name: str) -> bool:
        """Whether the client provides an SSH agent."""
        return await self._accepts("/moby.sshforward.v1.SSH/CheckAgent", name)

    async def has_policy(self) -> bool:
        """Return whether the client has configured a BuildKit source policy."""
        # buildx offers this service even without a policy. An empty request fails only if there is a policy.
        return not await self._accepts("/moby.buildkit.v1.sourcepolicy.policysession.PolicyVerifier/CheckPolicy", "")

    @asynccontextmanager
    async def agent(self, name: str, path: Path) -> AsyncIterator[None]:
        """Serve a socket at ``path`` that forwards to one of the client's SSH agents, during the block."""

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            options = {"buildkit.ssh.id": [name]}
            with (
                suppress(OSError, grpc.aio.AioRpcError),  # the command sees its connection close
                self.stream("/moby.sshforward.v1.SSH/ForwardAgent", bk.Bytes, **options) as stream,
            ):
                await stream.write(bk.Bytes())  # begins the call before two tasks use it
                await gather([_to_client(reader, stream), _from_client(stream, writer)])

        async with TaskSet() as connections:
            with closing(await asyncio.start_unix_server(accept_into(connections, serve), path)):
                yield

    async def _accepts(self, method: str, name: str) -> bool:
        try:
            return await self._maybe_call(method, name, bk.Empty) is not None
        except grpc.aio.AioRpcError as err:
            if err.code() is grpc.StatusCode.UNKNOWN:
                return False
            raise

    async def _maybe_call[M: Message](self, method: str, name: str, response_type: type[M]) -> M | None:
        if self._session_caller is None:
            return None
        try:
            response: M = await self.unary_unary(method, bk.Id.SerializeToString, response_type.FromString)(
                bk.Id(id=name)
            )
            return response
        except grpc.aio.AioRpcError as err:
            if err.code() in _ABSENT:
                return None
            raise


async def _to_client(reader: asyncio.StreamReader, stream: Stream) -> None:
    while data := await reader.read(_CHUNK_BYTES):
        await stream.write(bk.Bytes(data=data))
    await stream.done_writing()


async def _from_client(stream: Stream, writer: asyncio.StreamWriter) -> None:
    async for message in stream:
        await send(writer, message.data)
    send_eof(writer)


async def find(session_id: str) -> Session:
    """Wait for a session. Raises BadRequest."""
    if not session_id:
        return Session(None)
    waiting = _sessions.setdefault(session_id, asyncio.get_running_loop().create_future())
    await asyncio.wait([waiting], timeout=WAIT_S)
    if not waiting.done():
        _sessions.pop(session_id, None)
        raise BadRequest(f"no active session for {session_id}")
    return waiting.result()


async def serve_session(headers: Mapping[str, str], transport: Any, chunks: AsyncIterator[bytes]) -> None:
    """Make a session available to builds until its connection closes. ``chunks`` is the data from the client."""
    session_id = headers.get(ID_HEADER, "")
    caller = ClientConnection(PING_INTERVAL_S, PING_TIMEOUT_S)
    waiting = _sessions.setdefault(session_id, asyncio.get_running_loop().create_future())
    if waiting.done():
        raise BadRequest(f"session {session_id} already exists")
    waiting.set_result(Session(caller, headers.get(KEY_HEADER, "")))
    try:
        await run(caller, transport, chunks)
    finally:
        _sessions.pop(session_id, None)


async def run(protocol: asyncio.Protocol, transport: Any, chunks: AsyncIterator[bytes]) -> None:
    """Run one side of HTTP/2 on an upgraded connection. Flow control limits the buffered output."""
    protocol.connection_made(transport)
    try:
        async for chunk in chunks:
            protocol.data_received(chunk)
    finally:
        protocol.connection_lost(None)
