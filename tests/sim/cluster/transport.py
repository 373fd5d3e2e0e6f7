"""Carries the calls of real API clients to the handlers of real API servers, and disturbs them on the way.

Messages are passed as objects instead of HTTP/2 frames. That is faster, lets each watch lag by itself, and tells the
invariants who made each write, and what that process knew.
"""

import asyncio
from collections import deque
from contextlib import aclosing
from contextvars import ContextVar
from functools import partial

from knarr.concurrency import progress
from knarr.control.apiserver.rpc.decorators import WRITES
from knarr.protos.k8s.meta_v1_pb2 import PartialObjectMetadata
from knarr.protos.knarr import cluster_pb2 as pb
from knarr.rpc.blocking_client import CallFailed

current_call: ContextVar[Call | None] = ContextVar("call", default=None)
"""The call that an API server's task is handling."""
ROLES = {"controllers": "controllers", "scheduler": "scheduler", "scenario": "user", "user": "user"}
"""The role of a process, by the first word of its name. All other processes are kubelets."""
END = object()


def metadata_of(packed):
    """Return the metadata of an object that is packed into a message."""
    return PartialObjectMetadata.FromString(packed.value).metadata


class Peer:
    """A process that uses the API, and when it was first told of each object, by UID."""

    def __init__(self, process):
        self.process = process
        self.name = process.name
        self.role = ROLES.get(process.name.partition("-")[0], "kubelet")
        self.known_at = {}
        self.cached_at = {}
        """Like ``known_at``, but only for lists and watches."""
        self.seen_owned = set()
        """The objects that had an owner, and were not being deleted, when they entered the process's cache."""

    def learn(self, message, now):
        """Record the objects in a response."""
        objects = [message.object] if hasattr(message, "object") else getattr(message, "items", ())
        for packed in objects:
            metadata = metadata_of(packed)
            uid = metadata.uid
            self.known_at.setdefault(uid, now)
            if isinstance(message, pb.WatchEvent | pb.ListResponse) and uid not in self.cached_at:
                self.cached_at[uid] = now
                if metadata.ownerReferences and not metadata.HasField("deletionTimestamp"):
                    self.seen_owned.add(uid)


class Network:
    """The API servers that are listening, and the calls that are open."""

    def __init__(self, world):
        self.world = world
        self.servers = {}
        """The process and the servicer at each address."""
        self.calls = {}
        """The open calls, as an ordered set."""
        self.observers = []
        """Functions that see each write request as it is sent. They may increase its ``delay_s``."""
        self.cut_until = {}
        """The time until which a process cannot reach any server, by the name of the process."""
        self._peers = {}

    def listen(self, address, servicer):
        """Serve calls in the running process until it exits."""
        self.servers[address] = (self.world.running, servicer)
        self.world.running.on_exit.append(partial(self.close, address))

    def close(self, address):
        """Stop listening, and break the open calls."""
        self.servers.pop(address, None)
        self.reset(lambda call: call.address == address)

    def reset(self, is_affected):
        """Break some of the open calls, as the loss of their connection does."""
        for call in list(filter(is_affected, self.calls)):
            call.fail("UNAVAILABLE", "the connection was reset")

    def cut_off(self, name, seconds):
        """Disconnect the process with this name from all servers for a while."""
        self.world.note(f"{name} cannot reach the API for {seconds:.2f} s")
        self.cut_until[name] = self.world.now + seconds
        self.reset(lambda call: call.peer.name == name)

    def connect(self, address, *tls_and_options):
        """Return a channel for the running process. It also serves as the stub."""
        process = self.world.running
        if process not in self._peers:
            self._peers[process] = Peer(process)
            process.on_exit.append(partial(self.reset, lambda call: call.peer.process is process))
        return Channel(self, self._peers[process], address)


class Channel:
    """Has a method for each RPC, which starts a call."""

    def __init__(self, network, peer, address):
        self._start = partial(Call, network, peer, address)

    def __getattr__(self, method):
        return partial(self._start, method)

    async def close(self):
        """Do nothing, because the calls end with their process."""


