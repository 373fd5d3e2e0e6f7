"""The HTTP server's process, which gets its configuration from its parent. ``python -m proxy.ingress.server FD``

``watch.py`` sends plans over a socket pair, one JSON object per line. Each replaces the one before::

    {"listeners": [[address, port, is TLS]], "routes": [[host, path, is exact, target]], "default": target,
     "targets": {target: {"backends": [[address, port]], "policy", "affinity_s", "protocol"}},
     "certificates": [[hosts, PEM]]}

A route may have the further members of ``routes.Route``; the last is then whether its path is a regular expression.
A target may have ``"access"``, the rules of ``access.Access``.
``"shared": true`` lets other processes of this program listen on the same addresses.

The server answers with lines, too: ``first ADDRESS`` when a backend has got its first connection, and ``load 0.7`` for
the share of a processor that it used lately, unless it was idle before. End of file means that the control process is
gone, or that there is no ingress any more. The server then finishes running requests and exits.
"""

import argparse
import asyncio
import json
import logging
import signal
import socket
import sys
import time

import uvloop

from knarr.process import raise_open_file_limit
from proxy.ingress.certificates import Certificates
from proxy.ingress.client import ClientConnection
from proxy.ingress.gateway import Gateway
from proxy.tcp import BACKLOG, listen

log = logging.getLogger("proxy.ingress")

GRACE_S = 5.0
"""How long running requests may take before the process exits, seconds."""
RETRY_S = 1.0
"""Pause before an address that is taken is tried again, seconds."""

IDLE = 0.05
"""A smaller share of a processor is none."""
LINE_BYTES_MAX = 64 << 20

Address = tuple[str, int, bool]
"""Host, port, and whether TLS is spoken there."""


class Listeners:
    """The addresses on which ``gateway`` listens."""

    def __init__(self, gateway: Gateway, certificates: Certificates) -> None:
        self._gateway, self._certificates = gateway, certificates
        self._open: dict[Address, asyncio.Server] = {}
        self._refused: set[Address] = set()

    async def replace(self, wanted: set[Address], is_shared: bool = False) -> bool:
        """Listen on these addresses and no others. Returns False if some are in use; try again. ``is_shared``: other
        processes may listen on them, too."""
        if is_shared:  # not before: another cluster's server could share them as well, unnoticed
            for sock in [sock for server in self._open.values() for sock in server.sockets]:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        for address in self._open.keys() - wanted:
            self._open.pop(address).close()
        for address in sorted(wanted - self._open.keys()):
            try:
                self._open[address] = await self._listen(*address, is_shared)
            except OSError as err:
                if address not in self._refused:
                    log.warning("cannot listen on %s:%d, trying again: %s", *address[:2], err.strerror)
        self._refused = wanted - self._open.keys()
        return not self._refused

    async def _listen(self, host: str, port: int, is_tls: bool, is_shared: bool) -> asyncio.Server:
        context, scheme = (self._certificates.context, b"https") if is_tls else (None, b"http")
        loop = asyncio.get_running_loop()
        factory = lambda: ClientConnection(self._gateway, scheme)  # noqa: E731
        return await loop.create_server(factory, sock=listen(host, port, is_shared), ssl=context, backlog=BACKLOG)


class Load:
    """Tells the share of a processor that this process uses."""

    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self._writer = writer
        self._was_idle = False
        self._time, self._used = time.monotonic(), time.process_time()

    def tell(self) -> None:
        """Write the share since the last call, unless it is small again."""
        time_, used = time.monotonic(), time.process_time()
        load = (used - self._used) / max(time_ - self._time, 1e-3)
        is_idle = load < IDLE
        if not (is_idle and self._was_idle):
            self._writer.write(f"load {load:.2f}\n".encode())
        self._was_idle, self._time, self._used = is_idle, time_, used


async def serve(channel: socket.socket) -> None:
    """Apply the plans that arrive on ``channel``, until its end."""
    reader, writer = await asyncio.open_connection(sock=channel, limit=LINE_BYTES_MAX)
    gateway, certificates = Gateway(), Certificates()
    gateway.on_first = lambda address: writer.write(f"first {address}\n".encode())
    listeners = Listeners(gateway, certificates)
    sweeping = asyncio.create_task(gateway.sweep(Load(writer).tell))
    wanted: set[Address] = set()
    is_complete, is_shared = True, False
    while True:
        try:
            async with asyncio.timeout(None if is_complete else RETRY_S):
                line = await reader.readline()
            if not line:
                break
            plan = json.loads(line)
            gateway.follow(plan)
            certificates.update(plan["certificates"])
            wanted = {(host, port, is_tls) for host, port, is_tls in plan["listeners"]}
            is_shared = plan.get("shared", False)
        except TimeoutError:
            pass  # retry the addresses that were in use
        except ConnectionResetError:  # the control process was killed before it read all that we said
            break
        is_complete = await listeners.replace(wanted, is_shared)
    await listeners.replace(set())
    await gateway.drain(GRACE_S)
    sweeping.cancel()
    writer.close()


def main() -> None:
    """Serve the plans that arrive on the socket whose descriptor is the argument."""
    parser = argparse.ArgumentParser(prog="python -m proxy.ingress.server", description=__doc__)
    parser.add_argument("fd", type=int, help="descriptor of the socket pair's end that speaks with the control process")
    options = parser.parse_args()
    logging.basicConfig(stream=sys.stderr, level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s %(message)s")
    for number in (signal.SIGTERM, signal.SIGINT):  # a terminal signals the whole group: the parent decides
        signal.signal(number, signal.SIG_IGN)
    raise_open_file_limit()
    uvloop.run(serve(socket.socket(fileno=options.fd)))


if __name__ == "__main__":
    main()
