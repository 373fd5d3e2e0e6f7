"""The user namespace of a pod, or of a container with keep-id. Each process enters it after all other namespaces.

The node's root user builds the root file systems before that. So the mounts and devices of a pod belong to the node,
and the pod's processes can do to them what an unprivileged user can. Source: user_namespaces(7).
"""

import os
import signal

from knarr.cri_runtime.linux.namespace import clone3, setns, unshare
from knarr.cri_runtime.linux.process import write
from knarr.linux.constants import CLONE_NEWUSER
from knarr.linux.id_swap import IdSwap, swapped_map
from knarr.linux.privileges import PRIVILEGES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.spec import Spec, UserNamespace

KINDS = ("net", "uts", "ipc")


def create_namespace(ids: "UserNamespace", flags: int) -> int:
    """Create the user namespace, and the pod's other new namespaces (``flags``), which it owns. Join the others, and
    return a descriptor of the user namespace. A child creates them all, and is killed afterwards. Raises OSError."""
    return _create({"uid": f"0 {ids['uid']} {ids['uids']}\n", "gid": f"0 {ids['gid']} {ids['gids']}\n"}, flags)


def create_swapped_namespace(uid: int, gid: int) -> int:
    """Create a user namespace in which these IDs trade places with root, and return its descriptor. Raises OSError."""
    maps = {}
    for name, kept in (("uid", uid), ("gid", gid)):
        with open(f"/proc/self/{name}_map", "rb") as file:
            maps[name] = swapped_map(file.read().decode(), kept)
    return _create(maps, 0)


def _create(maps: dict[str, str], flags: int) -> int:
    current = {kind: os.stat(f"/proc/self/ns/{kind}").st_ino for kind in KINDS}
    go, proceed = os.pipe2(os.O_CLOEXEC)
    ready, ready_writer = os.pipe2(os.O_CLOEXEC)
    pid, pidfd = clone3(CLONE_NEWUSER)
    if pid == 0:
        os.close(proceed)
        os.close(ready)
        _run_namespace_holder(flags, go, ready_writer)
    try:
        os.close(go)
        os.close(ready_writer)
        for name, text in maps.items():
            write(f"/proc/{pid}/{name}_map", text)
        os.write(proceed, b"1")
        if not os.read(ready, 1):
            raise OSError(0, "the namespaces could not be made", "")
        namespace = os.open(f"/proc/{pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC)
        for kind in KINDS:
            _join(f"/proc/{pid}/ns/{kind}", current[kind])
        return namespace
    finally:
        os.kill(pid, signal.SIGKILL)
        try:
            os.waitpid(pid, 0)
        except ChildProcessError:
            pass  # the kernel has reaped it
        for fd in (pidfd, proceed, ready):
            os.close(fd)


def _run_namespace_holder(flags: int, go: int, ready_writer: int) -> None:
    try:
        signal.set_wakeup_fd(-1)
        if os.read(go, 1):
            unshare(flags)
            os.write(ready_writer, b"1")
            os.read(go, 1)  # until this process is killed, or its parent has exited
    finally:
        os._exit(0)


def _join(path: str, own: int) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if os.fstat(fd).st_ino != own:
            setns(fd)
    finally:
        os.close(fd)


def chown_streams(spec: "Spec", fds: tuple[int, ...]) -> None:
    """Make a process's user the owner of its streams: programs open them by name, as /dev/stdout. Raises OSError."""
    uid, gid = IdSwap(*spec.get("swapped_ids", ()))(spec["process"]["uid"], spec["process"]["gid"])
    if spec["userns"]:
        uid, gid = uid + spec["userns"]["uid"], gid + spec["userns"]["gid"]
    if uid:
        for fd in fds:
            if os.fstat(fd).st_rdev != os.makedev(1, 3):
                os.fchown(fd, *PRIVILEGES.owner(uid, -1 if os.isatty(fd) else gid))  # a terminal keeps the group tty
