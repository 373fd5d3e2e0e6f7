"""Builds the seccomp filter that passes a container's system calls to its tracer, and refuses unknown ones.

This module is pure (it does no I/O).
"""

import errno
import functools
import socket

from knarr.cri_runtime.linux import bpf
from knarr.cri_runtime.linux.bpf import Profile, Rule
from knarr.cri_runtime.linux.seccomp_notify import NEW_LISTENER
from knarr.cri_runtime.linux.seccomp_profiles import DENY
from knarr.cri_runtime.syscalls import table
from knarr.cri_runtime.syscalls.filters import equals, rules_for
from knarr.linux.constants import AF_NETLINK

TIOCSTI = 0x5412
_SOCKETS = (
    *(
        Rule(("socket",), bpf.ALLOW, (equals(0, family),))
        for family in (socket.AF_UNIX, socket.AF_INET, socket.AF_INET6)
    ),
    # The tracer handles NETLINK_ROUTE. The other protocols, such as auditing, are missing, which programs tolerate.
    Rule(("socket",), bpf.ERRNO | errno.EPROTONOSUPPORT, (equals(0, AF_NETLINK),)),
    Rule(("socket",), bpf.ERRNO | errno.EAFNOSUPPORT),
)


@functools.cache
def program(machine: str) -> bytes:
    """Return the seccomp filter as a BPF program. The filter kills any process that makes a 32-bit system call."""
    otherwise_harmless = (name for name, call in table.WITH_PTRACE.items() if call.when and name != "socket")
    rules = (
        *rules_for(table.WITH_PTRACE, bpf.TRACE),
        *_SOCKETS,
        Rule(("fallocate",), bpf.TRACE),  # a tracer of 0.10 has no handler, and lets the call run
        Rule(("seccomp",), bpf.TRACE, (equals(1, NEW_LISTENER, NEW_LISTENER),)),
        Rule(("ioctl",), DENY, (equals(1, TIOCSTI),)),
        Rule((*table.HARMLESS.split(), *otherwise_harmless)),
    )
    return bpf.assemble(Profile(bpf.ERRNO | errno.ENOSYS, rules), machine)
