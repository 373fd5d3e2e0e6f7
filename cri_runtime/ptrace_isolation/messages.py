"""Finishes the system calls that send or receive a message with an address or with ancillary data."""

import errno
import socket
import struct
import time
from contextlib import ExitStack, suppress
from functools import partial

from knarr.cri_runtime.ptrace_isolation import ancillary, control_messages, interfaces, multicast
from knarr.cri_runtime.ptrace_isolation.descriptors import open_sockets
from knarr.cri_runtime.ptrace_isolation.multicast import NO_CHOICE, Choice
from knarr.cri_runtime.ptrace_isolation.network import LOCALHOST_6, WILDCARDS, Socket
from knarr.cri_runtime.ptrace_isolation.socket_calls import (
    MESSAGE_BYTES,
    for_each_message,
    headers_of,
    pack,
    parse,
    real_name,
    type_of,
    with_family,
)
from knarr.cri_runtime.ptrace_isolation.sockets import RoutedSockets, remember
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.handlers.sockets import (
    LENGTH,
    UNIX,
    find_socket,
    read_address,
)
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.results import Injection, Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT
from knarr.network.loopback.addresses import LOCALHOST, RELAY
from knarr.network.loopback.cluster import REFUSED

_NAME = struct.Struct("=QI")
"""The first two fields of ``struct msghdr``: a pointer to a socket address, and the length of that socket address."""
_TIME = struct.Struct("=qq")
_MSG_WAITFORONE, _MSG_FASTOPEN = 0x10000, 0x20000000


