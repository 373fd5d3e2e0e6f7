"""The seccomp filters of ID emulation, for containers on a node that has only one user ID and one group ID.

Apart from chown(2), a filter fakes only the calls that the container's capabilities would allow on any other node.
``emulator.py`` responds to those that change the user or an owner.

This module is pure (it does no I/O).
"""

import functools
import os
from collections.abc import Set

from knarr.cri_runtime.id_emulation import calls
from knarr.cri_runtime.id_emulation.set_ids import GROUP_CALLS, USER_CALLS
from knarr.cri_runtime.id_emulation.settings import IdFilters, Recording
from knarr.cri_runtime.linux import bpf, ptrace
from knarr.cri_runtime.linux.bpf import Arg, Op, Profile, Rule
from knarr.cri_runtime.linux.seccomp_profiles import ABIS, INT
from knarr.cri_runtime.linux.syscalls32 import numbers_of
from knarr.linux.constants import CLONE_NEWUSER, PR_SET_KEEPCAPS, PR_SET_NAME

SUCCESS = bpf.ERRNO | 0
IPC_SET, IPC_COMMAND = 1, 0xFF
"""The System V IPC command that changes an object's owner, and the mask that separates a command from its flags."""

CHOWN = Rule((*calls.CHOWN, "chown32", "fchown32", "lchown32"), SUCCESS)
"""The seccomp rule that makes chown calls succeed without effect where they are not recorded, even without CAP_CHOWN.

Some entrypoints chown only files with the wrong owner, so they need no capability on other nodes. On a node with a
single ID, all files appear to have the wrong owner.
"""
FAKED = {
    "CHOWN": [
        Rule(("shmctl", "msgctl"), SUCCESS, (Arg(1, Op.MASKED_EQ, IPC_COMMAND, IPC_SET),)),
        Rule(("semctl",), SUCCESS, (Arg(2, Op.MASKED_EQ, IPC_COMMAND, IPC_SET),)),
    ],
    "SETGID": [Rule(("setgroups32",), SUCCESS)],
}
SETGROUPS = Rule(("setgroups",), SUCCESS)
"""Where owners are recorded, the supervisor answers this call instead, because it restricts chown(2)."""
NOTIFIED = {
    "SETGID": [Rule(tuple(GROUP_CALLS), bpf.USER_NOTIF)],
    "SETUID": [
        Rule(tuple(USER_CALLS), bpf.USER_NOTIF),
        Rule(("prctl",), bpf.USER_NOTIF, (Arg(0, Op.MASKED_EQ, INT, PR_SET_KEEPCAPS), Arg(1, Op.EQ, 1))),
    ],
}
"""The seccomp rules that pass ID-changing system calls to the shim, keyed by the capability they require."""

_ATTACHING = (ptrace.TRACEME, ptrace.ATTACH, ptrace.SEIZE)
TRACING = (
    Rule(("prctl",), bpf.USER_NOTIF, (Arg(0, Op.MASKED_EQ, INT, PR_SET_NAME),)),
    *(Rule(("ptrace",), bpf.USER_NOTIF, (Arg(0, Op.EQ, kind),)) for kind in _ATTACHING),
)
"""The rules for the calls at which the supervisor starts or stops tracing a process."""

SWITCH = Rule(("unshare",), args=(Arg(0, Op.EQ, CLONE_NEWUSER),))
"""The ``unshare`` call that a container's seccomp profile must allow so that user changes can be emulated."""


def filters(capabilities: Set[str], may_switch: bool, machine: str) -> IdFilters:
    """Build the seccomp filters that emulate user and group IDs for a container with these capabilities.

    ``may_switch`` says whether the container's seccomp profile allows creating a user namespace.
    """
    notified = _rules(NOTIFIED, capabilities) if may_switch else ()
    faked = (CHOWN, *_rules(FAKED, capabilities), *([SETGROUPS] if "SETGID" in capabilities else []))
    return {"faked": _program(faked, machine), "notified": _program(notified, machine)}


def recording(
    capabilities: Set[str], may_switch: bool, machine: str, user: tuple[int, int], is_build: bool, reports_to_all: bool
) -> Recording:
    """Return the settings with which the supervisor records owners. The first arguments are as for :func:`filters`."""
    notified: tuple[Rule, ...] = (Rule(CHOWN.names, bpf.USER_NOTIF),)
    if "SETGID" in capabilities:
        notified += (Rule(SETGROUPS.names, bpf.USER_NOTIF),)
    traced = {}
    if may_switch:
        notified += (*_rules(NOTIFIED, capabilities), *TRACING)
        traced = {group: _traced_program(group, machine) for group in calls.TRACED}
    compat = numbers_of(bpf.COMPAT_ABIS[machine][0])
    return {
        "faked": _program(_rules(FAKED, capabilities), machine),
        "notified": _program(notified, machine),
        "traced": traced,
        "compat_chowns": {str(compat[name]): name.removesuffix("32") for name in CHOWN.names},
        "user": user,
        "is_build": is_build,
        "reports_to_all": reports_to_all,
    }


def _rules(by_capability: dict[str, list[Rule]], capabilities: Set[str]) -> tuple[Rule, ...]:
    return tuple(rule for name, rules in by_capability.items() if name in capabilities for rule in rules)


def _traced_program(group: str, machine: str) -> str:
    rules = []
    for name in calls.TRACED[group]:
        flags = calls.OPEN_FLAGS.get(name)
        creates = () if flags is None else (Arg(flags, Op.MASKED_EQ, os.O_CREAT, os.O_CREAT),)
        rules.append(Rule((name,), bpf.TRACE, creates))
    return _program(tuple(rules), machine)


@functools.cache
def _program(rules: tuple[Rule, ...], machine: str) -> str:
    return bpf.assemble(Profile(bpf.ALLOW, rules, tuple(ABIS.values())), machine).hex() if rules else ""
