"""The messages between the daemon, the zygote and the supervisors, and how they are sent.

A message is a JSON object prefixed by its length (u32, little-endian) on a stream socket. Descriptors travel with it as
SCM_RIGHTS, and ``"fds"`` is their number. A request has ``op`` and ``seq``; its response has the same ``seq`` and
either ``ok`` or ``error`` (``step``, ``errno``, ``path``, ``text``). An event has ``event`` and no ``seq``.
"""

import json
import os
import socket
import struct

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    Message = dict[str, Any]
    """A request, response or event, or an object in one. Its fields depend on its kind."""

SYSCTL_STEP = "set sysctl "
"""The prefix of an error's ``step`` if the kernel refused a sysctl, whose name follows."""

REQUESTS = {
    # To the zygote, which does not respond.
    "fork": ("kind",),  # fds: the supervisor's connection
    # To a supervisor.
    "pod": ("pod",),  # Has to come first. fds: its listening socket
    "settle": ("id", "hostname", "sysctls"),  # For a pre-created sandbox: the settings that were not known then
    # Start the first process, which waits for "start". No response.
    "prepare": ("container", "directory"),
    "start": ("container", "directory"),  # fds: outputs to attach
    "exec": ("exec", "container", "process", "tty"),  # fds: without tty stdin, stdout, stderr. Returns with tty: master
    "signal": ("target", "signal"),  # target: a container or an exec
    "kill": ("container",),
    "intercept": ("container", "lease"),  # See interception.py. "start" may have a lease too
    "attach": ("container", "stdout", "stderr", "stdin"),  # fds: the requested outputs. Returns stdin, if requested
    "reopen": ("container",),
    "forget": ("container",),
    "state": (),
    "namespaces": (),  # Returns the pod's network namespace
    "stop": (),  # Kill all containers; responds when they have exited
    "quit": (),
}
"""The requests, by ``op``, and the fields that each must have."""

EVENTS = {
    "exited": ("container", "status"),
    "changed": ("container", "status"),  # It still runs, but an interception has begun, advanced or ended
    "exec_exited": ("exec", "exit_code"),
}

HEADER = struct.Struct("<I")
FD = struct.Struct("i")
LENGTH_MAX = 16 << 20
READ_BYTES = 8 << 10
"""Most messages are shorter."""
FDS_MAX = 8
CREDENTIALS = struct.Struct("3i")
CREDENTIALS_BYTES = socket.CMSG_SPACE(CREDENTIALS.size)
ANCILLARY_BYTES = socket.CMSG_SPACE(FDS_MAX * FD.size) + CREDENTIALS_BYTES


class ProtocolError(Exception):
    """The peer uses another protocol, or another version of this one."""


def encode(message: "Message") -> bytes:
    """The message as bytes, header included."""
    body = json.dumps(message, separators=(",", ":")).encode()
    return HEADER.pack(len(body)) + body


BORN = encode({"seq": 0, "born": True})
"""Sent by a child that continues in place of its parent (``init.py``). The kernel adds the child's pid."""


def check(message: "Message") -> "Message":
    """Return a received message unchanged if it is known and complete. Raises ProtocolError."""
    if "op" in message:
        required = REQUESTS.get(message["op"])
    elif "event" in message:
        required = EVENTS.get(message["event"])
    else:
        required = ("seq",)
    if required is None or any(name not in message for name in required):
        raise ProtocolError(f"unknown or incomplete message {str(message)[:200]}")
    return message


class Reader:
    """Splits what arrives on a socket into messages. Descriptors are kept until the message that counts them is
    complete.

    ``sender`` is the pid of the process that sent the last bytes, if the socket has SO_PASSCRED. The reader receives at
    most ``chunk`` bytes at a time, and with CREDENTIALS_BYTES as ``ancillary`` no descriptors.
    """

    def __init__(self, sock: socket.socket, chunk: int = READ_BYTES, ancillary: int = ANCILLARY_BYTES) -> None:
        self._sock = sock
        self._sizes = (chunk, ancillary)
        self._buffer = bytearray()
        self._fds: list[int] = []
        self.sender = -1

    def receive(self) -> "list[tuple[Message, list[int]]]":
        """Receive once; the complete messages, each with its descriptors: ``[(message, [fd, ...]), ...]``.

        Raises EOFError at EOF, BlockingIOError when nothing is pending, ProtocolError, OSError.
        """
        self.fill()
        return self.cut()

    def fill(self) -> None:
        """Receive once, without splitting. Raises EOFError, BlockingIOError, OSError."""
        # Not socket.recv_fds: on 3.11 that drops the flags, and descriptors would survive an exec.
        data, ancillary, _, _ = self._sock.recvmsg(*self._sizes, socket.MSG_CMSG_CLOEXEC)
        for _, kind, packed in ancillary:
            if kind == socket.SCM_RIGHTS:
                self._fds += [fd for (fd,) in FD.iter_unpack(packed)]
            else:
                self.sender, _, _ = CREDENTIALS.unpack(packed)
        if not data:
            self.close()
            raise EOFError
        self._buffer += data

    def cut(self) -> "list[tuple[Message, list[int]]]":
        """Split off the complete messages. Raises ProtocolError."""
        messages = []
        while len(self._buffer) >= HEADER.size:
            (length,) = HEADER.unpack_from(self._buffer)
            if length > LENGTH_MAX:
                raise ProtocolError(f"a message of {length} bytes")
            end = HEADER.size + length
            if len(self._buffer) < end:
                break
            message = check(json.loads(self._buffer[HEADER.size : end].decode()))
            del self._buffer[:end]
            count = message.pop("fds", 0)
            messages.append((message, self._fds[:count]))
            del self._fds[:count]
        return messages

    def close(self) -> None:
        """Drop what :meth:`cut` has not returned, and close its descriptors."""
        for fd in self._fds:
            os.close(fd)
        self._fds = []
        self._buffer.clear()


def send(sock: socket.socket, message: "Message", fds: tuple[int, ...] = ()) -> None:
    """Send a whole message. Only for blocking sockets, or messages that surely fit into the buffer. Raises OSError."""
    data = encode({**message, "fds": len(fds)} if fds else message)
    sent = socket.send_fds(sock, [data], list(fds)) if fds else sock.send(data)
    if sent < len(data):
        sock.sendall(data[sent:])
