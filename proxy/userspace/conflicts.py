"""Records an event on a Service when the proxy cannot open one of its ports."""

import asyncio
import errno
import os
from collections.abc import Callable

from knarr.control.api.cluster.events import LISTEN_FAILED, LISTENING, PORT_IN_USE
from knarr.control.client.events import EventRecorder
from knarr.linux.port_holder import Holder
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.proxy.userspace.redirects import PROTOCOLS
from knarr.proxy.userspace.sockets import host_port
lazy from knarr.containers.port_users import find_user

IN_USE = os.strerror(errno.EADDRINUSE)

Report = Callable[[str, tuple[str, str, int], str], None]
"""A callback ``(service key, (protocol, address, port), cause)`` for a port that cannot be opened.

It is repeated at least every 30 seconds while the failure lasts, and is called with an empty cause once the port is
open.
"""


def explain(endpoint: tuple[str, str, int], cause: str) -> str:
    """Expand an "address in use" error to say which process uses the port and what to do. This call blocks."""
    if cause != IN_USE:
        return cause
    protocol, address, port = endpoint
    holder = find_user(PROTOCOLS[protocol], address, port) or Holder("another Service, a container or a program")
    field = "nodePort" if address == "0.0.0.0" else "port"
    return f"the port is in use by {holder.name}; {holder.remedy}, or choose another {field} for this Service"


class Conflicts:
    """Records events for Service ports that cannot be opened. ``find_service`` looks up a Service by its key."""

    def __init__(self, events: EventRecorder, find_service: Callable[[str], Service | None]) -> None:
        self._events = events
        self._find_service = find_service
        self._pending: dict[tuple[str, tuple[str, str, int]], str] = {}
        self._wake = asyncio.Event()

    def report(self, service: str, endpoint: tuple[str, str, int], cause: str) -> None:
        """Queue an event for a port that cannot be opened. An empty ``cause`` means that the port is now open."""
        self._pending[service, endpoint] = cause
        self._wake.set()

    async def run(self) -> None:
        """Record the queued port events, until canceled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            pending, self._pending = self._pending, {}
            for (key, endpoint), cause in pending.items():
                explanation = await asyncio.to_thread(explain, endpoint, cause)
                service = self._find_service(key)
                where = host_port(*endpoint[1:])
                if service is not None and cause:
                    reason = PORT_IN_USE if cause.startswith(IN_USE) else LISTEN_FAILED
                    self._events.warning(service, reason, f"Cannot listen on {where}: {explanation}")
                elif service is not None:
                    self._events.normal(service, LISTENING, f"Listening on {where}")
