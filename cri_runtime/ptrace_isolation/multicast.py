"""Emulates IPv4 multicast and broadcast within one network of containers. The functions raise OSError.

The kernel never learns of a group, because it would join it, and send to it, on the host's network. Instead, a link in
the pod's directory lists the groups of each socket, and ``datagram_relay.py`` sends a copy of a datagram to each
socket that :func:`receivers` finds.

Sockets that share a port also share their real address, and the kernel gives a datagram to only one of them. Each copy
therefore carries a number in its TOS field, by which a BPF program chooses the socket (see SO_REUSEPORT in socket(7)).
"""

import errno
import socket
import struct
import sys
from collections import Counter
from collections.abc import Iterator

from knarr.cri_runtime.ptrace_isolation import interfaces
from knarr.cri_runtime.ptrace_isolation.interfaces import Interface
from knarr.cri_runtime.ptrace_isolation.network import Network, Socket, is_multicast
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.linux import compat
from knarr.network.loopback import accounts, addresses
from knarr.network.loopback.addresses import LOCALHOST, RELAY, Endpoint

type Choice = tuple[bytes, int]
"""The address and the index by which a program names an interface. Either or both may be zero."""

NO_CHOICE = bytes(4), 0
OPTION_BYTES_MAX = 264
_BROADCAST, _DEVICE, _INTERFACE, _LOOP = 6, 25, 32, 34
_ADD, _ADD_SOURCE, _JOIN, _JOIN_SOURCE = JOINS = 35, 39, 42, 46
_DROP, _DROP_SOURCE, _LEAVE_SOURCE = 36, 40, 47
_MEMBER = "member-"
"""The start of the name of the link that lists a socket's groups. The socket's inode number follows."""
_ANY_SOCKET = 2**32 - 1


def _find_interface(netns: str, choice: Choice, error: int) -> Interface:
    """Return the interface with this index or address, or else the one with the default route."""
    ip, index = choice
    for row in interfaces.read(netns):
        if row.index == index if index else row.ip == ip if any(ip) else row.gateway:
            return row
    raise OSError(error, "no such interface")


def interface_to(netns: str, known: Socket, ip: str, choice: Choice) -> Interface:
    """Return the interface through which a socket sends to a multicast or broadcast address."""
    require(":" not in ip, errno.ENETUNREACH)
    bound = known.local[4:8] if len(known.local) == 16 else known.local[20:24]
    rows = interfaces.read(netns)
    choices = (
        *((row.ip, 0) for row in rows if row.broadcast == socket.inet_aton(ip)),
        choice,
        (known.device_ip, 0),
        (known.multicast_ip, 0) if is_multicast(ip) else NO_CHOICE,
        *((row.ip, 0) for row in rows if row.ip == bound),
    )
    via = _find_interface(netns, next((found for found in choices if found != NO_CHOICE), choice), errno.ENETUNREACH)
    require(known.may_broadcast or is_multicast(ip), errno.EACCES)
    return via


def set_option(netns: str, known: Socket, level: int, option: int, value: bytes) -> int | None:
    """Handle setsockopt(2). Return None if the kernel must execute the call too."""
    if level == socket.IPPROTO_IPV6:  # no interface of a container carries IPv6 multicast
        return 0
    if option == _BROADCAST:
        known.may_broadcast = any(value[:4])
    elif option == _DEVICE:  # the host's interface of the same name would carry the traffic to the host's network
        ips = {b"": bytes(4), **{row.name.encode(): row.ip for row in interfaces.read(netns)}}
        require((name := value.partition(b"\0")[0]) in ips, errno.ENODEV)
        known.device_ip = ips[name]
        return None if name in (b"", b"lo") else 0
    elif option == _LOOP:
        known.loops_back = any(value[:4])
    elif option == _INTERFACE:
        require(len(value) >= 4, errno.EINVAL)
        choice = _choice_in(value) if len(value) >= 8 else (value, 0)
        is_default = choice == NO_CHOICE
        known.multicast_ip = bytes(4) if is_default else _find_interface(netns, choice, errno.EADDRNOTAVAIL).ip
        return 0
    else:
        _change_membership(netns, known, option, value)
        return 0
    return None


def _choice_in(request: bytes) -> Choice:
    """Return the interface in a ``struct ip_mreq`` or ``struct ip_mreqn``."""
    return request[4:8], int.from_bytes(request[8:12], sys.byteorder) if len(request) >= 12 else 0


def _change_membership(netns: str, known: Socket, option: int, value: bytes) -> None:
    if option in (_ADD, _DROP):
        size, group, source, choice = 8, value[:4], b"", _choice_in(value)
    elif option in (_ADD_SOURCE, _DROP_SOURCE):
        size, group, source, choice = 12, value[:4], value[8:12], _choice_in(value[:8])
    else:  # struct group_req, or struct group_source_req
        size, source = (OPTION_BYTES_MAX, value[140:144]) if option in (_JOIN_SOURCE, _LEAVE_SOURCE) else (136, b"")
        group, choice = value[12:16], (bytes(4), int.from_bytes(value[:4], sys.byteorder))
    require(len(value) >= size and is_multicast(socket.inet_ntoa(group)), errno.EINVAL)
    entry = _entry(group, _find_interface(netns, choice, errno.ENODEV).ip, source)
    entries = _entries_of(netns, known.inode)
    require((entry in entries) != (option in JOINS), errno.EADDRINUSE if option in JOINS else errno.EADDRNOTAVAIL)
    addresses.write_link(f"{netns}/{_MEMBER}{known.inode}", " ".join(entries ^ {entry}))


