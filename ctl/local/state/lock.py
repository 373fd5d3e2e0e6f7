"""Locks between commands: only one at a time changes a cluster. The second of two ``ctl up`` finds it already up.

Commands that start different clusters at the same time each get a network and ports of their own.
"""

import fcntl
import os
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO

from knarr.ctl.local.state.errors import NotWritable
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.owned_files import check_unused
from knarr.ctl.local.state.staging import STAGE, roll_back
from knarr.linux import locks
from knarr.storage.disk_reserve import make_room
from knarr.storage.files import make_directory

REMINDER_S = 25.0
"""The delay after which a command reports what it is waiting for."""


def claim(name: str) -> socket.socket | None:
    """Reserve a name until the returned socket is closed or this process exits. Returns None if another process has it.

    This uses an abstract socket. Like bridges and ports it belongs to a network namespace, and it leaves no file.
    """
    reservation = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        reservation.bind(f"\0knarr {name}")
    except OSError:
        reservation.close()
        return None
    return reservation


def claim_network(name: str) -> BinaryIO | socket.socket | None:
    """As :func:`claim`, for a bridge or an address range. Other users cannot hold a name that root needs."""
    try:
        return locks.reserve(name)
    except OSError:
        return claim(name)


@contextmanager
def exclusive(layout: Layout) -> Iterator[None]:
    """Hold the lock of the state directory during the block; first wait for other holders. Raises LocalClusterError."""
    is_new = not layout.state_dir.exists()
    make_room(layout.runtime_root)
    try:
        check_unused(layout)
        make_directory(layout.state_dir, 0o755)
        lock = os.open(layout.lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as err:
        raise NotWritable(layout.state_dir, err) from err
    try:
        line = f"waiting for another command that changes the cluster in {layout.state_dir}\n"
        reminder = threading.Timer(REMINDER_S, sys.stderr.write, [line])
        reminder.start()
        try:
            fcntl.flock(lock, fcntl.LOCK_EX)
        finally:
            reminder.cancel()
        roll_back(layout)
        yield
    finally:
        os.close(lock)
        if is_new and layout.state_dir.is_dir() and list(layout.state_dir.iterdir()) == [layout.lock]:
            layout.lock.unlink()
            layout.state_dir.rmdir()


def discard_staged(layout: Layout) -> None:
    """Remove what a killed restore has left, also if the state directory has no cluster. Raises LocalClusterError."""
    if (layout.state_dir / STAGE).exists():
        with exclusive(layout):
            pass
