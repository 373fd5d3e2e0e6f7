"""The ingress HTTP server's process: ``python -m knarr.proxy.ingress.server FD``.

The parent process (``watch.py``) sends the complete configuration over the socket FD whenever it changes, as one line
of JSON. ``plan.py`` describes the format. If it contains ``"shared": true``, other server processes may listen on the
same addresses.

The server sends these lines back:

- ``first ADDRESS`` when a backend has received its first connection;
- ``load 0.7`` with the fraction of a CPU that it used recently, unless it is still idle;
- ``unavailable ROUTER ADDRESS:PORT CAUSE`` while it cannot listen on an address;
- ``available ROUTER ADDRESS:PORT`` when it has opened such an address.

When the parent closes the socket or dies, the server finishes its active requests and exits.
"""

import argparse
import asyncio
import json
import logging
import signal
import socket
import sys
import time
from collections.abc import Callable, Mapping
from typing import Any

import uvloop

from knarr.concurrency.tasks import background
from knarr.installation import imports
from knarr.linux.constants import SO_REUSEPORT
from knarr.network import cluster_addresses
from knarr.processes.process import raise_open_file_limit
from knarr.proxy.ingress.certificates import Certificates
from knarr.proxy.ingress.client import ClientConnection
from knarr.proxy.ingress.https_port import HttpsPort
from knarr.proxy.ingress.state import Listener, ServerState
from knarr.proxy.userspace.sockets import BACKLOG, listen
from knarr.streams.transport import send_nowait

log = logging.getLogger("knarr.proxy.ingress")

GRACE_S = 5.0
"""How many seconds active requests get to finish when the server shuts down."""
RETRY_S = 1.0
"""The delay, in seconds, before trying again to listen on an address that was in use."""
REPORT_S = 30.0
"""The interval, in seconds, for reporting again that a port is in use. ``ctl why`` ignores old reports."""

IDLE = 0.05
"""The CPU usage, as a fraction of one CPU, below which the process counts as idle."""
LINE_BYTES_MAX = 64 << 20

Address = tuple[str, int, Listener]
"""A listening socket's IP address and port, with the settings for its connections."""


class Listeners:
    """Manages the HTTP server's listening sockets. Failures to open one are passed to ``report`` as text lines."""

    def __init__(self, state: ServerState, report: Callable[[str], None]) -> None:
        self._state = state
        self._report = report
        self._certificates: dict[str, Certificates] = {}
        self._desired: set[Address] = set()
        self._is_shared = False
        self._open: dict[Address, asyncio.Server | HttpsPort] = {}
        self._unavailable: dict[Address, float] = {}
        """Maps each address that could not be opened to the time when that was last reported."""

    def follow(self, plan: Mapping[str, Any]) -> None:
        """Load the certificates and desired addresses from a new configuration. Call ``reconcile`` afterwards."""
        routers = plan["routers"]
        secure = [name for name, router in routers.items() if router.get("tls")]
        self._certificates = {name: self._certificates.get(name) or Certificates() for name in secure}
        for name, certificates in self._certificates.items():
            certificates.update(routers[name]["certificates"], plan.get("local_ca", ""))
            certificates.may_self_sign = routers[name].get("self_signed", False)
        self._desired = set()
        self._is_shared = plan.get("shared", False)
        for entry in plan["listeners"]:
            name = entry["router"]
            scheme = b"https" if name in self._certificates else b"http"
            is_private = entry.get("private") or entry["address"] == "127.0.0.1"
            listener = Listener(name, scheme, routers[name]["port"], tuple(entry.get("sources", ())), is_private)
            self._desired.add((entry.get("bind", entry["address"]), entry["port"], listener))

    async def reconcile(self) -> bool:
        """Open and close sockets to match the configuration. Return False if any could not be opened."""
        if self._is_shared:  # only when needed, or another cluster's server could silently share these ports
            for sock in [sock for server in self._open.values() for sock in server.sockets]:
                sock.setsockopt(socket.SOL_SOCKET, SO_REUSEPORT, 1)
        for address in self._open.keys() - self._desired:
            self._open.pop(address).close()
        for address in sorted(self._desired - self._open.keys()):
            host, port, listener = address
            try:
                self._open[address] = await self._listen(host, port, listener)
                if address in self._unavailable:
                    self._report(f"available {listener.router} {host}:{port}")
            except OSError as err:
                if address not in self._unavailable:
                    log.warning("cannot listen on %s:%d, trying again: %s", host, port, err.strerror)
                if address not in self._unavailable or time.monotonic() - self._unavailable[address] >= REPORT_S:
                    self._unavailable[address] = time.monotonic()
                    self._report(f"unavailable {listener.router} {host}:{port} {err.strerror}")
        self._unavailable = {address: self._unavailable[address] for address in self._desired - self._open.keys()}
        return not self._unavailable

    def close(self) -> None:
        """Stop listening."""
        while self._open:
            self._open.popitem()[1].close()

    async def _listen(self, host: str, port: int, listener: Listener) -> asyncio.Server | HttpsPort:
        sock = listen(host, port, self._is_shared)
        if certificates := self._certificates.get(listener.router):
            return HttpsPort(sock, certificates.context, self._state, listener)
        loop = asyncio.get_running_loop()
        return await loop.create_server(lambda: ClientConnection(self._state, listener), sock=sock, backlog=BACKLOG)


