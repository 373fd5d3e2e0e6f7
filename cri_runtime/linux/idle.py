"""Generates a tiny program that waits for a stop signal, to keep a container running without using its image."""

import errno
import os
import signal
import struct

from knarr.cri_runtime.linux.calls import REPORT_FD, Call, errnos, program
from knarr.cri_runtime.linux.elf import SCRATCH
from knarr.linux.constants import SIG_SETMASK

SIGNALFD_INFO_BYTES = 128


def idle_program(stop_signal: int = signal.SIGTERM) -> bytes:
    """Return an executable that waits for SIGTERM or ``stop_signal`` and then exits. Other signals are blocked."""
    mask = sum(1 << (number - 1) for number in {signal.SIGTERM, stop_signal})
    calls = [
        Call("rt_sigprocmask", SIG_SETMASK, b"\xff" * 8, 0, 8),
        Call("close", REPORT_FD, tolerated=errnos(errno.EBADF)),  # tells a supervisor that it has started
        Call("signalfd4", -1, struct.pack("<Q", mask), 8, 0),  # opens the descriptor that was just closed
        Call("read", REPORT_FD, SCRATCH, SIGNALFD_INFO_BYTES),
        Call("exit", 128 + signal.SIGTERM),  # not 0, with which a Job would count as complete
    ]
    return program(calls, os.uname().machine)
