"""Finds and stops the processes in a mount namespace.

A host process that replaces a container (``ctl intercept``) gets its own mount namespace. The namespace identifies all
of its descendants, even daemons, without a cgroup or a PID namespace.
"""

import os
import signal
import time

from knarr.linux import procfs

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
    kill_at = time.monotonic() + grace_s
    terminated: set[int] = set()
    while (pids := members(namespace, network)) and time.monotonic() < kill_at + KILL_TIMEOUT_S:
        is_overdue = time.monotonic() >= kill_at
        for pid in pids:
            if is_overdue:
                _send(pid, signal.SIGKILL)
            elif pid not in terminated:
                _send(pid, signal.SIGTERM)
        terminated.update(pids)
        time.sleep(POLL_S)


def _send(pid: int, number: int) -> None:
    try:
        os.kill(pid, number)
    except (ProcessLookupError, PermissionError):
        pass
