"""Tracks the host process that temporarily replaces a container during ``ctl intercept``."""

import errno
import os

from knarr.cri_runtime.linux.mount_members import stop_members
from knarr.cri_runtime.shim.failures import Failure
from knarr.cri_runtime.shim.pod_setup import write_sysctl
from knarr.cri_runtime.shim.spawn import open_process
from knarr.linux import procfs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.messages import Message

GRACE_S = 3
"""How long an intercepting host process may take to exit after SIGTERM. The supervisor is blocked during this wait."""
ROUTE_LOCALNET = "net.ipv4.conf.all.route_localnet"
"""The sysctl that ``ctl intercept`` sets in the pod, so that packets can reach a program that listens on 127.0.0.1."""


class Lease:
    """An active interception of a container, which lasts until the requesting process (the holder) exits.

    ``terms`` has the keys "holder", "program", "description" and "host_network". The program replaces the container,
    and must be a child of the holder in its own mount namespace. Both processes are given as (pid, start time).
    """

    def __init__(self, terms: Message) -> None:
        self.holder_pid = terms["holder"][0]
        self.description = terms["description"]
        self._route_localnet = "" if terms["host_network"] else _read_sysctl(ROUTE_LOCALNET)
        with open_process(*terms["holder"]) as holder, open_process(*terms["program"]):
            self._namespace = _open_own_namespace(terms["program"][0], self.holder_pid)
            self.pidfd = os.dup(holder)

    def end(self, is_last: bool) -> None:
        """Stop the intercepting program, and close the file descriptors.

        Unless ``is_last`` is true, only processes in this pod's network are stopped, because the program may serve
        other replicas.
        """
        try:
            if self._route_localnet:
                write_sysctl(ROUTE_LOCALNET, self._route_localnet)
        except OSError:
            pass  # then the holder could not change it either
        stop_members(self._namespace, GRACE_S, "" if is_last else procfs.namespace("self", "net"))
        os.close(self._namespace)
        os.close(self.pidfd)


def _open_own_namespace(program: int, holder: int) -> int:
    """Open the program's mount namespace, after checking that the namespace is not shared.

    The check matters because all processes in the namespace are killed later. Raises Failure or OSError.
    """
    shared = {procfs.namespace(process, "mnt") for process in ("self", holder)}
    if procfs.Stat(program).parent != holder or procfs.namespace(program, "mnt") in shared:
        raise Failure("intercept", errno.EINVAL, "", "the program is not the holder's child in a new mount namespace")
    return os.open(f"/proc/{program}/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)


def _read_sysctl(name: str) -> str:
    with open("/proc/sys/" + name.replace(".", "/")) as file:
        return file.read()
