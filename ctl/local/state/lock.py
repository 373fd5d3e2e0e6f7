"""Locks that keep concurrent ``ctl`` commands from changing the same cluster, or choosing the same network or ports.

A purge deletes the lock file, as its last step. A command that was waiting then holds a lock that excludes no other
command, so it must notice the deletion, and lock a new file.
"""

import fcntl
import os
import socket
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.directory import create_state_dir
from knarr.ctl.local.state.errors import ClusterPurged, NotWritable
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.location import discard_copied_processes
from knarr.ctl.local.state.owned_files import check_unused
from knarr.ctl.local.state.staging import roll_back
from knarr.linux import locks
from knarr.storage.disk_reserve import make_room
from knarr.storage.files import is_at

REMINDER_S = 25.0
"""The delay after which a command reports what it is waiting for."""
PORTS_POLL_S = 0.1

rootless_records: dict[Path, int] = {}
"""Maps each state directory whose namespaces this process has entered to a descriptor of its rootless.json."""
_held: set[tuple[int, Path]] = set()
"""The directories that this process has locked, each with the ID of the thread that holds the lock."""


def claim(name: str) -> socket.socket | None:
    """Reserve a name until the returned socket is closed or this process exits. Returns None if it is already taken.

    This uses an abstract socket, which leaves no file, and belongs to a network namespace just as bridges and ports do.
    """
    reservation = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        reservation.bind(f"\0knarr {name}")
    except OSError:
        reservation.close()
        return None
    return reservation


def claim_cluster(layout: Layout) -> socket.socket | None:
    """Reserve the name of a ``ctl kind`` cluster. Returns None if another command is creating or deleting it."""
    return claim(f"cluster {layout.cgroup_root}")


def claim_network(name: str) -> BinaryIO | socket.socket | None:
    """Reserve a bridge name or an address range until the result is closed. Returns None if it is already reserved."""
    # Prefer a lock that other users cannot take. Any user can bind an abstract socket.
    try:
        return locks.reserve(name)
    except OSError:
        return claim(name)


@contextmanager
def exclusive_ports(offset: int) -> Iterator[None]:
    """Keep other clusters with this port offset from starting during the block, waiting for them if necessary.

    Otherwise two clusters could both find the ports free, and each could get some of them.
    """
    with _reminding(f"another cluster that is starting with --port-offset {offset}"):
        while (reservation := claim_network(f"start at offset {offset}")) is None:
            time.sleep(PORTS_POLL_S)
    with reservation:
        yield


@contextmanager
def exclusive(layout: Layout) -> Iterator[None]:
    """Lock the state directory during the block, waiting for the lock if necessary. Raises LocalClusterError.

    Whatever the caller has read from the directory before may be out of date by then.
    """
    make_room(layout.runtime_root)
    try:
        with suppress(FileNotFoundError):  # a purge is removing it
            check_unused(layout)
    except OSError as err:
        raise NotWritable(layout.state_dir, err) from err
    with locked_directory(layout.state_dir):
        record = rootless_records.get(layout.state_dir)
        if record is not None and not is_at(record, layout.rootless):
            raise ClusterPurged(layout.state_dir)
        roll_back(layout)
        discard_copied_processes(layout)
        yield


@contextmanager
def exclusive_cluster(layout: Layout) -> Iterator[LocalCluster]:
    """Lock an existing cluster, then read its settings, and yield the cluster. Raises LocalClusterError."""
    LocalCluster.load(layout)  # reports that there is no cluster, without creating a lock file
    with exclusive(layout):
        yield LocalCluster.load(layout)


@contextmanager
def locked_directory(directory: Path) -> Iterator[None]:
    """Hold the lock file of a directory during the block. A thread can nest such blocks. Raises NotWritable.

    A missing directory is created, and is removed again if the block leaves no files in it.
    """
    key = (threading.get_ident(), directory)
    if key in _held:
        yield
        return
    path = Layout(directory).lock
    lock, is_new = acquire(directory, path)
    try:
        _held.add(key)
        yield
    finally:
        _held.discard(key)
        with suppress(OSError):  # the next command may create a new lock file as soon as this one is gone
            if is_new and is_at(lock, path) and list(directory.iterdir()) == [path]:
                path.unlink()
                directory.rmdir()
        os.close(lock)


def acquire(directory: Path, file: Path | None = None) -> tuple[int, bool]:
    """Lock a directory, or a ``file`` in it, and create them first if necessary. Raises NotWritable.

    Return the descriptor that holds the lock, and whether the directory was missing.
    """
    path = file or directory
    is_new = False
    while True:
        with ExitStack() as stack:
            try:
                is_new |= not directory.exists()
                create_state_dir(directory)
            except OSError as err:
                raise NotWritable(directory, err) from err
            try:
                lock = os.open(path, os.O_RDWR | os.O_CREAT if file else os.O_RDONLY, 0o600)
            except OSError as err:
                if isinstance(err, FileNotFoundError) and not directory.exists():
                    continue
                raise NotWritable(directory, err) from err
            stack.callback(os.close, lock)
            if file is None:  # the caller will enter a user namespace, so it must not start a reminder's thread
                fcntl.flock(lock, fcntl.LOCK_EX)
            else:
                with _reminding(f"another command that changes the cluster in {directory}"):
                    fcntl.flock(lock, fcntl.LOCK_EX)
            if is_at(lock, path):
                stack.pop_all()
                return lock, is_new


@contextmanager
def _reminding(subject: str) -> Iterator[None]:
    """Report what the block is waiting for, if it takes long."""
    reminder = threading.Timer(REMINDER_S, sys.stderr.write, [f"waiting for {subject}\n"])
    reminder.start()
    try:
        yield
    finally:
        reminder.cancel()
