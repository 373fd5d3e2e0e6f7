"""Finds the processes of containers when cgroups are not available.

Each container has its own mount namespace. The root mount is an overlay whose upper directory contains the container's
ID in its path.
"""

import os

from knarr.linux import procfs


def pids_by_container(foreign: set[tuple[str, int]] | None = None) -> dict[str, list[int]]:
    """Return the pids of each container, by container ID.

    ``foreign`` is an optional cache of inaccessible processes. Pass the same set on every call to speed up polling.
    """
    # The inode distinguishes processes that reuse a pid.
    processes = [(entry.name, entry.inode()) for entry in os.scandir("/proc") if entry.name.isdigit()]
    foreign = set() if foreign is None else foreign
    foreign.intersection_update(processes)
    namespaces: dict[str, list[int]] = {}
    for name, inode in processes:
        try:
            if (name, inode) not in foreign:
                namespaces.setdefault(procfs.namespace(name, "mnt"), []).append(int(name))
        except PermissionError:
            foreign.add((name, inode))
        except OSError:  # the process has exited
            continue
    containers: dict[str, list[int]] = {}
    for pids in namespaces.values():
        if container := next(filter(None, map(_container_of, pids)), ""):
            containers.setdefault(container, []).extend(pids)
    return containers


def _container_of(pid: int) -> str:
    root = _root_of(pid)
    home, name = os.path.split(root.option("upperdir") if root else "")
    return os.path.basename(home) if name == "upper" else ""


def _root_of(pid: int) -> procfs.Mount | None:
    """Return a process's root mount, or None if the process has exited or is in a chroot."""
    try:
        with open(f"/proc/{pid}/mountinfo", "rb") as lines:
            root = next((line for line in lines if line.split(b" ", 5)[4] == b"/"), b"")
    except OSError:
        return None
    return procfs.Mount(os.fsdecode(root.rstrip(b"\n"))) if root else None


def signal_all(container: str, number: int) -> None:
    """Send a signal to all processes of a container, including processes that are forked in the meantime."""
    signaled: set[int] = set()
    while pids := set(pids_by_container().get(container, ())) - signaled:
        signaled |= pids
        for pid in pids:
            try:
                os.kill(pid, number)
            except ProcessLookupError:
                pass
