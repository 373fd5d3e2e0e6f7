"""The worker process that forwards TCP and UDP traffic: ``python -m knarr.proxy.worker FD``.

It is separate from the proxy's control process, so that slow work there never delays traffic, and so that connections
survive if the control process is killed. The worker knows nothing about Kubernetes. It receives its listeners from
``userspace/dataplane.py`` over the socket FD.

When the control process exits, the worker closes its listeners immediately so that the next proxy can open them. It
then lets the open connections finish.
"""

import argparse
import gc
import json
import logging
import random
import select
import signal
import socket
import sys
import time
from collections.abc import Callable
from functools import partial
from ipaddress import ip_network
from typing import Any

from knarr.installation import imports
from knarr.network import cluster_addresses
from knarr.network.ranges import Ranges
from knarr.processes.process import raise_open_file_limit
from knarr.proxy.planning.balancer import Backend, Balancer, Policy
from knarr.proxy.userspace.gate import ListenerGate
from knarr.proxy.userspace.reactor import Reactor
from knarr.proxy.userspace.sockets import listen
from knarr.proxy.userspace.tcp import DataPath, Listener
from knarr.proxy.userspace.udp import DatagramListener, bind

log = logging.getLogger("knarr.proxy.worker")

ORPHAN_GRACE_S = 60.0
"""How many seconds open connections may continue after the control process has died."""

RESERVED_DESCRIPTORS = 64

REFUSALS_MAX, REFUSALS_S = 10, 30.0
"""The rate limit for events about refused clients: at most ``REFUSALS_MAX`` every ``REFUSALS_S`` seconds."""

LOAD_S = 1.0
"""The interval over which CPU usage is measured, in seconds."""
IDLE = 0.05
"""The CPU usage, as a fraction of one CPU, below which the process counts as idle."""


class LoadReporter:
    """Reports this process's CPU usage every second, from when a connection arrives until the process is idle."""

    def __init__(self, reactor: Reactor, report: Callable[[float], None]) -> None:
        self._reactor = reactor
        self._report_load = report
        self._since: tuple[float, float] | None = None

    def begin(self) -> None:
        """Start measuring for a second, unless a measurement is in progress."""
        if self._since is None:
            self._since = time.monotonic(), time.process_time()
            self._reactor.call_later(LOAD_S, self._end)

    def _end(self) -> None:
        then, used = self._since or (0.0, 0.0)
        share = (time.process_time() - used) / (time.monotonic() - then)
        self._since = None
        self._report_load(round(share, 2))
        if share >= IDLE:
            self.begin()


