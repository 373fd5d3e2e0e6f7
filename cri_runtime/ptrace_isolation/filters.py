"""Builds the seccomp filter that passes a container's system calls to its tracer, and refuses unknown ones.

This module is pure (it does no I/O).
"""

import errno
import functools
import socket

from knarr.cri_runtime.id_emulation.filters import IPC_COMMAND, IPC_OWNERS, equals
from knarr.cri_runtime.id_emulation.handlers.ids import PRCTL_OPTIONS
from knarr.cri_runtime.id_emulation.handlers.sockets import SO_PEERGROUPS
from knarr.cri_runtime.linux import bpf
from knarr.cri_runtime.linux.bpf import Arg, Op, Profile, Rule
from knarr.cri_runtime.linux.seccomp_profiles import DENY, NEW_NAMESPACES
from knarr.cri_runtime.ptrace_isolation import calls
from knarr.cri_runtime.ptrace_isolation.handlers.processes import IPC_RMID
from knarr.linux.constants import AF_NETLINK, PR_SET_DUMPABLE, SO_PEERCRED

CLONE_UNTRACED, F_SETOWN, TIOCSTI, IPV6_V6ONLY = 0x00800000, 8, 0x5412, 26
NETLINK_ROUTE = 0
_INTERNET = (socket.AF_INET, socket.AF_INET6)
_SOCKET_TYPE = 0xF
_PROT_EXEC, _MAP_ANONYMOUS = 4, 0x20

_CONDITIONS: dict[str, list[tuple[Arg, ...]]] = {
    "clone": [(equals(0, 1 << bit, 1 << bit),) for bit in range(32) if (NEW_NAMESPACES | CLONE_UNTRACED) >> bit & 1],
    "prctl": [(equals(0, option),) for option in (*PRCTL_OPTIONS, PR_SET_DUMPABLE)],
    "mmap": [(equals(2, _PROT_EXEC, _PROT_EXEC), equals(3, 0, _MAP_ANONYMOUS))],
    "prlimit64": [(Arg(0, Op.NE, 0),)],
    "fcntl": [(equals(1, F_SETOWN),)],
    "getsockopt": [(equals(1, socket.SOL_SOCKET), equals(2, option)) for option in (SO_PEERCRED, SO_PEERGROUPS)],
    "setsockopt": [(equals(1, socket.IPPROTO_IPV6), equals(2, IPV6_V6ONLY))],
    "sendto": [(Arg(4, Op.NE, 0),)],
    "recvfrom": [(Arg(4, Op.NE, 0),)],
    "shmctl": [(equals(1, IPC_RMID, IPC_COMMAND),)],
    "msgctl": [(equals(1, IPC_RMID, IPC_COMMAND),)],
    "semctl": [(equals(2, IPC_RMID, IPC_COMMAND),)],
}
"""The system calls that go to the tracer only for certain arguments, with the conditions on those arguments.

A call goes to the tracer if it meets any one of its conditions.
"""

_SOCKETS = (
    *(Rule(("socket",), DENY, (equals(0, family), equals(1, socket.SOCK_RAW, _SOCKET_TYPE))) for family in _INTERNET),
    *(Rule(("socket",), bpf.ALLOW, (equals(0, family),)) for family in (socket.AF_UNIX, *_INTERNET)),
    # NETLINK_ROUTE is allowed, because programs use it to list the network interfaces. The other netlink protocols,
    # such as auditing, are reported as unsupported, which programs tolerate.
    Rule(("socket",), bpf.ALLOW, (equals(0, AF_NETLINK), equals(2, NETLINK_ROUTE))),
    Rule(("socket",), bpf.ERRNO | errno.EPROTONOSUPPORT, (equals(0, AF_NETLINK),)),
    Rule(("socket",), bpf.ERRNO | errno.EAFNOSUPPORT),
)


@functools.cache
def program(machine: str) -> bytes:
    """Return the seccomp filter as a BPF program. The filter kills any process that makes a 32-bit system call."""
    rules = (
        *(Rule((name,), bpf.TRACE, args) for name, choices in _CONDITIONS.items() for args in choices),
        *IPC_OWNERS,
        *_SOCKETS,
        Rule(("ioctl",), DENY, (equals(1, TIOCSTI),)),
        Rule(tuple(name for name in calls.HANDLERS if name not in _CONDITIONS), bpf.TRACE),
        Rule(tuple(calls.HARMLESS.split())),
    )
    return bpf.assemble(Profile(bpf.ERRNO | errno.ENOSYS, rules), machine)
