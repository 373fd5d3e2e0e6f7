"""Follows the system calls of a thread whose emulated IDs differ from its actual ones. See ``id_emulation.py``."""

import os
import sys
from collections.abc import Generator

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.process import write
from knarr.cri_runtime.shim.set_ids import EFFECTIVE, REAL, Credentials
from knarr.linux.constants import CLONE_NEWUSER

CALLS_MAX = 10_000
"""How many calls are followed after a change of IDs. Each stops the thread twice, which a server could not afford."""
GETTERS = ("getuid", "geteuid", "getresuid", "getgid", "getegid", "getresgid")


class Tracee:
    """A traced thread. ``emulated`` is what it has requested, and ``actual`` what the kernel would report to it."""

    def __init__(self, tid: int, emulated: Credentials, actual: Credentials) -> None:
        self._tid, self.emulated, self.actual = tid, emulated, actual
        self.calls_left = CALLS_MAX
        self._may_switch = actual.users[REAL] == 0
        self._steps = self._follow()

    def child(self, tid: int) -> "Tracee":
        """The thread or process that this one has created."""
        child = Tracee(tid, self.emulated, self.actual)
        # A switch that has failed is not repeated: by now, the program's own seccomp filter may kill it for that call.
        child.calls_left, child._may_switch = self.calls_left, self._may_switch
        return child

    def after_exec(self, tid: int) -> "Tracee":
        """The thread at the start of its new program, where it has the ID of its process."""
        tracee = Tracee(tid, self.emulated.after_exec(), self.actual)
        # A thread that has left root gets a new limit: it has no other threads now, so it can be switched.
        if not tracee.emulated.has_left_root:
            tracee.calls_left = self.calls_left
        return tracee

    def on_syscall_stop(self) -> bool:
        """Handle the entry or the exit of a call. Returns whether the thread must stay traced. Raises OSError."""
        return next(self._steps, False)

    def _follow(self) -> Generator[bool, None, None]:
        """Yield until the next stop, as long as the IDs differ."""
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
        """If the call has read IDs, let it return the emulated ones."""
        if (name := ptrace.name_of(entry.number, GETTERS)) is None:
            return
        ids = self.emulated.users if name.endswith("uid") else self.emulated.groups
        if name.startswith("getres"):
            with open(f"/proc/{self._tid}/mem", "r+b", buffering=0) as memory:
                for value, address in zip(ids, entry.args, strict=True):
                    os.pwrite(memory.fileno(), value.to_bytes(4, sys.byteorder), address)
        else:
            ptrace.set_result(self._tid, ids[EFFECTIVE if name.startswith("gete") else REAL])

    def _switch(self) -> Generator[bool, None, None]:
        """Make the thread enter a user namespace with its effective IDs. That fails if its process has threads."""
        self._may_switch = False
        state = ptrace.set_up_call(self._tid, "unshare", CLONE_NEWUSER)
        yield True  # until the entry
        yield True  # until the exit
        result = ptrace.SyscallStop(self._tid).result
        ptrace.restore(self._tid, state)
        if result != 0:
            return
        uid, gid = self.emulated.users[EFFECTIVE], self.emulated.groups[EFFECTIVE]
        self.emulated, self.actual = Credentials(self.emulated.users, self.emulated.groups), Credentials.of(uid, gid)
        try:
            write(f"/proc/{self._tid}/uid_map", f"{uid} 0 1")
            write(f"/proc/{self._tid}/gid_map", f"{gid} 0 1")
        except OSError:
            pass  # without a map, the process is nobody
