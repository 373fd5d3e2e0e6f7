"""Messages between nodes over TCP, delivered at most once and in order within a connection.

A frame is the size of its body (u32, big-endian) and the encrypted body: ``head size u32 | head | data``. The head is a
``knarr.raft.v1.StepRequest``. If its only message is a snapshot, the data is the snapshot's values. The first frame of
a connection identifies the sender and the receiver.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import closing

from google.protobuf.message import DecodeError

from knarr.concurrency.backoff import Backoff
from knarr.concurrency.cancellation import keep_cancellation
from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskGroup, TaskSet
from knarr.protos.knarr import raft_pb2 as pb
from knarr.raftstore.raft import wire
from knarr.raftstore.raft.message import Message
from knarr.raftstore.raft.types import MemberId
from knarr.raftstore.replicated.cryptors import BaseCryptor
from knarr.raftstore.wal.wal import Identity
from knarr.streams.transport import send, send_nowait

log = logging.getLogger(__name__)

FRAME_BYTES_MAX = 256 << 20
"""The maximum size of a frame, which also limits the size of a snapshot."""

WAITING_MAX = 4096
"""The maximum number of unsent messages to one node. Further messages are dropped."""

RECONNECTS = Backoff(0.05, 1.0)
"""The delays between connection attempts."""

Address = tuple[str, int]
Receive = Callable[[Message, bytes], None]
"""Called with each received message and the snapshot's data."""
Lost = Callable[[Message], None]
"""Called with each message that is known to be lost."""
Sent = Callable[[Message], None]
"""Called with each snapshot message that has been sent."""


class Peers:
    """The connections to the other nodes."""

    def __init__(
        self, identity: Identity, addresses: Mapping[MemberId, Address], cryptor: BaseCryptor, receive: Receive
    ) -> None:
        self._identity = identity
        self._cryptor = cryptor
        self._receive = receive
        self._outgoing = {id: _OutgoingConnection(self, id, address) for id, address in addresses.items()}
        self.on_lost: Lost = lambda _: None
        self.on_sent: Sent = lambda _: None

    def send(self, message: Message, data: bytes = b"") -> None:
        """Queue a message for sending, or drop it. Never blocks."""
        connection = self._outgoing.get(message.to)
        if connection is None or not connection.put(message, data):
            self.on_lost(message)

    async def run(self, address: Address, listening: asyncio.Future[None]) -> None:
        """Serve until canceled.

        ``listening`` completes when others can connect. Raises OSError if the address is unusable.
        """
        async with TaskSet() as incoming:
            with closing(await asyncio.start_server(accept_into(incoming, self._serve), *address)):
                listening.set_result(None)
                async with TaskGroup() as tasks:
                    for connection in self._outgoing.values():
                        tasks.create_task(connection.run(), name=f"to {connection.to:x}")

    def seal(self, request: pb.StepRequest, data: bytes = b"") -> bytes:
        """Encode and encrypt a frame."""
        head = request.SerializeToString()
        body = self._cryptor.encrypt(len(head).to_bytes(4, "big") + head + data)
        return len(body).to_bytes(4, "big") + body

    def handshake_request(self, to: MemberId) -> pb.StepRequest:
        """Return the first message of a connection, which identifies the sender and the receiver."""
        cluster, member = self._identity
        return pb.StepRequest(sender=pb.Identity(cluster_id=cluster, member_id=member), to=to)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await self._listen(reader)
        except asyncio.IncompleteReadError:
            pass  # the node has disconnected
        except (OSError, ValueError, DecodeError) as err:
            log.warning(
                "refused a connection",
                extra={"peer": writer.get_extra_info("peername"), "cause": str(err) or repr(err)},
            )

    async def _listen(self, reader: asyncio.StreamReader) -> None:
        self._check_greeting((await self._read(reader))[0])
        while True:
            request, data = await self._read(reader)
            for message in request.messages:
                self._receive(wire.decode(message), data)

    async def _read(self, reader: asyncio.StreamReader) -> tuple[pb.StepRequest, bytes]:
        size = int.from_bytes(await reader.readexactly(4), "big")
        if size > FRAME_BYTES_MAX:
            raise ValueError(f"a frame of {size} bytes; this is not a node's message")
        body = self._cryptor.decrypt(await reader.readexactly(size))
        head_size = int.from_bytes(body[:4], "big")
        return pb.StepRequest.FromString(body[4 : 4 + head_size]), body[4 + head_size :]

    def _check_greeting(self, request: pb.StepRequest) -> None:
        if request.sender.cluster_id != self._identity.cluster_id:
            raise ValueError("the peer belongs to another cluster: all nodes must be given the same addresses")
        if request.to != self._identity.member_id:
            raise ValueError("the peer expects another node: it spells an address differently")


class _OutgoingConnection:
    """The outgoing connection to one node."""

    def __init__(self, peers: Peers, to: MemberId, address: Address) -> None:
        self._peers = peers
        self.to = to
        self._address = address
        self._waiting: deque[tuple[Message, bytes]] = deque()
        self._has_messages = asyncio.Event()
        self._connected = False

    def put(self, message: Message, data: bytes) -> bool:
        """Queue a message. Returns False if it is dropped."""
        if not self._connected or len(self._waiting) >= WAITING_MAX:
            return False
        self._waiting.append((message, data))
        self._has_messages.set()
        return True

    async def run(self) -> None:
        """Keep a connection open and send the queued messages."""
        delays = RECONNECTS.delays()
        while True:
            try:
                with keep_cancellation():
                    await self._run_connection()
            except* OSError as err:
                log.debug("cannot connect to a node", extra={"peer": self._address, "cause": str(err.exceptions[0])})
            if self._connected:
                delays = RECONNECTS.delays()
            self._disconnect()
            await asyncio.sleep(next(delays))

    def _disconnect(self) -> None:
        self._connected = False
        lost, self._waiting = self._waiting, deque()
        for message, _ in lost:
            self._peers.on_lost(message)

    async def _run_connection(self) -> None:
        reader, writer = await asyncio.open_connection(*self._address)
        try:
            async with TaskGroup() as tasks:
                tasks.create_task(self._write(writer))
                await reader.read(1)  # the node sends nothing here: this returns when it disconnects
                raise ConnectionResetError("the node disconnected")
        finally:
            writer.close()

    async def _write(self, writer: asyncio.StreamWriter) -> None:
        send_nowait(writer, self._peers.seal(self._peers.handshake_request(self.to)))
        self._connected = True
        while True:
            await self._has_messages.wait()
            self._has_messages.clear()
            while self._waiting:
                message, data = self._waiting.popleft()
                messages = [wire.encode(message)]
                while not data and self._waiting and not self._waiting[0][1] and len(messages) < 64:
                    messages.append(wire.encode(self._waiting.popleft()[0]))
                await send(writer, self._peers.seal(pb.StepRequest(messages=messages), data))
                if data:
                    self._peers.on_sent(message)