class LoadReporter:
    """Reports the share of a CPU that this process uses."""

    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self._writer = writer
        self._was_idle = False
        self._time = time.monotonic()
        self._used = time.process_time()

    def report(self) -> None:
        """Send the CPU usage since the last call to the parent, unless the process was idle and still is."""
        time_ = time.monotonic()
        used = time.process_time()
        load = (used - self._used) / max(time_ - self._time, 1e-3)
        is_idle = load < IDLE
        if not (is_idle and self._was_idle):
            send_nowait(self._writer, f"load {load:.2f}\n".encode())
        self._was_idle = is_idle
        self._time = time_
        self._used = used


async def serve(channel: socket.socket) -> None:
    """Run the HTTP server with the configurations that arrive on ``channel``, until the channel is closed."""
    reader, writer = await asyncio.open_connection(sock=channel, limit=LINE_BYTES_MAX)
    state = ServerState()
    state.on_first = lambda address: send_nowait(writer, f"first {address}\n".encode())
    listeners = Listeners(state, lambda line: send_nowait(writer, f"{line}\n".encode()))
    async with background(state.sweep(LoadReporter(writer).report)):
        await _follow_plans(reader, state, listeners)
        listeners.close()
        await state.drain(GRACE_S)
    writer.close()


async def _follow_plans(reader: asyncio.StreamReader, state: ServerState, listeners: Listeners) -> None:
    """Apply each configuration that the parent sends, until it closes the channel."""
    is_complete = True
    while True:
        try:
            async with asyncio.timeout(None if is_complete else RETRY_S):
                line = await reader.readline()
            if not line.endswith(b"\n"):  # the parent may have died in the middle of a line
                break
            plan = json.loads(line)
            state.follow(plan)
            listeners.follow(plan)
        except TimeoutError:
            pass  # retry the addresses that were in use
        except ConnectionResetError:  # the control process was killed before it read all reports
            break
        is_complete = await listeners.reconcile()


def main() -> None:
    """Run the HTTP server, reading its configuration from the file descriptor given on the command line."""
    parser = argparse.ArgumentParser(prog="python -m knarr.proxy.ingress.server", description=__doc__)
    parser.add_argument("fd", type=int, help="file descriptor of the socket that is connected to the control process")
    cluster_addresses.add_flag(parser)
    options = parser.parse_args()
    imports.exit_after_upgrade()
    cluster_addresses.install(options.address_table)
    logging.basicConfig(stream=sys.stderr, level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s %(message)s")
    for number in (signal.SIGTERM, signal.SIGINT):  # Ctrl-C signals the whole group; let the parent stop us
        signal.signal(number, signal.SIG_IGN)
    raise_open_file_limit()
    uvloop.run(serve(socket.socket(fileno=options.fd)))


if __name__ == "__main__":
    main()
