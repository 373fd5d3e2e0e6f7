"""Builds the seccomp filter that passes a container's system calls to the emulator.

This module is pure (it does no I/O).
"""

import errno
import functools

from knarr.cri_runtime.linux import bpf
from knarr.cri_runtime.linux.bpf import Profile, Rule
from knarr.cri_runtime.linux.seccomp_profiles import ABIS
from knarr.cri_runtime.syscalls import table
from knarr.cri_runtime.syscalls.filters import rules_for

_ANSWERED = (
    # Make these calls fail with ENOSYS, because they would access files without the emulator's checks. Programs then
    # fall back to the ordinary calls.
    Rule(("io_uring_setup", "setxattrat", "getxattrat", "listxattrat", "removexattrat"), bpf.ERRNO | errno.ENOSYS),
    # Disable Landlock, because a program's Landlock rules would not apply when the emulator creates a file on the
    # program's behalf.
    Rule(("landlock_create_ruleset",), bpf.ERRNO | errno.EOPNOTSUPP),
)


@functools.cache
def program(machine: str) -> bytes:
    """Return the filter as a BPF program."""
    rules = *rules_for(table.WITH_NAMESPACES_32, bpf.USER_NOTIF), *_ANSWERED
    return bpf.assemble(Profile(bpf.ALLOW, rules, tuple(ABIS.values())), machine)
