"""Reads a container's processes, namespaces and cgroups from /proc and /sys.

This works with any runtime on this host: it only needs the ``pid`` in the runtime's verbose status.
"""

from pathlib import Path

from knarr.cri_runtime.linux.container_pids import pids_by_container
from knarr.linux import procfs

CGROUPS = Path("/sys/fs/cgroup")
NAMESPACES = ("pid", "net", "ipc", "uts", "mnt", "user", "cgroup")


def namespaces(pid: int) -> dict[str, str]:
    """Return the namespaces that ``pid`` does not share with the current process, as a dict from type to inode."""
    by_kind = {}
    for kind in NAMESPACES:
        try:
            target, current = procfs.namespace(pid, kind), procfs.namespace("self", kind)
        except OSError:
            continue
        if target != current:
            by_kind[kind] = target.partition("[")[2].rstrip("]")
    return by_kind


def cgroup_of(pid: int, container_id: str) -> str:
    """Return the cgroup of a container's process, or an empty string if the container has no cgroup of its own.

    Runtimes put the container's ID in the cgroup's name. Any other cgroup is shared with processes of the host.
    """
    try:
        return next((path for path in procfs.cgroups(pid).values() if container_id in path), "")
    except OSError:
        return ""


def processes(cgroup: str) -> list[tuple[int, int, str]]:
    """Return the pid, parent pid and command line of each process in the cgroup, sorted by pid."""
    pids: set[int] = set()
    for top in (CGROUPS, *(entry for entry in CGROUPS.iterdir() if entry.is_dir())):
        try:
            pids |= {int(pid) for pid in (top / cgroup.lstrip("/") / "cgroup.procs").read_text().split()}
        except OSError:
            continue
    return [process for pid in sorted(pids) if (process := _process(pid))]


def processes_without_cgroup(pid: int, container_id: str) -> list[tuple[int, int, str]]:
    """Like :func:`processes`, for a container that has no cgroup. ``pid`` is the container's first process."""
    pids = {pid, *pids_by_container().get(container_id, ())}
    return list(filter(None, map(_process, sorted(pids))))


def _process(pid: int) -> tuple[int, int, str] | None:
    try:
        return pid, procfs.Stat(pid).parent, procfs.command(pid)
    except OSError:
        return None


def root_layers(pid: int) -> tuple[str, list[str]] | None:
    """Return the upper and lower directories of a process's overlay root file system.

    Returns None if the root is not an overlay or the process has exited.
    """
    try:
        roots = [mount for mount in procfs.mounts(pid) if mount.target == "/" and mount.filesystem == "overlay"]
    except OSError:
        return None
    return (roots[0].option("upperdir"), roots[0].option("lowerdir").split(":")) if roots else None