class Worker:
    """Executes commands from the control process, which arrive as one JSON object per line.

    The ``op`` field of a command names the method to call:

    | op | Other fields | Response |
    | --- | --- | --- |
    | open | id, protocol, address, port, backends, policy, affinity_s, sources, by_kernel, guard | id, error |
    | deny | guards | none |
    | close | id | none |
    | avoid | id, address, port | none |
    | report | none | report |
    | sync | none | an empty report |
    | share | none | none |
    | rest | none | none |
    | serve_alone | none | none |
    | drain | grace_s | none |

    The worker also sends these notifications:

    - ``{"first": address}`` when a backend has received its first TCP connection.
    - ``{"refused": id, "client": address}`` when no backend accepted a client's connection.
    - ``{"retried": id}`` when a backend accepted a connection after another one had failed.
    - ``{"load": 0.7}`` every second while it is busy, with the fraction of a CPU that it uses.
    """

    def __init__(self, channel: socket.socket) -> None:
        self.reactor = Reactor()
        self.descriptors = raise_open_file_limit()
        self.path = DataPath(self.reactor, 0)
        self._gate = ListenerGate(self.reactor) if self.path.addresses.can_hold_handshakes else None
        self.path.gate = self._gate
        self.path.on_first = lambda slot: self._send({"first": slot.backend.address})
        self.path.on_refusal = self._report_refusal
        self.path.on_retry = self._report_retry
        self._retried: set[Listener] = set()
        self._refused: set[tuple[Listener, str]] = set()
        self.path.on_accept = LoadReporter(self.reactor, lambda share: self._send({"load": share})).begin
        self.listeners: dict[int, Listener | DatagramListener] = {}
        self._denied: dict[int, Ranges] = {}  # by guard
        self._is_shared = self._is_resting = False
        self._channel = channel
        self._rng = random.Random()  # shared by all balancers: its state takes 2.5 kB
        self._inbox = b""
        self._outbox = b""
        channel.setblocking(False)
        self.reactor.add(channel.fileno(), select.EPOLLIN, self._on_channel)

    def run(self) -> None:
        """Run the event loop until the worker has been told to stop and has drained its connections."""
        self._divide_descriptors()
        self.reactor.run()

    def open(self, message: dict[str, Any]) -> None:
        """Open or update a listener, and respond with an error message, which is empty on success."""
        key = message["id"]
        listener = self.listeners.get(key)
        if listener is None:
            try:
                listener = self.listeners[key] = self._new_listener(message)
            except OSError as err:
                return self._send({"id": key, "error": err.strerror or str(err)})
            self._divide_descriptors()
        listener.sources = tuple(ip_network(source, strict=False) for source in message["sources"])
        listener.balancer.policy = Policy(message["policy"])
        listener.balancer.affinity_s = message["affinity_s"]
        listener.balancer.allows_hairpin = message["by_kernel"]
        listener.balancer.denied = partial(self._denied.get, message["guard"])
        listener.balancer.update([Backend(*backend) for backend in message["backends"]])
        if isinstance(listener, DatagramListener):
            listener.drop_draining()
        self._send({"id": key, "error": ""})
        return None

    def deny(self, message: dict[str, Any]) -> None:
        """Set the client IP ranges that the listeners with the given guards refuse."""
        for number, clients in message["guards"]:
            self._denied.pop(number, None)
            if clients:
                self._denied[number] = clients

    def sync(self, _message: dict[str, Any]) -> None:
        """Confirm that all earlier commands have been executed."""
        self._send({"report": {}})

    def _report_refusal(self, listener: Listener, client: str) -> None:
        if (listener, client) in self._refused or len(self._refused) >= REFUSALS_MAX:
            return
        if not self._refused:
            self.reactor.call_later(REFUSALS_S, self._refused.clear)
        self._refused.add((listener, client))
        for key in (key for key, candidate in self.listeners.items() if candidate is listener):
            self._send({"refused": key, "client": client})

    def _report_retry(self, listener: Listener) -> None:
        if listener in self._retried:
            return
        if not self._retried:
            self.reactor.call_later(REFUSALS_S, self._retried.clear)
        self._retried.add(listener)
        for key in (key for key, candidate in self.listeners.items() if candidate is listener):
            self._send({"retried": key})

    def _new_listener(self, message: dict[str, Any]) -> Listener | DatagramListener:
        balancer = Balancer(time.monotonic, self._rng)
        if message["protocol"] == "UDP":
            return DatagramListener(self.path, balancer, bind(message["address"], message["port"]))
        listener = Listener(self.path, balancer, listen(message["address"], message["port"], self._is_shared))
        if self._is_resting:
            listener.rest()
        return listener

    def _tcp_listeners(self) -> list[Listener]:
        return [listener for listener in self.listeners.values() if isinstance(listener, Listener)]

    def share(self, _message: dict[str, Any]) -> None:
        """Let other worker processes listen on the same TCP addresses (SO_REUSEPORT)."""
        self.path.gate = None
        self._is_shared = True  # only on request, or another cluster's proxy could silently share these ports
        self._is_resting = False
        for listener in self._tcp_listeners():
            listener.share()

    def rest(self, _message: dict[str, Any]) -> None:
        """Accept no more TCP connections until the next command ``share``."""
        self._is_resting = True
        for listener in self._tcp_listeners():
            listener.rest()

    def serve_alone(self, _message: dict[str, Any]) -> None:
        """Use the gate again, because all other workers rest."""
        self.path.gate = self._gate
        for listener in self._tcp_listeners():
            listener.use_gate()

    def close(self, message: dict[str, Any]) -> None:
        """Close the listener with the given ID, if it is open."""
        listener = self.listeners.pop(message["id"], None)
        if listener is not None:
            listener.close()
            self._divide_descriptors()

    def avoid(self, message: dict[str, Any]) -> None:
        """Avoid an unresponsive backend for a while, unless no other backend is left."""
        if (listener := self.listeners.get(message["id"])) is not None:
            listener.balancer.avoid(message["address"], message["port"])

    def report(self, _message: dict[str, Any]) -> None:
        """Send the connection counters of every listener to the control process."""
        self._send({"report": {key: _report(listener) for key, listener in self.listeners.items()}})

    def drain(self, message: dict[str, Any]) -> None:
        """Close all listeners, and exit when the last connection ends or the grace period expires."""
        for listener in self.listeners.values():
            listener.close()
        self.listeners.clear()
        if not self.path.connections:
            return self.reactor.stop()
        self.path.on_idle = self.reactor.stop
        self.reactor.call_later(message["grace_s"], self.reactor.stop)
        return None

    def _divide_descriptors(self) -> None:
        """Set the connection and flow limits from the number of spare file descriptors.

        Three quarters go to TCP connections, which need two each. UDP flows and splice pipes get one eighth each.
        """
        spare = self.descriptors - len(self.listeners) - RESERVED_DESCRIPTORS
        self.path.connections_max = max(16, spare * 3 // 8)
        self.path.flows_max = max(16, spare // 8)

    def _on_channel(self, events: int) -> None:
        if events & select.EPOLLOUT:
            self._flush()
        if not events & (select.EPOLLIN | select.EPOLLHUP | select.EPOLLERR):
            return
        try:
            received = self._channel.recv(1 << 20)
        except BlockingIOError:
            return
        except OSError:
            received = b""
        if not received:
            return self._on_parent_exit()
        *lines, self._inbox = (self._inbox + received).split(b"\n")
        for line in lines:
            message = json.loads(line)
            getattr(self, message["op"])(message)
        return None

    def _on_parent_exit(self) -> None:
        log.warning("control process is gone: finishing open connections", extra={"open": len(self.path.connections)})
        self.reactor.forget(self._channel.fileno())
        self._channel.close()
        self.drain({"grace_s": ORPHAN_GRACE_S})

    def _send(self, message: dict[str, Any]) -> None:
        self._outbox += json.dumps(message, separators=(",", ":")).encode() + b"\n"
        self._flush()

    def _flush(self) -> None:
        try:
            sent = self._channel.send(self._outbox)
        except BlockingIOError:
            sent = 0
        except OSError:
            return  # the next read returns end of file
        self._outbox = self._outbox[sent:]
        events = select.EPOLLIN | (select.EPOLLOUT if self._outbox else 0)
        self.reactor.modify(self._channel.fileno(), events)


def _report(listener: Listener | DatagramListener) -> dict[str, Any]:
    return {
        "accepted": listener.accepted,
        "backends": [
            [b.address, b.port, b.pod, b.node, not slot.draining, slot.open, slot.total]
            for slot in listener.balancer.slots()
            for b in [slot.backend]
        ],
    }


def main() -> None:
    """Run the worker, reading commands from the file descriptor given on the command line."""
    parser = argparse.ArgumentParser(prog="python -m knarr.proxy.worker", description=__doc__)
    parser.add_argument("fd", type=int, help="file descriptor of the socket that is connected to the control process")
    cluster_addresses.add_flag(parser)
    options = parser.parse_args()
    imports.exit_after_upgrade()
    cluster_addresses.install(options.address_table)
    logging.basicConfig(stream=sys.stderr, level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s %(message)s")
    for number in (signal.SIGTERM, signal.SIGINT):  # Ctrl-C signals the whole group; let the parent stop us
        signal.signal(number, signal.SIG_IGN)
    gc.freeze()
    Worker(socket.socket(fileno=options.fd)).run()


if __name__ == "__main__":
    main()
