"""Shows a container its own network interfaces, through ioctl(2), /proc and /sys. See netdevice(7).

The interfaces do not exist. They are derived from the pod's addresses, which ``network.py`` translates.
"""

import errno
import os
import socket
import struct

from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.network.loopback import addresses

_NAME, _LIST, _FLAGS, _ADDRESS, _PEER, _BROADCAST, _NETMASK = 0x8910, 0x8912, 0x8913, 0x8915, 0x8917, 0x8919, 0x891B
_METRIC, _MTU, _HARDWARE, _INDEX, _QUEUE = 0x891D, 0x8921, 0x8927, 0x8933, 0x8942
_ETHTOOL, _UNSENT, _MAP = 0x8946, 0x894B, 0x8970
_REQUEST = struct.Struct("=16s24s")
"""The layout of ``struct ifreq``: the interface's name, and a value."""
_BUFFER = struct.Struct("=i4xQ")
_COUNTERS_HEADER = """\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
"""  # noqa: E501
_ROUTES_HEADER = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n"


class Interface:
    """A network interface. Its addresses are four bytes each, and ``gateway`` is empty if it has no default route."""

    def __init__(self, index: int, ip: str, prefix_length: int, gateway: str = "") -> None:
        self.index = index
        self.is_loopback = index == 1
        self.name = "lo" if self.is_loopback else f"eth{index - 2}"
        self.ip = socket.inet_aton(ip)
        self.prefix_length = prefix_length
        self.gateway = socket.inet_aton(gateway) if gateway else b""
        hosts = (1 << 32 - prefix_length) - 1
        self.netmask = (0xFFFFFFFF ^ hosts).to_bytes(4)
        self.subnet = (int.from_bytes(self.ip) & ~hosts).to_bytes(4)
        self.broadcast = bytes(4) if self.is_loopback else (int.from_bytes(self.ip) | hosts).to_bytes(4)
        self.hardware = bytes(6) if self.is_loopback else b"\x02\x42" + self.ip
        self.kind, self.mtu, self.flags = (772, 65536, 0x10049) if self.is_loopback else (1, 1500, 0x11043)
        """The ARP hardware type, the MTU, and the flags, which say that the interface is up and running."""


def read(netns: str) -> list[Interface]:
    """Return the interfaces of a pod, starting with the loopback interface. Raises OSError."""
    found = [Interface(1, "127.0.0.1", 8)]
    for index, row in enumerate(addresses.read_addresses(netns), start=2):
        has_default_route = index == 2 and not row.is_internal
        found.append(Interface(index, row.ip, row.prefix_length, row.gateway if has_default_route else ""))
    return found


def control(netns: str, thread: Thread, request: int, address: int) -> int | None:
    """Handle ioctl(2) for a request that concerns sockets, interfaces or routes. Raises OSError."""
    if request < _NAME or request == _UNSENT:  # these concern only the socket
        return None
    interfaces = read(netns)
    if request == _LIST:
        room, buffer = _BUFFER.unpack(memory.read(thread.tid, address, _BUFFER.size))
        rows = [_REQUEST.pack(row.name.encode(), _values(row)[_ADDRESS]) for row in interfaces]
        data = b"".join(rows[: max(room, 0) // _REQUEST.size] if buffer else rows)
        if buffer:
            memory.write(thread.tid, buffer, data)
        memory.write(thread.tid, address, _BUFFER.pack(len(data), buffer))
        return 0
    name, value = _REQUEST.unpack(memory.read(thread.tid, address, _REQUEST.size))
    require(request in _values(interfaces[0]), errno.ENOTSUP if request == _ETHTOOL else errno.EPERM)
    for row in interfaces:
        answer = _values(row)[request]
        if value.startswith(answer) if request == _NAME else name.partition(b"\0")[0] == row.name.encode():
            memory.write(thread.tid, address, _REQUEST.pack(row.name.encode(), answer))
            return 0
    return -errno.ENODEV


def _values(row: Interface) -> dict[int, bytes]:
    numbers = {_NAME: row.index, _INDEX: row.index, _FLAGS: row.flags & 0xFFFF, _MTU: row.mtu}
    ips = {_ADDRESS: row.ip, _PEER: row.ip, _BROADCAST: row.broadcast, _NETMASK: row.netmask}
    return {
        **dict.fromkeys((_METRIC, _QUEUE, _MAP), b""),
        **{request: struct.pack("=i", number) for request, number in numbers.items()},
        **{request: struct.pack("=H2x4s", socket.AF_INET, ip) for request, ip in ips.items()},
        _HARDWARE: struct.pack("=H6s", row.kind, row.hardware),
    }


def proc_table(netns: str, name: str) -> bytes:
    """Return /proc/net/dev or /proc/net/route. Traffic is not counted."""
    interfaces = read(netns)
    if name == "dev":
        return (_COUNTERS_HEADER + "".join(f"{row.name:>6}:{'       0' * 16}\n" for row in interfaces)).encode()
    routes = [(row.name, bytes(4), row.gateway, 3, bytes(4)) for row in interfaces if row.gateway]
    routes += [(row.name, row.subnet, bytes(4), 1, row.netmask) for row in interfaces[1:]]
    lines = (
        f"{device}\t{in_hex(subnet)}\t{in_hex(gateway)}\t{flags:04}\t0\t0\t0\t{in_hex(mask)}\t0\t0\t0\n"
        for device, subnet, gateway, flags, mask in routes
    )
    return (_ROUTES_HEADER + "".join(lines)).encode()


def in_hex(ip: bytes) -> str:
    """Format an IPv4 or IPv6 address as the tables in /proc/net do."""
    return "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", ip))


class SysDirectory:
    """A directory on the host that takes the place of /sys/class/net."""

    def __init__(self, netns: str, path: str) -> None:
        self._netns = netns
        self._path = path
        self._shown: list[bytes] = []
        os.makedirs(path, 0o755, exist_ok=True)

    def refresh(self) -> None:
        """Rewrite the directory if the pod's addresses have changed. Raises OSError."""
        interfaces = read(self._netns)
        if self._shown == (shown := [row.ip for row in interfaces]):
            return
        for name in os.listdir(self._path):
            for file in os.listdir(f"{self._path}/{name}"):
                os.unlink(f"{self._path}/{name}/{file}")
            os.rmdir(f"{self._path}/{name}")
        for row in interfaces:
            os.mkdir(f"{self._path}/{row.name}", 0o755)
            values = {
                **dict.fromkeys(("ifindex", "iflink"), row.index),
                "address": row.hardware.hex(":"),
                "addr_len": 6,
                "type": row.kind,
                "mtu": row.mtu,
                "carrier": 1,
                "flags": hex(row.flags & 0xFFBF),
                "operstate": "unknown" if row.is_loopback else "up",
            }
            for name, value in values.items():
                with open(f"{self._path}/{row.name}/{name}", "wb") as output:
                    output.write(f"{value}\n".encode())
        self._shown = shown