class MessagingSockets(RoutedSockets):
    """Adds sendto(2), recvmsg(2) and their relatives to the calls that set up a socket."""

    _has_requests = False
    """Whether any socket has asked for ancillary data that needs translation. Few programs do."""
    _members: frozenset[int] = frozenset()
    """The inode numbers of the sockets that have joined a multicast group."""

    def set_option(
        self, thread: Thread, fd: int, level: int, option: int, address: int, size: int, *_: int
    ) -> int | None:
        """Handle setsockopt(2) for IPV6_V6ONLY, multicast, broadcast and the options that ask for ancillary data."""
        if (request := (level & INT, option & INT)) == (socket.IPPROTO_IPV6, socket.IPV6_V6ONLY):
            return self._set_v6_only(thread, fd, address)
        if request not in ancillary.REQUESTS:
            return None if self._network.is_host else self._set_group_option(thread, fd, *request, address, size)
        known = self._known(thread, fd)
        is_on = any(memory.read(thread.tid, address, min(size & INT, LENGTH.size)))
        known.requests = known.requests | {request} if is_on else known.requests - {request}
        known.has_carriers = False
        self._has_requests = True
        return None

    def _set_group_option(
        self, thread: Thread, fd: int, level: int, option: int, address: int, size: int
    ) -> int | None:
        known, netns = self._known(thread, fd), self._network.netns
        if option in multicast.JOINS and known.inode not in self._members:
            closed = self._members and self._members - open_sockets(thread.table)
            for inode in closed:
                multicast.forget(netns, inode)
            self._members = self._members - closed | {known.inode}
        value = memory.read(thread.tid, address, min(size & INT, multicast.OPTION_BYTES_MAX))
        return multicast.set_option(netns, known, level, option, value)

    def _recipient(
        self, thread: Thread, fd: int, stack: ExitStack, data: bytes, flags: int, choice: Choice = NO_CHOICE
    ) -> Injection[bytes]:
        """Translate the address of a send call, and prepare the socket if the call also connects or binds it."""
        network = self._network
        if self._is_netlink(thread, fd, data):
            return b""  # the real socket is connected
        data = yield from with_family(thread, fd, data)
        if network.is_host or not parse(data):
            return (yield from self._destination(thread, fd, stack, data, find_socket(thread, data)))
        known = self._known(thread, fd)
        kind = yield from type_of(thread, fd, known)
        if kind == socket.SOCK_DGRAM and not (known.local or known.target) and network.is_isolated():
            # The kernel would bind the socket to all of the host's addresses, where other hosts could send to it.
            name = yield from real_name(thread, fd, known)
            if (local := parse(name)) and not local[1]:
                yield from self._bind(thread, fd, known, name, *local)
        translated = yield from self._destination(thread, fd, stack, data, None, choice)
        if kind == socket.SOCK_STREAM and flags & _MSG_FASTOPEN:
            yield from self._prepare_connection(thread, fd, known, data, translated)
        return translated

    def sendto(self, thread: Thread, fd: int, buffer: int, length: int, flags: int, address: int, size: int) -> Steps:
        with ExitStack() as stack:
            data = yield from self._recipient(thread, fd, stack, read_address(thread, address, size), flags)
            return (yield "sendto", fd, buffer, length, flags, thread.scratch.put(data), len(data))

    def sendmsg(self, thread: Thread, fd: int, message: int, flags: int, *_: int) -> Steps | None:
        header = memory.read(thread.tid, message, MESSAGE_BYTES)
        return self._send(thread, fd, header, flags) if _needs_translation(thread, header) else None

    def _send(self, thread: Thread, fd: int, header: bytes, flags: int) -> Steps:
        with ExitStack() as stack:
            requested = data = b""
            if all(name := _NAME.unpack_from(header)):
                requested = read_address(thread, *name)
                choice = ancillary.chosen_interface(control_messages.read(thread, header)) or NO_CHOICE
                data = yield from self._recipient(thread, fd, stack, requested, flags, choice)
                header = _NAME.pack(thread.scratch.put(data), len(data)) + header[_NAME.size :]
            if control_messages.needs_translation(thread, header):
                header = self._with_real_control(thread, fd, header, requested, data)
            return (yield "sendmsg", fd, thread.scratch.put(header), flags)

    def _with_real_control(self, thread: Thread, fd: int, header: bytes, requested: bytes, real: bytes) -> bytes:
        """Translate the control messages in a ``struct msghdr`` for the recipient ``requested``, or for the peer."""
        known = self._known(thread, fd)
        messages = control_messages.read(thread, header)
        translated = control_messages.real_credentials(thread, messages)
        if (recipient := parse(requested or known.peer)) and (requested != real or not self._network.is_host):
            translated = ancillary.to_send(translated, recipient[0] == LOCALHOST_6)
        return header if translated == messages else control_messages.with_messages(thread, header, translated)

    def sendmmsg(self, thread: Thread, fd: int, messages: int, count: int, flags: int, *_: int) -> Steps | None:
        def send(_number: int, message: int) -> Steps:
            return self._send(thread, fd, memory.read(thread.tid, message, MESSAGE_BYTES), flags)

        self._known(thread, fd)  # refuses a descriptor that is not a socket, even if there are no messages
        with suppress(OSError):  # the messages before an unreadable one must still be sent
            if not any(_needs_translation(thread, header) for header in headers_of(thread, messages, count)):
                return None  # as when glibc sends its two DNS queries
        return for_each_message(thread, messages, count, send)

    def recvfrom(self, thread: Thread, fd: int, buffer: int, length: int, flags: int, address: int, size: int) -> Steps:
        (room,) = LENGTH.unpack(memory.read(thread.tid, size, LENGTH.size))
        if (result := (yield "recvfrom", fd, buffer, length, flags, address, size)) >= 0:
            self._correct_sender(thread, fd, address, room, size)
        return result

    def recvmsg(self, thread: Thread, fd: int, message: int, flags: int, *_: int) -> Steps | None:
        has_name = any(memory.read(thread.tid, message, 8))
        needs_translation = has_name or (self._has_requests and self._known(thread, fd).requests)
        return self._receive(thread, fd, message, flags) if needs_translation else None

    def _receive(self, thread: Thread, fd: int, message: int, flags: int) -> Steps:
        address, room = _NAME.unpack(memory.read(thread.tid, message, _NAME.size))
        known = self._known(thread, fd) if self._has_requests else None
        requests = known.requests if known else frozenset()
        may_be_udp = requests and ancillary.PASSCRED not in requests and not self._network.is_host
        if known and may_be_udp and (yield from type_of(thread, fd, known)) == socket.SOCK_DGRAM:
            arrival_of = partial(self._arrival_of, known)
            result = yield from control_messages.receive(thread, fd, known, message, flags, arrival_of)
        else:
            result = yield "recvmsg", fd, message, flags
        if result >= 0 and address:
            self._correct_sender(thread, fd, address, room, message + _NAME.size - LENGTH.size)
        if result >= 0 and ancillary.PASSCRED in requests:
            with suppress(OSError):  # the data has been received, so the call must not fail
                control_messages.show_credentials(thread, message)
        return result

    def _arrival_of(self, known: Socket, sender: bytes) -> ancillary.Arrival:
        """Return where a datagram from the sender with this real address has arrived in the container."""
        network, real = self._network, parse(sender)
        group = network.connections.origin_of(real[1])[1] if real and real[0] == RELAY else ""
        if (bound := parse(known.local)) and bound[0] not in (*WILDCARDS, group):
            local = bound[0]
        else:
            shown = parse(known.peer or self._shown(sender, is_sender=True))
            local = network.own_address(shown[0]) if shown else LOCALHOST
        index = next((row.index for row in interfaces.read(network.netns) if socket.inet_ntoa(row.ip) == local), 1)
        return index, local, group or local

    def recvmmsg(self, thread: Thread, fd: int, messages: int, count: int, flags: int, timeout: int, *_: int) -> Steps:
        deadline = float("inf")
        if timeout:
            seconds, nanoseconds = _TIME.unpack(memory.read(thread.tid, timeout, _TIME.size))
            require(seconds >= 0 and 0 <= nanoseconds < 10**9, errno.EINVAL)
            deadline = time.monotonic() + seconds + nanoseconds / 10**9

        def receive(number: int, message: int) -> Steps:
            # Like the kernel, look at the clock only between two messages.
            require(not number or time.monotonic() < deadline, errno.EAGAIN)
            no_wait = socket.MSG_DONTWAIT if number and flags & _MSG_WAITFORONE else 0
            return self._receive(thread, fd, message, flags & ~_MSG_WAITFORONE | no_wait)

        self._known(thread, fd)  # refuses a descriptor that is not a socket, even if there are no messages
        return for_each_message(thread, messages, count, receive)

    def _correct_sender(self, thread: Thread, fd: int, address: int, room: int, size: int) -> None:
        """Translate the sender's address in a buffer of ``room`` bytes. ``size`` points to its real length."""
        with suppress(OSError):  # the data has been received, so the call must not fail
            data = memory.read(
                thread.tid, address, min(room, *LENGTH.unpack(memory.read(thread.tid, size, LENGTH.size)))
            )
            if not (parse(data) or data.startswith(UNIX)):
                return
            known = self._known(thread, fd)
            real = parse(data) or REFUSED
            recipient = known.recipients.get(real)
            shown = known.peer or (pack(data, *recipient) if recipient else self._shown(data, is_sender=True))
            if parse(data) and not (known.peer or recipient or self._network.is_host or real[0] == RELAY):
                remember(known.senders, shown, data)
            if shown != data:  # Go looks for a zero byte instead of using the length, so erase the real address
                memory.write(thread.tid, address, shown.ljust(len(data), b"\0")[:room])
                memory.write(thread.tid, size, LENGTH.pack(len(shown)))


def _needs_translation(thread: Thread, header: bytes) -> bool:
    return all(_NAME.unpack_from(header)) or control_messages.needs_translation(thread, header)
