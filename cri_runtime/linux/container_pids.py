"""Finds the processes of containers without cgroups.

Each container has a mount namespace of its own. The root of that is an overlay, whose upper directory has the
container's id in its path.
"""

import os

from knarr.linux import procfs


def pids_by_container(known: dict[tuple[str, int], str] | None = None) -> dict[str, list[int]]:
    """The pids of each container that has processes, by the container's id.

    A caller that polls passes the same dictionary as ``known`` each time. It caches the results that are final: a
    process stays in its container, and one outside our user namespace enters none. The keys are name and inode in
    /proc, since a reused pid gets another inode.
    """
    known = {} if known is None else known
    processes = {(entry.name, entry.inode()) for entry in os.scandir("/proc") if entry.name.isdigit()}
    for process in known.keys() - processes:
        del known[process]
    namespaces: dict[str, list[tuple[str, int]]] = {}
    for process in processes - known.keys():
        try:
            namespaces.setdefault(os.readlink(f"/proc/{process[0]}/ns/mnt"), []).append(process)
        except PermissionError:
            known[process] = ""
        except OSError:  # the process has exited
            continue
    for members in namespaces.values():
        if container := next(filter(None, (_container_of(int(name)) for name, _ in members)), ""):
            known.update(dict.fromkeys(members, container))
    containers: dict[str, list[int]] = {}
    for pid, container in sorted((int(name), container) for (name, _), container in known.items() if container):
        containers.setdefault(container, []).append(pid)
    return containers


def _container_of(pid: int) -> str:
    try:
        upper = next((mount.option("upperdir") for mount in procfs.mounts(pid) if mount.target == "/"), "")
    except OSError:
        return ""
    home, name = os.path.split(upper)
    return os.path.basename(home) if name == "upper" else ""


def signal_all(container: str, number: int) -> None:
    """Send a signal to all processes of a container, also to those that they fork meanwhile."""
    signaled: set[int] = set()
    while pids := set(pids_by_container().get(container, ())) - signaled:
        signaled |= pids
        for pid in pids:
            try:
                os.kill(pid, number)
            except ProcessLookupError:
                pass
