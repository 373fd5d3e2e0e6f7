"""Silences the connections of a network that a container has left, and revives them if the container returns.

The tracer never sees read(2) and write(2), and may not be allowed to copy a container's descriptors. So after the
engine has changed a container's networks, it connects to a Unix socket of each tracer. The tracer then interrupts the
threads that have an affected socket, and makes them change that socket.
"""

import os
import socket
import struct
from collections.abc import Iterator

from knarr.cri_runtime.ptrace_isolation.descriptors import by_process, link_of, socket_inode
from knarr.cri_runtime.ptrace_isolation.network import Network, Socket
from knarr.cri_runtime.syscalls.results import Steps
from knarr.cri_runtime.syscalls.threads import Thread, Threads
from knarr.linux import compat
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held
from knarr.network.loopback.addresses import LOCALHOST, TRACER_PREFIX

_TCP_MD5SIG = 14
_SIGNATURE_KEY = struct.Struct("=128s2xH4x80s")


def listen(netns: str) -> socket.socket:
    """Open the socket on which the engine tells this tracer that a container's networks have changed."""
    listener = socket.socket(socket.AF_UNIX)
    with Held(os.open(netns, O_PATH)) as directory:  # the whole path may be too long for a socket address
        listener.bind(f"/proc/self/fd/{directory:d}/{TRACER_PREFIX}{os.urandom(8).hex()}")
    listener.listen()
    return listener


def errands(listener: socket.socket, network: Network, threads: Threads) -> Iterator[tuple[Thread, Steps]]:
    """Accept a notification, and yield the calls that each thread must make before it continues.

    All threads of a process get the same errand, because any of them may be the next to use a socket.
    """
    notification, _ = listener.accept()
    waiting = _Waiting(notification)
    for members, links in by_process(threads):
        known = {fd: sock for fd, link in links.items() if (sock := network.sockets.get(socket_inode(link)))}
        if outdated := {fd: sock for fd, sock in known.items() if _is_outdated(network, sock)}:
            waiting.sockets.update(outdated.values())
            yield from ((thread, _update(thread, network, outdated, waiting)) for thread in members)
    waiting.finish(None)


class _Waiting:
    """A notification, which is closed as soon as all outdated sockets have been updated."""

    def __init__(self, notification: socket.socket) -> None:
        self._notification = notification
        self.sockets: set[Socket | None] = {None}
        """The sockets that are still outdated. None is included until all processes have been searched."""

    def finish(self, known: Socket | None) -> None:
        self.sockets.discard(known)
        if not self.sockets:
            self._notification.close()


def _is_outdated(network: Network, known: Socket) -> bool:
    if known.link is None:
        return False
    is_allowed = not known.destination or network.is_allowed(*known.destination, known.type)
    return known.is_silenced == (is_allowed and network.is_up(known.link))


def _update(thread: Thread, network: Network, sockets: dict[int, Socket], waiting: _Waiting) -> Steps:
    for fd, known in sockets.items():
        is_open = socket_inode(link_of(thread, fd)) == known.inode
        if known in waiting.sockets and is_open and _is_outdated(network, known):
            silences = not known.is_silenced
            if known.type == socket.SOCK_STREAM:
                yield from _sign(thread, fd, known, silences)
            else:
                yield from _redirect(thread, fd, _nowhere(network) if silences else known.target)
            known.is_silenced = silences
            thread.scratch.release()
        waiting.finish(known)
    return 0


def _sign(thread: Thread, fd: int, known: Socket, silences: bool) -> Steps:
    """Give a TCP socket a signature key (RFC 2385) that its peer lacks, or remove that key.

    While the socket has the key, each end drops the other's packets. A kernel without this feature can only end the
    connection.
    """
    key = os.urandom(16) if silences else b""
    value = _SIGNATURE_KEY.pack(known.target, len(key), key)
    result = yield "setsockopt", fd, socket.IPPROTO_TCP, _TCP_MD5SIG, thread.scratch.put(value), len(value)
    if silences and (result or compat.IS_GVISOR):  # gVisor ignores the option
        yield "shutdown", fd, socket.SHUT_RDWR
    return 0


def _nowhere(network: Network) -> bytes:
    """Return the address of the port that the pod's supervisor has bound and never reads."""
    # Linux accepts an IPv4 address even for an IPv6 socket.
    return struct.pack("=H2s4s8x", socket.AF_INET, network.site.to_bytes(2), socket.inet_aton(LOCALHOST))


def _redirect(thread: Thread, fd: int, address: bytes) -> Steps:
    return (yield "connect", fd, thread.scratch.put(address), len(address))
