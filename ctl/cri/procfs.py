"""Reads a container's processes, namespaces and cgroups from /proc and /sys.

This works with any runtime on this host: it only needs the ``pid`` in the runtime's verbose status.
"""

from pathlib import Path

from knarr.linux import procfs

CGROUPS = Path("/sys/fs/cgroup")
NAMESPACES = ("pid", "net", "ipc", "uts", "mnt", "user", "cgroup")


def namespaces(pid: int) -> dict[str, str]:
    """The inode number for each kind of namespace in which the process differs from this one. Empty if the process is
    gone."""
    by_kind = {}
    for kind in NAMESPACES:
        try:
            target, current = procfs.namespace(pid, kind), procfs.namespace("self", kind)
        except OSError:
            continue
        if target != current:
            by_kind[kind] = target.partition("[")[2].rstrip("]")
    return by_kind


def cgroup_of(pid: int) -> str:
    """The process's cgroup, in the hierarchy where its path is deepest. Empty if the process is gone."""
    try:
        return max(procfs.cgroups(pid).values(), key=lambda path: path.count("/"))
    except OSError:
        return ""


def processes(cgroup: str) -> list[tuple[int, int, str]]:
    """(pid, parent, command line) of all processes in the cgroup, sorted by pid. Searches all hierarchies."""
    pids: set[int] = set()
    for top in (CGROUPS, *(entry for entry in CGROUPS.iterdir() if entry.is_dir())):
        try:
            pids |= {int(pid) for pid in (top / cgroup.lstrip("/") / "cgroup.procs").read_text().split()}
        except OSError:
            continue
    return [process for pid in sorted(pids) if (process := _process(pid))]


def _process(pid: int) -> tuple[int, int, str] | None:
    try:
        return pid, procfs.Stat(pid).parent, procfs.command(pid)
    except OSError:
        return None


def root_layers(pid: int) -> tuple[str, list[str]] | None:
    """(upper, lowers from top to bottom) of the process's root; None if it is not an overlay or the process exited."""
    try:
        roots = [mount for mount in procfs.mounts(pid) if mount.target == "/" and mount.filesystem == "overlay"]
    except OSError:
        return None
    return (roots[0].option("upperdir"), roots[0].option("lowerdir").split(":")) if roots else None
