"""Locks that span a network namespace, and that only its administrator can take.

Runtimes and commands of different state directories share the devices and settings of their network namespace, but no
file. So they lock sysctl files, which exist once per namespace. Any process that can open a file can lock it, so these
are files that only root may open. Their content is neither read nor written.
"""

import fcntl
import os
import struct
import zlib
from typing import BinaryIO

from knarr.linux.constants import F_OFD_SETLK

FORWARDING = "/proc/sys/net/ipv4/tcp_fastopen_key"
"""Locked while a runtime reads or changes packet forwarding."""
ALLOCATION = "/proc/sys/net/ipv4/route/flush"
"""Locked as a whole while an engine chooses subnets, and by byte for :func:`reserve`. The two kinds are independent."""


def open_lock(path: str) -> BinaryIO:
    """Open FORWARDING or ALLOCATION for locking; closing the file releases the lock. Raises OSError."""
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CLOEXEC), "wb", buffering=0)


def reserve(name: str) -> BinaryIO | None:
    """Reserve a name until the returned file is closed; None if it is reserved already. Raises OSError."""
    file = open_lock(ALLOCATION)
    byte = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, zlib.crc32(name.encode()), 1, 0)
    try:
        fcntl.fcntl(file, F_OFD_SETLK, byte)
    except BlockingIOError:
        file.close()
        return None
    return file
