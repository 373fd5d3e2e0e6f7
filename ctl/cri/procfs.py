"""Reads a container's processes, namespaces and cgroups from /proc and /sys.

This works with any runtime on this host: it only needs the ``pid`` in the runtime's verbose status.
"""

import os
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
NAMESPACES = ("pid", "net", "ipc", "uts", "mnt", "user", "cgroup")


def namespaces(pid: int) -> dict[str, str]:
    """The inode number for each kind of namespace in which the process differs from this one. Empty if the process is
    gone."""
    by_kind = {}
    for kind in NAMESPACES:
        try:
            target, current = (os.readlink(f"/proc/{process}/ns/{kind}") for process in (pid, "self"))  # noqa: PTH115
        except OSError:
            continue
        if target != current:
            by_kind[kind] = target.partition("[")[2].rstrip("]")
    return by_kind


def cgroup_of(pid: int) -> str:
    """The process's cgroup, in the hierarchy where its path is deepest. Empty if the process is gone."""
    try:
        lines = Path(f"/proc/{pid}/cgroup").read_text().splitlines()
    except OSError:
        return ""
    return max((line.split(":", 2)[2] for line in lines), key=lambda path: path.count("/"))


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
        parent = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
        words = Path(f"/proc/{pid}/cmdline").read_bytes().rstrip(b"\0").split(b"\0")
    except OSError:
        return None
    return pid, parent, b" ".join(words).decode(errors="replace")


def root_layers(pid: int) -> tuple[str, list[str]] | None:
    """(upper, lowers from top to bottom) of the process's root; None if it is not an overlay or the process exited."""
    try:
        lines = Path(f"/proc/{pid}/mountinfo").read_text(errors="surrogateescape").splitlines()
    except OSError:
        return None
    for line in lines:
        mount, _, filesystem = line.partition(" - ")
        if mount.split()[4] == "/" and filesystem.split()[0] == "overlay":
            options = dict(option.partition("=")[::2] for option in filesystem.split()[-1].split(","))
            return options.get("upperdir", ""), options.get("lowerdir", "").split(":")
    return None
