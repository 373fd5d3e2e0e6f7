"""The seccomp filters of ID emulation, for containers on a node that has only one user ID and one group ID.

Apart from chown(2), a filter fakes only the calls that the container's capabilities would allow on any other node.
``shim/id_emulation.py`` responds to those that change the user.

This module is pure (it does no I/O).
"""

import functools
from collections.abc import Set

from knarr.cri_runtime.linux import bpf
from knarr.cri_runtime.linux.bpf import Arg, Op, Profile, Rule
from knarr.cri_runtime.linux.seccomp_profiles import ABIS, INT
from knarr.cri_runtime.shim.set_ids import GROUP_CALLS, USER_CALLS
from knarr.cri_runtime.shim.spec import IdFilters
from knarr.linux.constants import CLONE_NEWUSER, PR_SET_KEEPCAPS

SUCCESS = bpf.ERRNO | 0
IPC_SET, IPC_COMMAND = 1, 0xFF
"""The System V IPC command that changes an object's owner, and the mask that separates a command from its flags."""

CHOWN = Rule(("chown", "fchown", "lchown", "fchownat", "chown32", "fchown32", "lchown32"), SUCCESS)
"""The seccomp rule that makes chown calls succeed without effect, even without CAP_CHOWN.

Some entrypoints chown only files with the wrong owner, so they need no capability on other nodes. On a node with a
single ID, all files appear to have the wrong owner.
"""
FAKED = {
    "CHOWN": [
        Rule(("shmctl", "msgctl"), SUCCESS, (Arg(1, Op.MASKED_EQ, IPC_COMMAND, IPC_SET),)),
        Rule(("semctl",), SUCCESS, (Arg(2, Op.MASKED_EQ, IPC_COMMAND, IPC_SET),)),
    ],
    "SETGID": [Rule(("setgroups", "setgroups32"), SUCCESS)],
}
NOTIFIED = {
    "SETGID": [Rule(tuple(GROUP_CALLS), bpf.USER_NOTIF)],
    "SETUID": [
        Rule(tuple(USER_CALLS), bpf.USER_NOTIF),
        Rule(("prctl",), bpf.USER_NOTIF, (Arg(0, Op.MASKED_EQ, INT, PR_SET_KEEPCAPS), Arg(1, Op.EQ, 1))),
    ],
}
"""The seccomp rules that pass ID-changing system calls to the shim, keyed by the capability they require."""

SWITCH = Rule(("unshare",), args=(Arg(0, Op.EQ, CLONE_NEWUSER),))
"""The ``unshare`` call that a container's seccomp profile must allow so that user changes can be emulated."""


def filters(capabilities: Set[str], may_switch: bool, machine: str) -> IdFilters:
    """Build the seccomp filters that emulate user and group IDs for a container with these capabilities.

    ``may_switch`` says whether the container's seccomp profile allows creating a user namespace.
    """
    faked = tuple(rule for name, rules in FAKED.items() if name in capabilities for rule in rules)
    notified = tuple(rule for name, rules in NOTIFIED.items() if name in capabilities and may_switch for rule in rules)
    return {"faked": _program((CHOWN, *faked), machine), "notified": _program(notified, machine)}


@functools.cache
def _program(rules: tuple[Rule, ...], machine: str) -> str:
    return bpf.assemble(Profile(bpf.ALLOW, rules, tuple(ABIS.values())), machine).hex() if rules else ""
