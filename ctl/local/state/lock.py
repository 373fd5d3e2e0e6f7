"""Locks that keep concurrent ``ctl`` commands from changing the same cluster, or choosing the same network or ports."""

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
    """Reserve a bridge name or an address range until the result is closed. Returns None if it is already reserved."""
    # Prefer a lock that other users cannot take. Any user can bind an abstract socket.
    try:
        return locks.reserve(name)
    except OSError:
        return claim(name)


@contextmanager
def exclusive(layout: Layout) -> Iterator[None]:
    """Lock the state directory during the block, waiting for the lock if necessary. Raises LocalClusterError."""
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
    """Remove the files that an interrupted restore has left in the state directory. Raises LocalClusterError."""
    if (layout.state_dir / STAGE).exists():
        with exclusive(layout):
            pass
