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
    """A JSON object in the protocol between the daemon and the pod supervisors."""

SYSCTL_STEP = "set sysctl "
"""The prefix of the step name in an error about a sysctl. The sysctl's name follows the prefix."""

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
"""The number of bytes to read from a socket at a time, which is enough for most messages."""
FDS_MAX = 8
CREDENTIALS = struct.Struct("3i")
CREDENTIALS_BYTES = socket.CMSG_SPACE(CREDENTIALS.size)
ANCILLARY_BYTES = socket.CMSG_SPACE(FDS_MAX * FD.size) + CREDENTIALS_BYTES


class ProtocolError(Exception):
    """The peer uses another protocol, or another version of this one."""


def encode(message: Message) -> bytes:
    """The message as bytes, header included."""
    body = json.dumps(message, separators=(",", ":")).encode()
    return HEADER.pack(len(body)) + body


BORN = encode({"seq": 0, "born": True})
"""The message with which a forked container process announces itself. The kernel attaches the sender's pid."""


def check(message: Message) -> Message:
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
    """Reads length-prefixed messages, and their attached file descriptors, from a socket.

    If the socket has SO_PASSCRED, ``sender`` is the pid of the last sender. ``chunk`` and ``ancillary`` are the buffer
    sizes for recvmsg(2).
    """

    def __init__(self, sock: socket.socket, chunk: int = READ_BYTES, ancillary: int = ANCILLARY_BYTES) -> None:
        self._sock = sock
        self._sizes = (chunk, ancillary)
        self._buffer = bytearray()
        self._fds: list[int] = []
        self.sender = -1

    def receive(self) -> list[tuple[Message, list[int]]]:
        """Read from the socket once, and return each complete message with its file descriptors.

        Raises EOFError at EOF, and BlockingIOError if no data is pending. May also raise ProtocolError or OSError.
        """
        self.fill()
        return self.cut()

    def fill(self) -> None:
        """Read from the socket once into the buffer. Raises EOFError, BlockingIOError or OSError."""
        # Not socket.recv_fds, which drops the sender's credentials.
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

    def cut(self) -> list[tuple[Message, list[int]]]:
        """Remove the complete messages from the buffer, and return them. Raises ProtocolError."""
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
        """Discard any buffered data, and close any buffered file descriptors."""
        for fd in self._fds:
            os.close(fd)
        self._fds = []
        self._buffer.clear()


def send(sock: socket.socket, message: Message, fds: tuple[int, ...] = ()) -> None:
    """Send a whole message. Only for blocking sockets, or messages that surely fit into the buffer. Raises OSError."""
    data = encode({**message, "fds": len(fds)} if fds else message)
    sent = socket.send_fds(sock, [data], list(fds)) if fds else sock.send(data)
    if sent < len(data):
        sock.sendall(data[sent:])
