"""Replaces the files in /proc whose real content would describe the host instead of the container."""

import os
import re
import socket
import struct
from collections.abc import Mapping

from knarr.cri_runtime.ptrace_isolation import container_files, interfaces, process_limits
from knarr.cri_runtime.ptrace_isolation.descriptors import open_sockets
from knarr.cri_runtime.ptrace_isolation.network import Network, Socket
from knarr.cri_runtime.ptrace_isolation.paths import LayerFile, UnionPaths
from knarr.cri_runtime.ptrace_isolation.processes import TracedProcesses
from knarr.cri_runtime.ptrace_isolation.socket_calls import INET, INET6, pack, parse
from knarr.cri_runtime.ptrace_isolation.unix_names import UnixNames
from knarr.cri_runtime.syscalls.handlers.sockets import UNIX
from knarr.cri_runtime.syscalls.proc_files import auxiliary_vector
from knarr.network.loopback import addresses
from knarr.network.loopback.addresses import Endpoint

_EMPTY_TABLES = ("raw", "raw6", "icmp", "icmp6", "udplite", "udplite6", "packet", "netlink", "arp")
_EMPTY_FILES = ("fib_trie", "ipv6_route", "dev_mcast", "igmp", "igmp6")
_UID_COLUMN, _INODE_COLUMN = 7, 9


class ProcViews:
    """The container's versions of files in /proc. ``sysctls`` has the values that it must see in /proc/sys."""

    def __init__(
        self,
        paths: UnionPaths,
        sysctls: Mapping[str, str],
        processes: TracedProcesses,
        network: Network,
        unix: UnixNames,
    ) -> None:
        self._paths = paths
        self._sysctls = sysctls
        self._processes = processes
        self._network = network
        self._unix = unix

    def read(self, file: LayerFile) -> bytes | None:
        """Return the container's version of a file, or None if the real file is right. Raises OSError."""
        directory, _, name = file.location().rpartition("/")
        parent = directory.rpartition("/")[2]
        if sysctl := file.location().partition("/proc/sys/")[2].replace("/", "."):
            return os.fsencode(f"{self._sysctls[sysctl]}\n") if sysctl in self._sysctls else None
        if parent.isdigit():
            return self._of_process(file, name)
        if parent == "net" and not self._network.is_host:
            return self._of_network(file, name)
        if parent == "sysvipc":
            header, *lines = _content(file).splitlines(keepends=True)
            shows = self._processes.ipc.shows
            return header + b"".join(line for line in lines if shows(name, int(line.split()[1])))
        return None

    def _of_process(self, file: LayerFile, name: str) -> bytes | None:
        if name in ("mounts", "mountinfo"):
            return container_files.mount_table(self._paths.union, name == "mountinfo")
        if name == "cgroup":
            return container_files.cgroup_table()
        if name == "limits" and (process := file.thread.relative(file.process_id())):
            return process_limits.show_limit(process, _content(file))
        if name == "auxv":
            return auxiliary_vector(file.process())
        if name in ("maps", "smaps"):
            file.process()
            return re.sub(rb"(?<= )/.*", lambda found: self._paths.shown(file.thread, found[0]), _content(file))
        return None

    def _of_network(self, file: LayerFile, name: str) -> bytes | None:
        if name in ("dev", "route"):
            return interfaces.proc_table(self._network.netns, name)
        if name == "if_inet6":
            return b"%032x 01 80 10 80       lo\n" % 1
        if name in _EMPTY_FILES:
            return b""
        if name not in (*_EMPTY_TABLES, "tcp", "tcp6", "udp", "udp6", "unix"):
            return None
        header, *lines = _content(file).splitlines() or [b""]
        own = open_sockets(file.thread.table)
        if name in _EMPTY_TABLES:
            rows = []
        elif name == "unix":
            rows = [self._unix_row(line) for line in lines if re.match(rb"\w+: ", line) and int(line.split()[6]) in own]
        else:
            found = filter(None, (self._internet_row(line.decode().split(), own) for line in lines))
            rows = [f"{number:4}: {row}".encode() for number, row in enumerate(found)]
        return b"\n".join([header, *rows, b""])

    def _unix_row(self, line: bytes) -> bytes:
        real = b"".join(line.split(maxsplit=7)[7:])
        shown = self._unix.shown(UNIX + (b"\0" + real[1:] if real.startswith(b"@") else real + b"\0"))[len(UNIX) :]
        return line.removesuffix(real) + shown.rstrip(b"\0").replace(b"\0", b"@")

    def _internet_row(self, fields: list[str], own: set[int]) -> str:
        """Translate a row of a table such as /proc/net/tcp. Return "" if the socket does not belong to the pod."""
        network, inode = self._network, int(fields[_INODE_COLUMN])
        like = INET6 if len(fields[1]) > 32 else INET
        local, remote = _decode(fields[1]), _decode(fields[2])
        scope = addresses.scope_of(local) if local[1] == network.site else 0
        if not (scope or inode in own):
            return ""
        known = network.sockets.get(inode) or Socket(inode)
        if remote[1]:
            remote = parse(known.peer) or network.shown(*remote)
        if shown := parse(known.local):
            local = shown
        elif scope:
            ip, port = network.shown(*local)
            local = ("0.0.0.0" if scope in addresses.OWN and not remote[1] else ip), port
        elif remote[1]:
            local = network.own_address(remote[0]), local[1]
        fields[1], fields[2], fields[_UID_COLUMN] = _encode(like, *local), _encode(like, *remote), "0"
        return " ".join(fields[1:])


def _content(file: LayerFile) -> bytes:
    with open(file.path, "rb", buffering=0) as real:
        return real.read()


def _decode(text: str) -> Endpoint:
    digits, _, port = text.partition(":")
    ip = b"".join(struct.pack("=I", int(digits[at : at + 8], 16)) for at in range(0, len(digits), 8))
    family = socket.AF_INET6 if len(ip) == 16 else socket.AF_INET
    return socket.inet_ntop(family, ip).removeprefix("::ffff:"), int(port, 16)


def _encode(like: bytes, ip: str, port: int) -> str:
    address = pack(like, ip, port)
    return f"{interfaces.in_hex(address[4:8] if like == INET else address[8:24])}:{port:04X}"
