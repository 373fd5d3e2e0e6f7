"""Process 1 of pods whose containers share a process namespace. It waits for the supervisor to exit, and then exits.

An interpreter would take a megabyte per pod for that; this list of system calls takes two pages. The process begins
with three descriptors: 0 and 2 are a socket to the supervisor, 1 is an empty mount namespace. SIGCHLD is ignored, so
the kernel reaps the orphans that it inherits.

What the calls do, in order:

1. Create the mount that all containers see as ``/proc``. Only a process of this namespace can.
2. Put it into a new mount namespace without processes, and send that to the supervisor, which copies the mount.
3. Enter the empty mount namespace, and drop all privileges.
4. Read from the socket. The supervisor never writes, so the read returns when it has exited.

Containers see this process. PR_SET_DUMPABLE keeps out those whose root lacks capabilities. One that may trace others
finds a process that can do nothing.
"""

import errno
import functools
import os
import socket
import struct

from knarr.cri_runtime.linux.calls import Call, errnos, program
from knarr.cri_runtime.linux.elf import SCRATCH, sealed_memfd
from knarr.cri_runtime.linux.namespace import clone3, unshare
from knarr.cri_runtime.linux.process import CAPABILITY_VERSION, close_all_but
from knarr.linux.constants import (
    AT_FDCWD,
    CLONE_NEWNS,
    CLONE_NEWPID,
    FSCONFIG_CMD_CREATE,
    FSCONFIG_SET_STRING,
    MNT_DETACH,
    MOUNT_ATTR_NODEV,
    MOUNT_ATTR_NOEXEC,
    MOUNT_ATTR_NOSUID,
    MOVE_MOUNT_F_EMPTY_PATH,
    MS_NODEV,
    MS_NOEXEC,
    MS_NOSUID,
    MS_PRIVATE,
    MS_RDONLY,
    MS_REC,
    PR_SET_DUMPABLE,
    PR_SET_NAME,
    PR_SET_NO_NEW_PRIVS,
    PR_SET_SECCOMP,
    SECCOMP_MODE_STRICT,
)
from knarr.linux.mount import mount, pivot_root, umount2

CONTROL_MESSAGE = struct.pack("<QiiQ", socket.CMSG_LEN(4), socket.SOL_SOCKET, socket.SCM_RIGHTS, 5)
"""The control message of sendmsg(2): SCM_RIGHTS, with descriptor 5."""
CALLS = [
    Call("prctl", PR_SET_DUMPABLE, 0, 0, 0, 0),
    Call("prctl", PR_SET_NAME, b"pause"),  # the kernel has named this process after a descriptor
    Call("fsopen", b"proc", 0),  # opens descriptor 3
    Call("fsconfig", 3, FSCONFIG_SET_STRING, b"source", b"proc", 0),
    Call("fsconfig", 3, FSCONFIG_CMD_CREATE, 0, 0, 0),
    Call("fsmount", 3, 0, MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV | MOUNT_ATTR_NOEXEC),  # opens descriptor 4
    Call("setns", 1, CLONE_NEWNS),
    Call("unshare", CLONE_NEWNS),
    Call("move_mount", 4, b"", AT_FDCWD, b"/", MOVE_MOUNT_F_EMPTY_PATH),
    Call("openat", 4, b"self/ns/mnt", os.O_RDONLY),  # opens descriptor 5: the new mount namespace
    Call("sendmsg", 0, (0, 0, (b".", 1), 1, CONTROL_MESSAGE, len(CONTROL_MESSAGE), 0), 0),
    Call("close_range", 3, 5, 0),
    Call("setns", 1, CLONE_NEWNS),
    Call("dup3", 0, 1, 0),
    Call("prctl", PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0),
    Call("capset", CAPABILITY_VERSION, bytes(24)),
    # From now on the kernel allows only read, write and exit. It refuses (EINVAL) if a filter is in force already.
    Call("prctl", PR_SET_SECCOMP, SECCOMP_MODE_STRICT, 0, 0, 0, tolerated=errnos(errno.EINVAL)),
    Call("read", 0, SCRATCH, 1),
    Call("exit", 0),
]


@functools.cache
def executable() -> int:
    """Return a file descriptor for the pause executable. The result is cached so that all pods share one copy."""
    return sealed_memfd("pause", program(CALLS, os.uname().machine))


def start(socket_fd: int, mounts: int) -> int:
    """Start the pause process in a new PID namespace, and return its pid. Raises OSError.

    ``mounts`` is a descriptor of an empty mount namespace.
    """
    pid, pidfd = clone3(CLONE_NEWPID)
    if pid == 0:
        try:
            for number, fd in enumerate((socket_fd, mounts, socket_fd)):
                os.dup2(fd, number)
            close_all_but([executable()], above=2)
            os.execve(executable(), ["pause"], {})
        finally:
            os._exit(1)
    os.close(pidfd)
    return pid


def empty_root() -> int:
    """Create and enter an empty, read-only mount namespace for pause processes, and return its descriptor.

    Raises OSError.
    """
    unshare(CLONE_NEWNS)
    namespace = os.open("/proc/self/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
    mount("", "/", "", MS_REC | MS_PRIVATE)
    # Any directory can become the root: pivot_root moves all processes whose root is the old one.
    mount("tmpfs", "/proc", "tmpfs", MS_RDONLY | MS_NOSUID | MS_NODEV | MS_NOEXEC, "mode=555")
    os.chdir("/proc")
    pivot_root(".", ".")
    umount2(".", MNT_DETACH)
    return namespace
