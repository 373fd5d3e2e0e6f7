"""Receives the system calls that a seccomp filter passes to its listener. Source: seccomp_unotify(2)."""

import fcntl
import struct

NEW_LISTENER = 8
"""The flag of seccomp(2) that returns a listener. A process can have only one filter with a listener."""
RECV, SEND = 0xC0502100, 0xC0182101
FLAG_CONTINUE = 1
NOTIFICATION = struct.Struct("<QI4xiI8x6Q")
RESPONSE = struct.Struct("<QqiI")


class Notification:
    """A system call that seccomp has intercepted and that waits for a response. A signal can interrupt the wait."""

    def __init__(self, listener: int) -> None:
        """Receive the next intercepted system call, blocking if necessary. Raises OSError."""
        data = bytearray(NOTIFICATION.size)
        fcntl.ioctl(listener, RECV, data)
        self._listener = listener
        self._id, self.tid, self.number, self.architecture, *self.args = NOTIFICATION.unpack(data)

    def respond(self, error: int = 0) -> None:
        """Skip the system call, and make it return 0 or fail with the given errno. Raises OSError."""
        fcntl.ioctl(self._listener, SEND, RESPONSE.pack(self._id, 0, -error, 0))

    def execute(self) -> None:
        """Let the kernel execute the call. Raises OSError."""
        fcntl.ioctl(self._listener, SEND, RESPONSE.pack(self._id, 0, 0, FLAG_CONTINUE))
