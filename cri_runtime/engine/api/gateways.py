"""Keeps Testcontainers from connecting to a gateway that it cannot reach.

If Testcontainers runs inside a container, it connects to published ports at the gateway that the engine reports. But
the gateways of a rootless engine, or of one with ptrace, exist only for the engine's own containers.
"""

import socket
import struct
from contextlib import suppress
from pathlib import Path

from aiohttp import web

from knarr.cri_runtime.pod.isolation import isolation
from knarr.linux import host_access
from knarr.linux.constants import SO_PEERCRED

CONTAINER_MARKER = Path("/.dockerenv")
SESSION_HEADER = "x-tc-sid"
"""The header that Testcontainers adds to its requests."""
LOCALHOST = "127.0.0.1"


def is_misleading() -> bool:
    """Return whether a client beside the engine would look for published ports at a gateway, and not find them."""
    return CONTAINER_MARKER.exists() and (not isolation().has_bridges or host_access.is_forwarded())


def needs_localhost(request: web.Request) -> bool:
    """Return whether the client must be given ``LOCALHOST`` in place of a gateway."""
    return SESSION_HEADER in request.headers and is_misleading() and not _is_from_container(request)


def _is_from_container(request: web.Request) -> bool:
    """Return whether the client runs in one of the engine's containers, which has a PID namespace or a tracer."""
    connection = request.get_extra_info("socket")
    with suppress(OSError):  # the client's process is not visible from here, or belongs to the host
        if connection is not None and connection.family == socket.AF_UNIX:
            (pid,) = struct.unpack_from("i", connection.getsockopt(socket.SOL_SOCKET, SO_PEERCRED, 12))
            is_traced = b"\nTracerPid:\t0\n" not in Path(f"/proc/{pid}/status").read_bytes()
            return is_traced or Path(f"/proc/{pid}/ns/pid").readlink() != Path("/proc/self/ns/pid").readlink()
    return False
