"""A TCP relay whose clients' handshakes succeed only if the server accepts (see ``knarr/network/handshakes.py``)."""

import asyncio
import errno
import socket
from contextlib import ExitStack

from knarr.cri_runtime.network.relay import FLOWS_MAX, Endpoint, Relay, RouteFunc, Side, connections
from knarr.network.handshakes import HOLD_S, HandshakeGate, Syn

_CLIENT_RETRIES = {errno.ETIMEDOUT, errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}
"""The errors that a client is not told about. It repeats its SYN until its own timeout ends."""


class GatedRelay(Relay):
    """Listens on a TCP port, and connects to the server before it answers a client."""

    def __init__(self, side: Side, endpoint: Endpoint, choose: RouteFunc, gate: HandshakeGate) -> None:
        """Take ownership of ``gate``, which must be in the network namespace of ``side``. Raises OSError."""
        self._gate = gate
        self._waiting: dict[Endpoint, Syn] = {}  # the latest SYN of each client whose server has not answered yet
        self._admitted: dict[Endpoint, tuple[socket.socket, asyncio.TimerHandle]] = {}
        with ExitStack() as on_error:
            on_error.callback(gate.close)
            super().__init__(side, socket.IPPROTO_TCP, endpoint, choose)
            on_error.callback(super().close)
            gate.guard(self._socket)
            on_error.pop_all()
        self._loop.add_reader(gate.socket, self._read_handshakes)

    def close(self) -> None:
        super().close()
        self._loop.remove_reader(self._gate.socket)
        self._gate.close()

    def _read_handshakes(self) -> None:
        for syn in self._gate.read():
            if syn.client in self._admitted:
                self._gate.admit(syn)
            elif syn.client in self._waiting:
                self._waiting[syn.client] = syn
            elif syn.server == self.endpoint and len(self._waiting) < FLOWS_MAX:
                self._waiting[syn.client] = syn
                connections.start(self._answer(syn.client), name="handshake")

    async def _answer(self, client: Endpoint) -> None:
        try:
            remote = await self._choose(client, self.endpoint).connect()
        except OSError as err:
            if err.errno not in _CLIENT_RETRIES:
                self._gate.refuse(self._waiting[client], err.errno or errno.ECONNREFUSED)
        else:
            expiry = self._loop.call_later(HOLD_S, lambda: self._admitted.pop(client)[0].close())
            self._admitted[client] = remote, expiry
            self._gate.admit(self._waiting[client])
        finally:
            del self._waiting[client]

    async def _connect(self, client: Endpoint, near: socket.socket) -> socket.socket:
        if client not in self._admitted:
            return await super()._connect(client, near)
        remote, expiry = self._admitted.pop(client)
        expiry.cancel()
        return remote
