"""Finds the processes of containers when cgroups are not available.

Each container has its own mount namespace, whose root is an overlay. The container's ID is read from the path of the
overlay's upper directory.

The search first groups all processes by mount namespace. A group may be wrong, because a process can change its
namespace while /proc is being read. As a second check, a process's root directory must therefore be on one of the
container's mounts.

A node without namespaces uses :func:`traced_pids`. There, each container has a tracer process, and the container
consists of the processes that the tracer is attached to with ptrace(2).
"""

import os
from contextlib import suppress

from knarr.linux import procfs
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held
from knarr.linux.signals import signal_every

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

TRACER_NAME = "knarr-tracer"
"""The process name of a container's tracer.

A tracer has its container's directory open as standard input, so /proc/PID/fd/0 shows which container it traces.
"""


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
                namespaces.setdefault(_namespace_of(name), []).append(int(name))
        except PermissionError:
            foreign.add((name, inode))
        except OSError:  # the process has exited
            continue
    namespaces.pop(procfs.namespace("self", "mnt"), None)
    containers: dict[str, list[int]] = {}
    for pids in namespaces.values():
        for witness in pids:
            container, members = _members_beside(witness, pids)
            if members:
                containers.setdefault(container, []).extend(members)
                break
    return containers


def traced_pids(foreign: object = None) -> dict[str, list[int]]:
    """Like :func:`pids_by_container`, but for a node without namespaces."""
    by_tracer: dict[int, list[int]] = {}
    for pid in procfs.pids():
        with suppress(OSError):  # the process has exited
            tracer = int(procfs.read(pid, "status").partition("\nTracerPid:")[2].split()[0])
            by_tracer.setdefault(tracer, []).append(pid)
    containers = {}
    for tracer, pids in by_tracer.items():
        with suppress(OSError):  # the processes are not traced, or their tracer belongs to another user
            if procfs.name(tracer) == TRACER_NAME:
                containers[os.path.basename(os.readlink(f"/proc/{tracer}/fd/0"))] = pids
    return containers


def _namespace_of(pid: str) -> str:
    try:
        return procfs.namespace(pid, "mnt")
    except OSError:
        return procfs.namespace(procfs.live_thread(int(pid)), "mnt")


def _members_beside(witness: int, pids: list[int]) -> tuple[str, list[int]]:
    """Return the ID of the container in which process ``witness`` runs, and those ``pids`` that run there too.

    The list of pids is empty if ``witness`` has exited, is in a chroot, or is not in a container.
    """
    try:
        # The open file keeps the mount namespace alive, so its mount IDs cannot be reused during the check.
        with open(f"/proc/{procfs.live_thread(witness)}/mountinfo", "rb") as file:
            lines = file.readlines()
            container = _container_of(lines)
            if not container:
                return "", []
            mounts = {int(line.partition(b" ")[0]) for line in lines}
            return container, [pid for pid in pids if _is_member(pid, mounts)]
    except OSError:
        return "", []


def _container_of(mountinfo: list[bytes]) -> str:
    root = next((line for line in mountinfo if line.split(b" ", 5)[4] == b"/"), b"")
    upper = procfs.Mount(os.fsdecode(root.rstrip(b"\n"))).option("upperdir") if root else ""
    home, name = os.path.split(upper)
    return os.path.basename(home) if name == "upper" else ""


def _is_member(pid: int, mounts: set[int]) -> bool:
    """Return whether a process belongs to a container. ``mounts`` contains the IDs of that container's mounts."""
    try:
        thread = procfs.live_thread(pid)
        if _mount_id(f"/proc/{thread}/root") not in mounts:
            return False
        # Exclude a pod's supervisor and 'ctl intercept', which briefly enter a container to copy mounts.
        program = f"/proc/{thread}/exe"
        return _mount_id(program) in mounts or not os.path.samefile(program, "/proc/self/exe")
    except OSError:  # the process has exited
        return False


def _mount_id(path: str) -> int:
    with Held(os.open(path, O_PATH | os.O_CLOEXEC)) as fd:
        return procfs.mount_id(fd)


def signal_all(container: str, number: int, find: Callable[[], dict[str, list[int]]]) -> None:
    """Send a signal to all processes that ``find`` lists for a container, including those forked in the meantime."""
    signal_every(lambda: find().get(container, []), number)
