"""Receives the system calls that a seccomp filter passes to its listener. Source: seccomp_unotify(2)."""

import fcntl
import struct
from contextlib import suppress

NEW_LISTENER = 8
"""The flag of seccomp(2) that returns a listener. A process can have only one filter with a listener."""
RECV, SEND = 0xC0502100, 0xC0182101
SET_FLAGS, SYNC_WAKE_UP = 0x40082104, 1
FLAG_CONTINUE = 1
NOTIFICATION = struct.Struct("<QI4xiI8x6Q")
RESPONSE = struct.Struct("<QqiI")


def wake_on_same_cpu(listener: int) -> None:
    """Let the kernel switch directly between the caller and the listener, which is faster. It needs Linux 6.6."""
    with suppress(OSError):
        fcntl.ioctl(listener, SET_FLAGS, SYNC_WAKE_UP)


class Notification:
    """A system call that seccomp has intercepted and that waits for a response. A signal can interrupt the wait."""

    def __init__(self, listener: int) -> None:
        """Receive the next intercepted system call, blocking if necessary. Raises OSError."""
        data = bytearray(NOTIFICATION.size)
        fcntl.ioctl(listener, RECV, data)
        self.listener = listener
        self._id, self.tid, self.number, self.architecture, *self.args = NOTIFICATION.unpack(data)

    def respond(self, error: int = 0) -> None:
        """Skip the system call, and make it return 0 or fail with the given errno. Raises OSError."""
        fcntl.ioctl(self.listener, SEND, RESPONSE.pack(self._id, 0, -error, 0))

    def execute(self) -> None:
        """Let the kernel execute the call. Raises OSError."""
        fcntl.ioctl(self.listener, SEND, RESPONSE.pack(self._id, 0, 0, FLAG_CONTINUE))
