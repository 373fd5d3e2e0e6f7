"""Passes the held-back handshakes of a worker's TCP listeners to those listeners (see ``network/handshakes.py``)."""

import logging
import select
import socket
from collections.abc import Callable

from knarr.proxy.userspace.reactor import Reactor
lazy from knarr.network.handshakes import Endpoint, HandshakeGate, Syn

log = logging.getLogger(__name__)


class ListenerGate:
    """Owns the ``HandshakeGate`` of all listeners, and opens it for the first one."""

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._gate: HandshakeGate | None = None
        self._listeners: dict[Endpoint, Callable[[HandshakeGate, Syn], None]] = {}
        self._has_failed = False

    def add(self, sock: socket.socket, on_syn: Callable[[HandshakeGate, Syn], None]) -> None:
        """Call ``on_syn`` for each SYN packet for a listener, if the kernel allows that. It must answer the client."""
        if self._has_failed or sock.family != socket.AF_INET:
            return
        try:
            if self._gate is None:
                self._gate = HandshakeGate()
                self._reactor.add(self._gate.socket.fileno(), select.EPOLLIN, self._on_events)
            self._gate.guard(sock)
            self._listeners[sock.getsockname()] = on_syn
        except OSError as err:
            self._has_failed = True
            log.warning("closed ports behind services will look open", extra={"cause": str(err)})

    def remove(self, sock: socket.socket) -> None:
        """Let the kernel complete a listener's handshakes again."""
        if self._gate is None or sock.getsockname() not in self._listeners:
            return
        self._gate.release(sock)
        self._on_events(select.EPOLLIN)  # the listener has dropped these packets
        del self._listeners[sock.getsockname()]

    def _on_events(self, _events: int) -> None:
        assert self._gate is not None
        for syn in self._gate.read():
            if on_syn := self._listeners.get(syn.server) or self._listeners.get(("0.0.0.0", syn.server[1])):
                on_syn(self._gate, syn)
