"""The lease by which a program of the host has a container's place: see ``interception.py``."""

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
"""How long the program may take to exit after SIGTERM. The supervisor can do nothing else meanwhile."""
ROUTE_LOCALNET = "net.ipv4.conf.all.route_localnet"
"""The holder sets it in the pod, to deliver packets to a program that listens on 127.0.0.1."""


class Lease:
    """It lasts as long as the process ``holder``. ``terms`` also has ``program``, a child of the holder in a mount
    namespace of its own, ``description`` and ``host_network``. Processes are pairs of (pid, start time)."""

    def __init__(self, terms: "Message") -> None:
        """Raises Failure, OSError."""
        self.holder_pid = terms["holder"][0]
        self.description = terms["description"]
        self._route_localnet = "" if terms["host_network"] else _read_sysctl(ROUTE_LOCALNET)
        with open_process(*terms["holder"]) as holder, open_process(*terms["program"]):
            self._namespace = _open_own_namespace(terms["program"][0], self.holder_pid)
            self.pidfd = os.dup(holder)

    def end(self, is_last: bool) -> None:
        """Stop the program, and close the descriptors. Unless ``is_last``, the holder may have other replicas, so the
        program is stopped only if it runs in this pod."""
        try:
            if self._route_localnet:
                write_sysctl(ROUTE_LOCALNET, self._route_localnet)
        except OSError:
            pass  # then the holder could not change it either
        stop_members(self._namespace, GRACE_S, "" if is_last else procfs.namespace("self", "net"))
        os.close(self._namespace)
        os.close(self.pidfd)


def _open_own_namespace(program: int, holder: int) -> int:
    """All processes in the namespace will be killed, so it must not be one that others use. Raises Failure, OSError."""
    shared = {procfs.namespace(process, "mnt") for process in ("self", holder)}
    if procfs.Stat(program).parent != holder or procfs.namespace(program, "mnt") in shared:
        raise Failure("intercept", errno.EINVAL, "", "the program is not the holder's child in a new mount namespace")
    return os.open(f"/proc/{program}/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)


def _read_sysctl(name: str) -> str:
    with open("/proc/sys/" + name.replace(".", "/")) as file:
        return file.read()
