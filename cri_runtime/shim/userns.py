"""Creates user namespaces for pods and for containers with keep-id; see user_namespaces(7).

A process enters its user namespace last, after the node's root user has built the root file system. Mounts and devices
therefore belong to the node, and the pod only has unprivileged access to them.
"""

import os

from knarr.cri_runtime.linux.user_namespace import create_user_namespace
from knarr.linux import procfs
from knarr.linux.id_swap import IdSwap, swapped_map
from knarr.linux.paths import Held
from knarr.linux.privileges import PRIVILEGES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.spec import Process, Spec, UserNamespace


def create_namespace(ids: UserNamespace, flags: int) -> int:
    """Create a pod's user namespace and return its descriptor. Raises OSError.

    Also create and join the namespaces in ``flags``, which are owned by the new user namespace.
    """
    maps = {"uid": f"0 {ids['uid']} {ids['uids']}\n", "gid": f"0 {ids['gid']} {ids['gids']}\n"}
    return create_user_namespace(maps, flags)


def create_swapped_namespace(uid: int, gid: int) -> int:
    """Create a user namespace in which these IDs trade places with root, and return its descriptor. Raises OSError."""
    maps = {}
    for name, kept in (("uid", uid), ("gid", gid)):
        with open(f"/proc/self/{name}_map", "rb") as file:
            maps[name] = swapped_map(file.read().decode(), kept)
    return create_user_namespace(maps)


def open_same_user(pid: int, process: Process) -> Held | None:
    """Open the user namespace of ``pid`` if it gives the node's only user the IDs that ``process`` asks for.

    An exec must join that namespace, because it could not open the files in /proc/1 from a namespace of its own.
    """
    ids = process["uid"], process["gid"]
    if not PRIVILEGES.has_one_id or ids == (0, 0):
        return None
    try:
        maps = [procfs.read(pid, name).split() for name in ("uid_map", "gid_map")]
        if maps == [[str(number), "0", "1"] for number in ids]:
            return Held(os.open(f"/proc/{pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC))
    except OSError:
        pass  # the process has exited, which the exec reports
    return None


def chown_streams(spec: Spec, fds: tuple[int, ...]) -> None:
    """Make the container's user the owner of its standard streams. Raises OSError.

    This lets programs reopen the streams through paths such as /dev/stdout.
    """
    uid, gid = IdSwap(*spec.get("swapped_ids", ()))(spec["process"]["uid"], spec["process"]["gid"])
    if spec["userns"]:
        uid, gid = uid + spec["userns"]["uid"], gid + spec["userns"]["gid"]
    if uid:
        for fd in fds:
            if os.fstat(fd).st_rdev != os.makedev(1, 3):
                os.fchown(fd, *PRIVILEGES.owner(uid, -1 if os.isatty(fd) else gid))  # a terminal keeps the group tty