class Call:
    """One call. The client awaits it or iterates over it, as with a call of gRPC."""

    def __init__(self, network, peer, address, method, request, timeout=None, metadata=()):
        self._network = network
        self._world = world = network.world
        self.peer = peer
        self.address = address
        self.method = method
        self.request = request
        self.kind, self.namespace, self.name = _target(request)
        step = progress._current.get() if peer.role == "controllers" else None
        self.actor = step.name.split()[1] if step else peer.role  # a step is named like "the job controller"
        self.sent_at = world.now
        self.delay_s = world.faults.delay("slow request")
        self.reply_at = 0.0
        """The earliest time at which the next response can arrive."""
        self.is_unconfirmed = False
        """Whether the component cannot know that the call has taken effect."""
        self._context = _Context(metadata)
        self._handler = None
        self._inbox = deque()
        self._arrived = asyncio.Event()
        self._is_broken = False
        self._timer = timeout and peer.process.loop.call_later(timeout, self.fail, "DEADLINE_EXCEEDED", "timeout")
        network.calls[self] = None
        self._send()

    def __str__(self):
        return f"{self.actor}'s {self.method} of {self.kind} {self.name}".rstrip()

    def _send(self):
        network = self._network
        if self.method in WRITES:
            for observe in network.observers:
                observe(self)
        if self.address not in network.servers or self.sent_at < network.cut_until.get(self.peer.name, 0):
            self._reply(CallFailed("UNAVAILABLE", "cannot connect", is_unsent=True))
        elif self._world.faults.happens("failed call", 0.02):
            self.fail("UNAVAILABLE", "the request was lost")
        else:
            server, servicer = network.servers[self.address]
            self._world.timeline.after(self.delay_s, server.loop.deliver, self._accept, servicer)

    def lag(self, seconds):
        """Hold back the responses for a while."""
        self._world.note(f"{self} lags for {seconds:.2f} s")
        self.reply_at = max(self.reply_at, self._world.now + seconds)

    def fail(self, code, details):
        """End the call with an error. Responses that are under way are lost, but a request still arrives."""
        if not self._is_broken:
            if self.method != "Watch":
                self._world.note(f"{self} fails: {details}")
            self._is_broken = self.is_unconfirmed = True
            self._reply(CallFailed(code, details))
            self._hang_up()

    def cancel(self):
        """End the call from the client's side."""
        if self._timer:
            self._timer.cancel()
        self._hang_up()

    def _hang_up(self):
        self._network.calls.pop(self, None)
        if self._handler and not self._handler.done():
            deliver = self._handler.get_loop().deliver
            self._world.timeline.after(self._world.faults.latency(), deliver, self._handler.cancel)

    # -- the server's side -----------------------------------------------------------------------------------------

    def _accept(self, servicer):
        if self in self._network.calls or self.method in WRITES:
            self._handler = asyncio.create_task(self._handle(getattr(servicer, self.method)), name="handler")

    async def _handle(self, handler):
        current_call.set(self)
        faults = self._world.faults
        try:
            if self.method == "Watch":
                async with aclosing(handler(self.request, self._context)) as events:
                    async for event in events:
                        self._reply(event)
                self._reply(END)
                return
            response = await handler(self.request, self._context)
            if faults.happens("lost reply", 0.02):
                self.fail("UNAVAILABLE", "the reply was lost")
            self._reply(response)
        except CallFailed as failure:
            if self.method in WRITES:
                self._world.note(f"{self} is refused: {failure.details[:120]}")
            self._reply(failure)
        except Exception as err:
            self._world.fail(f"the handler of {self} raised an error", err)

    def _reply(self, message):
        delay_s = self._world.faults.delay("slow watch event" if self.method == "Watch" else "slow reply")
        self.reply_at = max(self.reply_at, self._world.now + delay_s)
        self._world.timeline.at(self.reply_at, self.peer.process.loop.deliver, self._receive, message)

    # -- the client's side -----------------------------------------------------------------------------------------

    def _receive(self, message):
        if isinstance(message, CallFailed) or not self._is_broken:
            self._inbox.append(message)
            self._arrived.set()

    def __aiter__(self):
        return self

    async def __anext__(self):
        if not self._inbox:
            self._arrived.clear()
            await self._arrived.wait()
        message = self._inbox.popleft()
        if message is END:
            raise StopAsyncIteration
        if isinstance(message, CallFailed):
            self.cancel()
            raise message
        self.peer.learn(message, self._world.now)
        return message

    def __await__(self):
        try:
            return (yield from self.__anext__().__await__())
        except BaseException:
            self.is_unconfirmed = True
            raise
        finally:
            self.cancel()


def _target(request):
    """Return the kind, the namespace and the name that a request is about."""
    if isinstance(request, pb.BindRequest | pb.EvictRequest):
        return "Pod", request.namespace, request.pod
    if isinstance(request, pb.CreateRequest | pb.UpdateRequest):
        metadata = metadata_of(request.object)
        return request.object.type_url.rpartition(".")[2], metadata.namespace, metadata.name
    kind = request.type.kind if hasattr(request, "type") else ""
    return kind, getattr(request, "namespace", ""), getattr(request, "name", "")


class _Context:
    """The part of gRPC's ServicerContext that the handlers use, for a connection without TLS."""

    def __init__(self, metadata):
        self._metadata = metadata
        self._trailers = ()

    def invocation_metadata(self):
        return self._metadata

    def auth_context(self):
        return {}

    def peer(self):
        return "ipv4:127.0.0.1:1"

    def set_trailing_metadata(self, trailers):
        self._trailers = trailers

    async def abort(self, code, details):
        raise CallFailed(code.name, details, dict(self._trailers))
