"""Follows the system calls of a thread whose emulated IDs differ from its actual ones. See ``id_emulation.py``."""

import os
import sys
from collections.abc import Generator

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.process import CAPABILITIES, CAPABILITY_VERSION, pack_capabilities, write
from knarr.cri_runtime.shim.set_ids import EFFECTIVE, REAL, Credentials
from knarr.linux import procfs
from knarr.linux.constants import CLONE_NEWUSER, PR_CAPBSET_DROP

CALLS_MAX = 10_000
"""The maximum number of system calls to trace after an ID change. Permanent tracing would make servers too slow."""
GETTERS = ("getuid", "geteuid", "getresuid", "getgid", "getegid", "getresgid")
CAPABILITY_SETS = ("Eff", "Prm", "Inh", "Bnd")
PR_GET_SECUREBITS = 27
KEEPING_BITS = 0x4 | 0x10
"""The securebits that preserve capabilities across a user change (SECBIT_NO_SETUID_FIXUP and SECBIT_KEEP_CAPS)."""


class Tracee:
    """A traced thread, with both its emulated user and group IDs and its actual IDs in the kernel."""

    def __init__(self, tid: int, emulated: Credentials, actual: Credentials) -> None:
        self._tid = tid
        self.emulated = emulated
        self.actual = actual
        self.calls_left = CALLS_MAX
        self._may_switch = actual.users[REAL] == 0
        self._steps = self._follow()

    def child(self, tid: int) -> "Tracee":
        """Return the tracing state for a newly created child thread or process."""
        child = Tracee(tid, self.emulated, self.actual)
        # A switch that has failed is not repeated: by now, the program's own seccomp filter may kill it for that call.
        child.calls_left = self.calls_left
        child._may_switch = self._may_switch
        return child

    def after_exec(self, tid: int) -> "Tracee":
        """Return the thread's tracing state after an exec. ``tid`` is the new thread ID."""
        tracee = Tracee(tid, self.emulated.after_exec(), self.actual)
        # A thread that has left root gets a new limit: it has no other threads now, so it can be switched.
        if not tracee.emulated.has_left_root:
            tracee.calls_left = self.calls_left
        return tracee

    def on_syscall_stop(self) -> bool:
        """Handle the entry or the exit of a call. Returns whether the thread must stay traced. Raises OSError."""
        return next(self._steps, False)

    def _follow(self) -> Generator[bool, None, None]:
        """Handle one ptrace stop per iteration, for as long as the emulated IDs differ from the actual IDs."""
        entry = None
        # Another architecture, such as that of a 32-bit program, numbers its calls differently.
        while (stop := ptrace.SyscallStop(self._tid)).architecture == ptrace.ARCHITECTURE:
            if not stop.is_entry:
                # Only after a call that has returned to its caller is the previous instruction one that makes a call.
                if entry and entry.counter == stop.counter and stop.result >= 0:
                    self._replace_result(entry)
                    if self._may_switch and self.emulated.has_left_root:
                        yield from self._switch()
                if self.emulated == self.actual:
                    return
                self.calls_left -= 1
            entry = stop if stop.is_entry else None
            yield True

    def _replace_result(self, entry: ptrace.SyscallStop) -> None:
        """Replace the result of getuid(2) or a related call with the emulated IDs."""
        if (name := ptrace.name_of(entry.number, GETTERS)) is None:
            return
        ids = self.emulated.users if name.endswith("uid") else self.emulated.groups
        if name.startswith("getres"):
            for value, address in zip(ids, entry.args, strict=True):
                self._swap_memory(address, value.to_bytes(4, sys.byteorder))
        else:
            ptrace.set_result(self._tid, ids[EFFECTIVE if name.startswith("gete") else REAL])

    def _switch(self) -> Generator[bool, None, None]:
        """Move a single-threaded process into a new user namespace in which its emulated IDs are real.

        The capabilities are then reduced to what setuid(2) would have left. Otherwise, child programs could not open
        the process's files in /proc, such as its log.
        """
        self._may_switch = False
        status = procfs.status(self._tid)
        if status["Threads"] != "1":
            return
        securebits = yield from self._call("prctl", PR_GET_SECUREBITS)
        if (yield from self._call("unshare", CLONE_NEWUSER)) != 0:
            return
        keeps_capabilities = self.emulated.keeps_capabilities or (securebits > 0 and securebits & KEEPING_BITS)
        uid, gid = self.emulated.users[EFFECTIVE], self.emulated.groups[EFFECTIVE]
        self.emulated = Credentials(self.emulated.users, self.emulated.groups)
        self.actual = Credentials.of(uid, gid)
        try:
            write(f"/proc/{self._tid}/uid_map", f"{uid} 0 1")
            write(f"/proc/{self._tid}/gid_map", f"{gid} 0 1")
        except OSError:
            pass  # without a map, the process is nobody
        effective, permitted, inheritable, bounding = (int(status[f"Cap{name}"], 16) for name in CAPABILITY_SETS)
        if not keeps_capabilities:
            effective = permitted = 0
        for number in CAPABILITIES:
            if not bounding >> number & 1:
                yield from self._call("prctl", PR_CAPBSET_DROP, number)
        yield from self._set_capabilities(effective, permitted, inheritable)

    def _set_capabilities(self, effective: int, permitted: int, inheritable: int) -> Generator[bool, None, None]:
        """Make the traced thread call capset(2). The arguments are temporarily stored on the thread's stack."""
        address = ptrace.SyscallStop(self._tid).stack
        try:
            saved = self._swap_memory(
                address, CAPABILITY_VERSION + pack_capabilities(effective, permitted, inheritable)
            )
        except OSError:
            return  # it keeps all of them, but must not stay stopped
        yield from self._call("capset", address, address + len(CAPABILITY_VERSION))
        self._swap_memory(address, saved)

    def _swap_memory(self, address: int, data: bytes) -> bytes:
        """Write to the thread's memory, and return what was there. Raises OSError."""
        with open(f"/proc/{self._tid}/mem", "r+b", buffering=0) as memory:
            before = os.pread(memory.fileno(), len(data), address)
            os.pwrite(memory.fileno(), data, address)
        return before

    def _call(self, name: str, *args: int) -> Generator[bool, None, int]:
        """Inject a system call into the traced thread, and return the result or a negative errno."""
        state = ptrace.set_up_call(self._tid, name, args)
        yield True  # until the entry
        yield True  # until the exit
        result = ptrace.SyscallStop(self._tid).result
        ptrace.restore(self._tid, state)
        return result
