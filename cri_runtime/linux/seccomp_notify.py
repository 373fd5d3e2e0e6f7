"""Receives the system calls that a seccomp filter passes to its listener. Source: seccomp_unotify(2)."""

import errno
import fcntl
import os
import struct
from contextlib import suppress

from knarr.cri_runtime.linux.process import install_filter

NEW_LISTENER, _WAIT_KILLABLE = 8, 32
_RECV, _SEND, _ADDFD = 0xC0502100, 0xC0182101, 0x40182103
_SET_FLAGS, _SYNC_WAKE_UP = 0x40082104, 1
_SAMPLE_CALLS, _TURNS_IN_PARALLEL = 256, 16
"""If the caller changes this often within this many calls, several threads are busy at once."""
_CONTINUE = 1
_ADD_AND_SEND = 2
_NOTIFICATION = struct.Struct("<QI4xiI8x6Q")
_RESPONSE = struct.Struct("<QqiI")
_DESCRIPTOR = struct.Struct("<QIIII")


def install_listener(program: bytes, must_wait: bool = False) -> int:
    """Install a seccomp filter, and return the file descriptor of its listener. Raises OSError.

    The error is EBUSY if the process already has a filter with a listener. With ``must_wait``, it is EINVAL if a
    signal could interrupt a call that the listener has received.
    """
    try:
        # _WAIT_KILLABLE (Linux 5.19) keeps signals from interrupting a system call that the listener has received.
        return install_filter(program, NEW_LISTENER | _WAIT_KILLABLE)
    except OSError as err:
        if must_wait or err.errno != errno.EINVAL:
            raise
        return install_filter(program, NEW_LISTENER)


class Listener:
    """Receives intercepted system calls one at a time, and responds to them.

    The methods raise FileNotFoundError if a signal has interrupted the system call in the meantime.
    """

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._caller = self._turns = 0
        """The thread that has made the last call, and how often that has changed during the current sample."""
        self._choose_wake_up()

    def _choose_wake_up(self) -> None:
        # _SYNC_WAKE_UP (Linux 6.6) wakes the listener on the caller's CPU, and the caller on the listener's. That is
        # fastest for one caller, but it would gather all callers of a parallel build on one CPU.
        with suppress(OSError):
            fcntl.ioctl(self.fd, _SET_FLAGS, _SYNC_WAKE_UP if self._turns < _TURNS_IN_PARALLEL else 0)
        self._turns = 0

    def receive(self) -> tuple[int, ...]:
        """Wait for a call. Return its notification ID, thread ID, call number, architecture and six arguments."""
        data = bytearray(_NOTIFICATION.size)
        fcntl.ioctl(self.fd, _RECV, data)
        fields = _NOTIFICATION.unpack(data)
        if fields[1] != self._caller:
            self._caller = fields[1]
            self._turns += 1
        if not fields[0] % _SAMPLE_CALLS:  # the kernel numbers the notifications consecutively
            self._choose_wake_up()
        return fields

    def execute(self, call: int) -> None:
        """Let the kernel execute the call."""
        fcntl.ioctl(self.fd, _SEND, _RESPONSE.pack(call, 0, 0, _CONTINUE))

    def respond(self, call: int, result: int) -> None:
        """Skip the call, and make it return ``result``, which may be a negated errno."""
        fcntl.ioctl(self.fd, _SEND, _RESPONSE.pack(call, result, 0, 0))

    def add_file(self, call: int, fd: int, closes_on_exec: bool, responds: bool) -> int | None:
        """Give the caller a copy of the descriptor ``fd``, and return the copy's number for :meth:`respond`.

        If ``responds`` is true and the kernel can respond in the same step (Linux 5.14), return None instead.
        """
        flags = os.O_CLOEXEC if closes_on_exec else 0
        if responds:
            try:
                fcntl.ioctl(self.fd, _ADDFD, _DESCRIPTOR.pack(call, _ADD_AND_SEND, fd, 0, flags))
            except OSError as err:
                if err.errno != errno.EINVAL:
                    raise
            else:
                return None
        return int(fcntl.ioctl(self.fd, _ADDFD, bytearray(_DESCRIPTOR.pack(call, 0, fd, 0, flags))))
