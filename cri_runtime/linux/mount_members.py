"""Finds and stops the processes in a mount namespace.

A host process that replaces a container (``ctl intercept``) gets its own mount namespace. The namespace identifies all
of its descendants, even daemons, without a cgroup or a PID namespace.
"""

import os
import signal
import time

from knarr.linux import procfs
from knarr.linux.signals import signal_found

POLL_S = 0.01
KILL_TIMEOUT_S = 30
"""How long to wait for a process that SIGKILL does not end, such as one that waits for a dead NFS server."""


def members(namespace: int, network: str = "") -> list[int]:
    """Return the pids in a mount namespace, given as a file descriptor.

    ``network`` optionally filters by network namespace.
    """
    identity = f"mnt:[{os.fstat(namespace).st_ino}]"
    found = []
    for pid in procfs.pids():
        try:
            if procfs.namespace(pid, "mnt") == identity and network in ("", procfs.namespace(pid, "net")):
                found.append(pid)
        except OSError:  # it has exited, or belongs to another user
            continue
    return found


def stop_members(namespace: int, grace_s: float, network: str = "") -> None:
    """Send SIGTERM to all processes in a mount namespace, send SIGKILL after ``grace_s``, and wait for them to exit."""

    def find() -> list[int]:
        return members(namespace, network)

    kill_at = time.monotonic() + grace_s
    terminated: set[int] = set()
    while (pids := find()) and time.monotonic() < kill_at + KILL_TIMEOUT_S:
        if time.monotonic() >= kill_at:
            signal_found(pids, signal.SIGKILL, find)
        else:
            signal_found(set(pids) - terminated, signal.SIGTERM, find)
        terminated.update(pids)
        time.sleep(POLL_S)
