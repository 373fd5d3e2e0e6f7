"""Two files in the address table, in which clients register their sockets before they use them.

A server's side can then tell who its client is, even if the client has already closed its socket.
"""

import os
import socket
import struct
import time
import zlib
from contextlib import suppress

from knarr.network.loopback import accounts
from knarr.network.loopback.addresses import LOCALHOST, Endpoint

_CONNECTION = struct.Struct("=4sH4sHI")
"""An entry in the file ``connections``, for a TCP connection that is about to be made.

The fields are the source address and port, the destination address and port, and the time of the registration.
"""
_SLOTS = 1 << 17
_CONNECTION_S = 30
_SENDER = struct.Struct("=QH4s")
"""An entry in the file ``senders``: a UDP socket's inode number, its pod's site, and its latest peer's IP address.

The file has two tables, which are indexed by the inode number and by the socket's port on the host.
"""
_ORIGIN = struct.Struct("=4sH4s")
"""An entry in a third table of ``senders``: the sender and the group of the datagrams that come from a relay's port."""
_ORIGINS_AT = 2 * _SLOTS * _SENDER.size


class Connections:
    """The registered clients of an address table. The methods raise OSError."""

    def __init__(self, table: str) -> None:
        self._connections = os.open(f"{table}/connections", os.O_RDWR | os.O_CREAT, 0o600)
        self._senders = os.open(f"{table}/senders", os.O_RDWR | os.O_CREAT, 0o600)

    def close(self) -> None:
        os.close(self._connections)
        os.close(self._senders)

    def reserve_space(self) -> None:
        """Allocate the blocks of the files if possible, so that clients can still register once the disk is full."""
        with suppress(OSError):
            os.posix_fallocate(self._senders, 0, _ORIGINS_AT + (1 << 16) * _ORIGIN.size)
            os.posix_fallocate(self._connections, 0, 2 * _SLOTS * _CONNECTION.size)

    def vouch(self, source: Endpoint, destination: Endpoint) -> None:
        """Register a TCP connection that is about to be made, so that the server's side admits it."""
        entry = _CONNECTION.pack(*_pair(source, destination), int(time.monotonic()))
        for slot in _slots_of(source, destination):
            self._write_connection(slot, entry)

    def _write_connection(self, slot: int, entry: bytes) -> None:
        with suppress(OSError):  # if the disk is full, a client is still admitted for as long as its socket is open
            os.pwrite(self._connections, entry, slot)

    def admits(self, client: Endpoint, server: Endpoint, listens_since: int | None = None) -> bool:
        """Return whether a TCP client is a container of this cluster, or a host process of this user or of root.

        ``listens_since`` is the time at which the server began to listen. A connection that was registered after that
        time is admitted however long it has waited.
        """
        pair = _pair(client, server)
        is_registered = False
        for slot in _slots_of(client, server):
            entry = os.pread(self._connections, _CONNECTION.size, slot)
            *known, started_s = _CONNECTION.unpack(entry.ljust(_CONNECTION.size))
            is_waiting = listens_since is not None and started_s >= listens_since
            if tuple(known) == pair and (is_waiting or time.monotonic() - started_s < _CONNECTION_S):
                # Erase the registration, because another user could later connect from the same source address.
                self._write_connection(slot, bytes(_CONNECTION.size))
                is_registered = True
        return is_registered or accounts.is_own_client(client, server)

    def claim(self, inode: int, real_port: int, site: int, peer: str) -> None:
        """Register the UDP socket of the pod ``site``, which talks to the IPv4 address ``peer``."""
        entry = _SENDER.pack(inode, site, socket.inet_aton(peer))
        os.pwrite(self._senders, entry, inode % _SLOTS * _SENDER.size)
        if real_port:
            os.pwrite(self._senders, entry, (_SLOTS + real_port) * _SENDER.size)

    def claim_of_port(self, port: int) -> tuple[int, str, bool]:
        """Return the site and the peer of the UDP client with this port on the host, and whether it is still open.

        The site is 0 if the port belongs to a socket of another program.
        """
        claimed, site, peer = self._read_claim(_SLOTS + port)
        inode = accounts.find_receiver((LOCALHOST, port))[0] if site else 0
        return site if inode in (0, claimed) else 0, peer, bool(inode)

    def claim_of_inode(self, inode: int) -> tuple[int, str]:
        """Return the site and the peer of a UDP socket. The site is 0 if the socket does not belong to a pod."""
        claimed, site, peer = self._read_claim(inode % _SLOTS)
        return (site, peer) if inode and claimed == inode else (0, "")

    def note_origin(self, port: int, sender: Endpoint, group: str) -> None:
        """Register whose datagrams a tracer relays from this port, and their multicast or broadcast address, if any."""
        entry = _ORIGIN.pack(socket.inet_aton(sender[0]), sender[1], socket.inet_aton(group or "0.0.0.0"))
        os.pwrite(self._senders, entry, _ORIGINS_AT + port * _ORIGIN.size)

    def origin_of(self, port: int) -> tuple[Endpoint, str]:
        """Return what :meth:`note_origin` has registered."""
        entry = os.pread(self._senders, _ORIGIN.size, _ORIGINS_AT + port * _ORIGIN.size)
        ip, sender_port, group = _ORIGIN.unpack(entry.ljust(_ORIGIN.size, b"\0"))
        return (socket.inet_ntoa(ip), sender_port), socket.inet_ntoa(group) if any(group) else ""

    def _read_claim(self, slot: int) -> tuple[int, int, str]:
        entry = os.pread(self._senders, _SENDER.size, slot * _SENDER.size)
        inode, site, peer = _SENDER.unpack(entry.ljust(_SENDER.size, b"\0"))
        return inode, site, socket.inet_ntoa(peer)


def _pair(source: Endpoint, destination: Endpoint) -> tuple[bytes, int, bytes, int]:
    return socket.inet_aton(source[0]), source[1], socket.inet_aton(destination[0]), destination[1]


def _slots_of(source: Endpoint, destination: Endpoint) -> tuple[int, int]:
    """Return the two offsets at which a connection is registered, so that a later one is unlikely to overwrite both."""
    first = (int.from_bytes(socket.inet_aton(source[0])) + source[1] * 7919) % _SLOTS
    second = _SLOTS + zlib.crc32(repr((source, destination)).encode()) % _SLOTS
    return first * _CONNECTION.size, second * _CONNECTION.size
