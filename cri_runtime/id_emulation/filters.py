"""Builds the seccomp filter that passes a container's system calls to the emulator.

This module is pure (it does no I/O).
"""

import errno
import functools
import socket

from knarr.cri_runtime.id_emulation import calls
from knarr.cri_runtime.id_emulation.handlers.ids import PRCTL_OPTIONS
from knarr.cri_runtime.id_emulation.handlers.sockets import SO_PEERGROUPS
from knarr.cri_runtime.linux import bpf, ptrace
from knarr.cri_runtime.linux.bpf import Arg, Op, Profile, Rule
from knarr.cri_runtime.linux.seccomp_profiles import ABIS, INT
from knarr.linux.constants import AF_PACKET, SO_PEERCRED

IPC_SET, IPC_COMMAND = 1, 0xFF
"""The System V IPC command that changes an object's owner, and the mask that separates a command from its flags."""
_SOCKET_TYPE = 0xF


def equals(index: int, value: int, mask: int = INT) -> Arg:
    """Return a filter condition that is met if argument number ``index``, masked with ``mask``, equals ``value``."""
    return Arg(index, Op.MASKED_EQ, mask, value)


_CONDITIONS: dict[str, list[tuple[Arg, ...]]] = {
    "prctl": [(equals(0, option),) for option in PRCTL_OPTIONS],
    "ptrace": [(equals(0, kind),) for kind in (ptrace.TRACEME, ptrace.ATTACH, ptrace.SEIZE)],
    "socket": [(equals(0, AF_PACKET),), (equals(1, socket.SOCK_RAW, _SOCKET_TYPE),)],
    "getsockopt": [(equals(1, socket.SOL_SOCKET), equals(2, option)) for option in (SO_PEERCRED, SO_PEERGROUPS)],
}
"""The system calls that are intercepted only for certain arguments.

Each call has a list of alternatives, and is intercepted if its arguments meet all conditions of one alternative.
"""

IPC_OWNERS = (
    Rule(("shmctl", "msgctl"), bpf.ERRNO, (equals(1, IPC_SET, IPC_COMMAND),)),
    Rule(("semctl",), bpf.ERRNO, (equals(2, IPC_SET, IPC_COMMAND),)),
)
"""The seccomp rules for the System V IPC calls that change an object's owner and mode (``IPC_SET``).

The rules make these calls succeed without doing anything, because every emulated user may use every IPC object.
"""
_ANSWERED = (
    # Make these calls fail with ENOSYS, because they would access files without the emulator's checks. Programs then
    # fall back to the ordinary calls.
    Rule(("io_uring_setup", "setxattrat", "getxattrat", "listxattrat", "removexattrat"), bpf.ERRNO | errno.ENOSYS),
    # Disable Landlock, because a program's Landlock rules would not apply when the emulator creates a file on the
    # program's behalf.
    Rule(("landlock_create_ruleset",), bpf.ERRNO | errno.EOPNOTSUPP),
    *IPC_OWNERS,
)


@functools.cache
def program(machine: str) -> bytes:
    """Return the filter as a BPF program."""
    always = Rule(tuple(name for name in calls.HANDLERS_32 if name not in _CONDITIONS), bpf.USER_NOTIF)
    conditional = [Rule((name,), bpf.USER_NOTIF, args) for name, choices in _CONDITIONS.items() for args in choices]
    return bpf.assemble(Profile(bpf.ALLOW, (always, *conditional, *_ANSWERED), tuple(ABIS.values())), machine)