def _entry(group: bytes, interface: bytes, source: bytes) -> str:
    return (group + interface + source).hex()


def _entries_of(netns: str, inode: int) -> set[str]:
    return set(addresses.read_link(f"{netns}/{_MEMBER}{inode}").split())


def forget(netns: str, inode: int) -> None:
    """Remove a closed socket from its groups."""
    addresses.write_link(f"{netns}/{_MEMBER}{inode}", "")


def _udp_sockets(is_connected: bool) -> Iterator[tuple[Endpoint, int, bool]]:
    """Yield the IPv4 address and the inode number of the host's UDP sockets, and whether their family is AF_INET6."""
    for family in socket.AF_INET, socket.AF_INET6:
        for ip, port, inode in accounts.udp_sockets(family, is_connected):
            yield (socket.inet_ntoa(ip[-4:]), port), inode, family == socket.AF_INET6


def receivers(network: Network, known: Socket, group: Endpoint, via: Interface) -> Iterator[tuple[Endpoint, int]]:
    """Yield the real address and the TOS field for each copy of a datagram that a socket has sent to ``group``."""
    ip, port = group
    inodes: dict[int, list[int]] = {}
    listeners: dict[int, Counter[tuple[Endpoint, bool]]] = {}
    for real, inode, is_v6 in _udp_sockets(is_connected=False):
        scope = addresses.scope_of(real)
        is_client = not scope and real[1] == port  # the host has chosen its port
        site = network.connections.claim_of_inode(inode)[0] if is_client else real[1] if scope else 0
        inodes.setdefault(site, []).append(inode)
        if site and (is_client or real == addresses.endpoint(site, port, scope)):
            listeners.setdefault(site, Counter())[(LOCALHOST, port) if is_client else real, is_v6] += 1
    for site, counts in listeners.items():
        if not (netns := _receiving_pod(network, known, group, via, site, inodes[site])):
            continue
        for address in (LOCALHOST, port), *addresses.group_receivers(netns, site, ip, port):
            count = counts[address, False] or counts[address, True]  # the kernel prefers the sockets of IPv4
            if count and accounts.may_reach(address, socket.SOCK_DGRAM):
                numbers = range(1, min(count + 1, 256)) if count > 1 and _is_steered(address) else [0]
                yield from ((address, number) for number in numbers)


def _is_steered(address: Endpoint) -> bool:
    """Return whether the sockets at an address can be chosen by number. A connected one must never be chosen."""
    has_program = addresses.scope_of(address) and not compat.IS_GVISOR
    return bool(has_program) and all(address != real for real, _, _ in _udp_sockets(is_connected=True))


def _receiving_pod(
    network: Network, known: Socket, group: Endpoint, via: Interface, site: int, inodes: list[int]
) -> str:
    """Return the directory of the pod ``site`` if a datagram reaches that pod. ``inodes`` are the pod's sockets."""
    ip, port = group
    is_broadcast = not is_multicast(ip)
    if site == network.site:
        peer, netns = socket.inet_ntoa(via.ip), network.netns
        is_reached = is_broadcast or known.loops_back or via.is_loopback
    else:
        peer = network.neighbor(socket.inet_ntoa(via.ip), site)
        netns = f"{network.cluster.table}/{peer}@netns"
        is_reached = bool(peer) and network.is_allowed(peer, port, known.type)
    if is_reached and not is_broadcast:
        # As on Linux, all sockets on the port receive a group's datagrams once any socket of the pod has joined it.
        desired = {_entry(socket.inet_aton(ip), socket.inet_aton(peer), source) for source in (b"", via.ip)}
        is_reached = any(desired & _entries_of(netns, inode) for inode in inodes)
    return netns if is_reached else ""


def steering_program(known: Socket, prefers_newest: bool) -> bytes:
    """Return the BPF program that chooses among the sockets that share an address with ``known``.

    With SO_REUSEADDR alone, Linux gives unicast datagrams to the newest socket, which ``prefers_newest`` imitates.
    """
    usual = _ANY_SOCKET
    if prefers_newest:
        rows = (*_udp_sockets(is_connected=False), *_udp_sockets(is_connected=True))
        usual = max(sum((real, is_v6) == (known.on_host, len(known.local) > 16) for real, _, is_v6 in rows) - 1, 0)
    instructions = (
        (0x20, 0, 0, accounts.IP_HEADER + 12),  # load the source address
        (0x15, 0, 4, int.from_bytes(socket.inet_aton(RELAY))),  # unless it is the relay's, go to the end
        (0x30, 0, 0, accounts.IP_HEADER + 1),  # load the TOS field
        (0x15, 2, 0, 0),  # if it is 0, go to the end
        (0x14, 0, 0, 1),  # subtract 1
        (0x16, 0, 0, 0),  # return the result
        (0x06, 0, 0, usual),
    )
    return b"".join(struct.pack("=HBBI", *instruction) for instruction in instructions)
