"""Applies the translations of ``ancillary.py`` to the message of a thread's call. The functions raise OSError."""

import os
import socket
import struct
from collections.abc import Callable

from knarr.cri_runtime.ptrace_isolation import ancillary
from knarr.cri_runtime.ptrace_isolation.ancillary import CREDENTIALS, Control
from knarr.cri_runtime.ptrace_isolation.network import Socket
from knarr.cri_runtime.ptrace_isolation.socket_calls import MESSAGE_BYTES, set_option
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.handlers.sockets import LENGTH, PEER
from knarr.cri_runtime.syscalls.model.credentials import REAL, require
from knarr.cri_runtime.syscalls.peers import CLIENT
from knarr.cri_runtime.syscalls.results import Steps
from knarr.cri_runtime.syscalls.threads import Thread

_CONTROL = struct.Struct("=32xQQi")
"""The fields of ``struct msghdr`` with the address and the length of the control messages, and the flags."""
_CONTROL_AT, _LENGTH_AT, _NAME_LENGTH_AT = 32, 40, 8
_RIGHTS = socket.SOL_SOCKET, socket.SCM_RIGHTS
_BYTES_MAX = 4096
"""The most ancillary data that is translated. Only long lists of descriptors need more."""


def needs_translation(thread: Thread, header: bytes) -> bool:
    """Return whether the ``struct msghdr`` of a thread in a container has control messages other than descriptors."""
    return not thread.is_native and any(kind != _RIGHTS for kind, _ in read(thread, header))


def read(thread: Thread, header: bytes) -> list[Control]:
    """Return the control messages that a thread is about to send."""
    address, length, _ = _CONTROL.unpack_from(header)
    data = memory.read(thread.tid, address, length) if address and 0 < length <= _BYTES_MAX else b""
    return [message for _, message in ancillary.decode(data)]


def with_messages(thread: Thread, header: bytes, messages: list[Control]) -> bytes:
    """Return a copy of a ``struct msghdr`` that has other control messages."""
    data, _ = ancillary.encode(messages)
    return header[:_CONTROL_AT] + struct.pack("=QQ", thread.scratch.put(data), len(data)) + header[_LENGTH_AT + 8 :]


def real_credentials(thread: Thread, messages: list[Control]) -> list[Control]:
    """Replace the emulated IDs with the real ones. A thread may send only its real IDs, which the receiver looks up."""

    def translate(content: bytes) -> bytes:
        pid, *ids = PEER.unpack(content)
        require(ids == [thread.credentials.uids[REAL], thread.credentials.gids[REAL]])
        thread.table.peers.publish(thread.identity, CLIENT, thread.credentials)
        return PEER.pack(pid, os.getuid(), os.getgid())

    return [
        (kind, translate(data) if kind == CREDENTIALS and len(data) == PEER.size else data) for kind, data in messages
    ]


def show_credentials(thread: Thread, message: int) -> None:
    """Replace the real IDs in the control messages that a thread has received with the sender's emulated ones."""
    address, length, _ = _CONTROL.unpack_from(memory.read(thread.tid, message, MESSAGE_BYTES))
    for offset, (kind, content) in ancillary.decode(memory.read(thread.tid, address, min(length, _BYTES_MAX))):
        if kind == CREDENTIALS and len(content) == PEER.size and PEER.unpack(content)[1] == os.getuid():
            pid = PEER.unpack(content)[0]
            if sender := thread.table.traced.get(pid):
                shown = pid, sender.credentials.uids[REAL], sender.credentials.gids[REAL]
            else:
                shown = thread.table.peers.look_up(pid, CLIENT, thread.identity) or (0, 0, 0)
            memory.write(thread.tid, address + offset, PEER.pack(*shown))


def receive(
    thread: Thread, fd: int, known: Socket, message: int, flags: int, arrival_of: Callable[[bytes], ancillary.Arrival]
) -> Steps:
    """Execute recvmsg(2) on a UDP socket. ``arrival_of`` is called with the sender's real address."""
    if not known.has_carriers:
        for request in known.requests & ancillary.CARRIERS.keys():
            yield from set_option(thread, fd, *ancillary.CARRIERS[request], LENGTH.pack(1))
        known.has_carriers = True
    header = memory.read(thread.tid, message, MESSAGE_BYTES)
    name, name_room = struct.unpack_from("=QI", header)
    address, room, _ = _CONTROL.unpack_from(header)
    # Receive into larger buffers, because the real messages have other sizes, and the sender tells the IP version.
    sender, control = thread.scratch.put(bytes(128)), thread.scratch.put(bytes(1024))
    copy = thread.scratch.put(struct.pack("=QI4x16sQQ8x", sender, 128, header[16:_CONTROL_AT], control, 1024))
    if (result := (yield "recvmsg", fd, copy, flags)) < 0:
        return result
    header = memory.read(thread.tid, copy, MESSAGE_BYTES)
    real_sender = memory.read(thread.tid, sender, LENGTH.unpack_from(header, _NAME_LENGTH_AT)[0])
    _, length, flags = _CONTROL.unpack_from(header)
    messages = [found for _, found in ancillary.decode(memory.read(thread.tid, control, length))]
    shown = ancillary.received(messages, known.requests, arrival_of(real_sender))
    data, is_truncated = ancillary.encode(shown, room if address else 0)
    if data:
        memory.write(thread.tid, address, data)
    memory.write(
        thread.tid, message + _LENGTH_AT, struct.pack("=Qi", len(data), flags | socket.MSG_CTRUNC * is_truncated)
    )
    if name:
        memory.write(thread.tid, name, real_sender[:name_room])
        memory.write(thread.tid, message + _NAME_LENGTH_AT, LENGTH.pack(len(real_sender)))
    return result
