"""Locks that are shared by all privileged processes in a network namespace.

Clusters with different state directories share the namespace's devices and settings, but have no lock file in common.
So they lock sysctl files, which exist once per namespace. Any process that can open a file can lock it, so only files
restricted to root are used. Their content is never read or written.
"""

import fcntl
import os
import struct
import zlib
from typing import BinaryIO

from knarr.linux.constants import F_OFD_SETLK

FORWARDING = "/proc/sys/net/ipv4/tcp_fastopen_key"
"""The file that a runtime locks while it reads or changes the IP forwarding settings."""
ALLOCATION = "/proc/sys/net/ipv4/route/flush"
"""The file that a Docker engine locks while it chooses subnets. :func:`reserve` takes independent byte-range locks on
the same file.
"""


def open_lock(path: str) -> BinaryIO:
    """Open one of the sysctl files that serve as locks. Closing the file releases the lock. Raises OSError."""
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CLOEXEC), "wb", buffering=0)


def reserve(name: str) -> BinaryIO | None:
    """Reserve a name until the returned file is closed, or return None if it is already reserved. Raises OSError."""
    file = open_lock(ALLOCATION)
    byte = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, zlib.crc32(name.encode()), 1, 0)
    try:
        fcntl.fcntl(file, F_OFD_SETLK, byte)
    except BlockingIOError:
        file.close()
        return None
    return file
