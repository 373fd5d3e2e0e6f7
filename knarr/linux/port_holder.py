"""Find the process that holds a port, and describe it for error messages.

``knarr/containers/port_users.py`` also finds the container or pod for which a process holds a port.
"""

import socket
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import NamedTuple

from knarr.linux import procfs
from knarr.linux.constants import IP_FREEBIND

TABLES = {socket.IPPROTO_TCP: ("tcp", "0A"), socket.IPPROTO_UDP: ("udp", "07")}
"""The file name in /proc/net for each protocol, and the state code of a listening socket in that file."""
WILDCARDS = ("0.0.0.0", "::")

STOP = "stop it"
MOVE_CLUSTER = "move the cluster's ports with 'ctl down; ctl up --port-offset N'"
CHANGE_SERVICE = "change the port of the Service that 'ctl get services -A' shows"
FREE_IN_CLUSTER = "free the port in that cluster ('ctl down; ctl up --registry-port 0' if its registry has it)"
COMPONENTS = {
    "knarr.cri_runtime.registry": ("the cluster's registry", MOVE_CLUSTER),
    "knarr.raftstore": ("the cluster's store", MOVE_CLUSTER),
    "knarr.control apiserver": ("the cluster's API server", MOVE_CLUSTER),
    "knarr.control scheduler": ("the cluster's scheduler", MOVE_CLUSTER),
    "knarr.control controllers": ("the cluster's controller manager", MOVE_CLUSTER),
    "knarr.control kubelet": ("the cluster's kubelet", MOVE_CLUSTER),
    "knarr.control hollow": ("the cluster's hollow nodes", MOVE_CLUSTER),
    "knarr.proxy": ("the cluster's service proxy", MOVE_CLUSTER),
    "knarr.proxy.worker": ("the service proxy of a cluster", CHANGE_SERVICE),
    "knarr.proxy.ingress.server": ("the HTTP server of a cluster", CHANGE_SERVICE),
    "knarr.ctl.outside": ("the port forwarder of a rootless cluster", FREE_IN_CLUSTER),
}
"""A display name and advice on freeing the port for each knarr process, keyed by its ``python -m`` arguments."""


class Server(NamedTuple):
    """A TCP socket that listens, or a UDP socket that is not connected."""

    address: str
    port: int
    inode: int
    uid: int


class Holder(NamedTuple):
    """A process that holds a port, such as ``nginx (pid 812)``, with advice on freeing the port.

    ``module`` is the Python module that the process runs, if any.
    """

    name: str
    remedy: str = STOP
    module: str = ""
    pid: int = 0


def servers(protocol: int, process: str = "thread-self") -> Iterator[Server]:
    """Yield the server sockets in the network namespace of this thread, or of another ``process`` in /proc."""
    with suppress(OSError):
        yield from read_servers(protocol, process)


def read_servers(protocol: int, process: int | str) -> list[Server]:
    """Like :func:`servers`, but raises OSError if the process is gone or hidden."""
    table, state = TABLES[socket.IPPROTO_TCP if protocol == socket.IPPROTO_TCP else socket.IPPROTO_UDP]
    rows = [*procfs.sockets(process, table, state)]
    with suppress(FileNotFoundError):  # IPv6 may be off
        rows += procfs.sockets(process, f"{table}6", state)
    return [Server(_format_address(address), port, inode, uid) for address, port, inode, uid in rows]


def is_free(protocol: int, address: str, port: int) -> bool:
    """Whether a server could bind this IPv4 address and port now. Raises OSError if there are no descriptors left."""
    is_tcp = protocol == socket.IPPROTO_TCP
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, is_tcp)  # ignore connections in TIME_WAIT
        probe.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
        try:
            probe.bind((address, port))
        except OSError:
            return False
    return True


def _format_address(packed: bytes) -> str:
    address = ip_address(packed)
    return str(getattr(address, "ipv4_mapped", None) or address)


def find_holder(protocol: int, address: str, port: int) -> Holder | None:
    """Find the process that is listening on a conflicting address and port, or return None. This scans all of /proc."""
    inodes = {
        server.inode
        for server in servers(protocol)
        if server.port == port and (address in (*WILDCARDS, server.address) or server.address in WILDCARDS)
    }
    if not inodes:
        return None
    pid = process_of(inodes)
    search = f"find it with 'sudo ss -ltunp sport = :{port}' and stop it"
    module = _module_of(pid)
    if module == "knarr.ctl.outside" and not _shares_network(
        pid
    ):  # it mirrors a port; the host's processes are hidden here
        return Holder("a program on the host", search)
    try:
        program = procfs.name(pid)
    except OSError:
        return Holder("another program", search)
    name, remedy = COMPONENTS.get(module, (program, STOP))
    return Holder(f"{name} (pid {pid})", remedy, module, pid)


def process_of(inodes: set[int]) -> int:
    """Return the pid of a process that has one of these sockets open, or 0 if no such process is visible."""
    links = {f"socket:[{inode}]" for inode in inodes}
    if not links:
        return 0
    for pid in sorted(procfs.pids()):
        with suppress(OSError):
            if not links.isdisjoint(procfs.open_files(pid)):
                return pid
    return 0


def _module_of(pid: int) -> str:
    """Return a process's ``python -m`` module, such as ``knarr.control kubelet``, or an empty string."""
    with suppress(OSError, ValueError):
        words = procfs.command_line(pid)
        module, *arguments = words[words.index("-m") + 1 :]
        return " ".join([module, *arguments[:1]]) if module == "knarr.control" else module
    return ""


def _shares_network(pid: int) -> bool:
    with suppress(OSError):
        return procfs.namespace(pid, "net") == procfs.namespace("thread-self", "net")
    return False
