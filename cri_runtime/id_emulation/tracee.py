"""Follows the system calls of a traced thread. See ``emulator.py``."""

import os
import struct
import sys
from collections.abc import Generator
from contextlib import suppress

from knarr.cri_runtime.id_emulation import calls
from knarr.cri_runtime.id_emulation.caller import Caller
from knarr.cri_runtime.id_emulation.image_owners import Owner
from knarr.cri_runtime.id_emulation.programs import Program
from knarr.cri_runtime.id_emulation.recorder import AfterCall, Recorder
from knarr.cri_runtime.id_emulation.set_ids import EFFECTIVE, REAL, Credentials
from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.process import CAPABILITIES, CAPABILITY_VERSION, pack_capabilities, write
from knarr.linux import procfs
from knarr.linux.constants import CLONE_NEWUSER, PR_CAPBSET_DROP, PR_SET_NO_NEW_PRIVS, SECCOMP_SET_MODE_FILTER

CALLS_MAX = 10_000
"""The maximum number of system calls to trace after an ID change. Permanent tracing would make servers too slow."""
GETTERS = ptrace.names_by_number(("getuid", "geteuid", "getresuid", "getgid", "getegid", "getresgid"))
FILE_CALLS = ptrace.names_by_number(name for group in calls.TRACED.values() for name in group)
LISTEN = ptrace.names_by_number(["listen"])
CAPABILITY_SETS = ("Eff", "Prm", "Inh", "Bnd")
PR_GET_SECUREBITS = 27
KEEPING_BITS = 0x4 | 0x10
"""The securebits that preserve capabilities across a user change (SECBIT_NO_SETUID_FIXUP and SECBIT_KEEP_CAPS)."""
FILTER_HEADER = struct.Struct("=QQ")
"""``struct sock_fprog``, with the number of instructions and their address."""
Steps = Generator[None, None, None]
"""Work that makes a thread execute system calls. It yields whenever the thread must run to its next stop."""


class Tracee:
    """A traced thread, with both its emulated user and group IDs and its actual IDs in the kernel."""

    def __init__(self, tid: int, emulated: Credentials, actual: Credentials, recorder: Recorder | None) -> None:
        self._tid = tid
        self.emulated = emulated
        self.actual = actual
        self.recorder = recorder
        self.calls_left = 0
        """For how many more calls the emulated IDs are reported."""
        self.is_released = False
        """Whether tracing should end as soon as the emulation can do without it."""
        self.is_stepping = False
        """Whether the thread will stop at the exit of its current call, and at the entry of its next one."""
        self.program = Program([])
        self.groups = recorder.first_groups if recorder else []
        """The supplementary groups that it would have with real IDs."""
        self._may_switch = actual == Credentials.of(0, 0)
        self._filters: frozenset[str] = frozenset()
        """The groups of calls (``calls.TRACED``) for which it stops. They would fail if it had no tracer."""
        self._tried_filters: frozenset[str] = frozenset()
        self._entry: ptrace.SyscallStop | None = None
        self._after_call: AfterCall | None = None
        self._steps: Steps | None = None
        self._signal_mask: int | None = None
        """The thread's own mask, while all signals are blocked to let a call finish."""

    def child(self, tid: int) -> "Tracee":
        """Return the tracing state for a newly created child thread or process."""
        child = Tracee(tid, self.emulated, self.actual, self.recorder)
        # A switch that has failed is not repeated: by now, the program's own seccomp filter may kill it for that call.
        child._may_switch = self._may_switch
        child._tried_filters = self._tried_filters
        child._filters = self._filters
        child.calls_left = self.calls_left
        child.is_released = self.is_released
        child.program = self.program
        child.groups = self.groups
        return child

    def after_exec(self, tid: int) -> "Tracee":
        """Return the thread's tracing state after an exec. ``tid`` is the new thread ID. Raises OSError."""
        tracee = Tracee(tid, self.emulated.after_exec(), self.actual, self.recorder)
        tracee._filters = tracee._tried_filters = self._filters
        tracee.is_released = self.is_released
        tracee.groups = self.groups
        # A thread that has left root gets a new limit: it has no other threads now, so it can be switched.
        if tracee.emulated != tracee.actual:
            tracee.calls_left = CALLS_MAX if tracee.emulated.has_left_root else self.calls_left
        if self.recorder:
            tracee.program = Program(procfs.command_line(tid), self.recorder.settings["is_build"])
        return tracee

    # --- what it needs

    @property
    def user(self) -> Owner:
        """The emulated effective user and group."""
        return self.emulated.effective

    @property
    def is_blind(self) -> bool:
        """Whether the owners that it sets may come from stat(2), which does not report the recorded owners to it."""
        return "stat" not in self._filters and not self.program.is_unpacker

    @property
    def is_emulated(self) -> bool:
        """Whether its IDs differ from those in the kernel, or are about to."""
        return bool(self.calls_left) or self.emulated != self.actual

    @property
    def must_stay_traced(self) -> bool:
        """Whether it would misbehave without a tracer."""
        return self.is_emulated or bool(self._filters)

    @property
    def needs_tracer(self) -> bool:
        """Like :attr:`must_stay_traced`, but also true until the tracer has finished its work on the current call."""
        return self.must_stay_traced or self._is_busy

    @property
    def _is_busy(self) -> bool:
        return bool(self._steps or self._after_call) or self._signal_mask is not None

    def needs_steps(self) -> bool:
        """Return whether it must stop at each system call for now."""
        return bool(self._is_busy or self.calls_left or self._missing_filters() or self._watches_creations())

    def _missing_filters(self) -> frozenset[str]:
        if self.recorder is None or self.is_released or not self.recorder.settings["traced"]:
            return frozenset()
        groups = self.program.traced
        if self.recorder.settings["reports_to_all"]:
            groups |= {"stat", "rename", "chmod"}
        # A filter cannot be removed. Outside of builds, it would slow down a server that has switched its user.
        if self.recorder.settings["is_build"] and self._creates_as_another_user():
            groups |= {"create"}
        return groups - self._tried_filters

    def _creates_as_another_user(self) -> bool:
        return self.recorder is not None and self.user != self.recorder.owners.user and "create" not in self._filters

    def _watches_creations(self) -> bool:
        if self.recorder is None or self.is_released:
            return False
        return self._creates_as_another_user() and self.recorder.watched_calls_left > 0

    def note_if_unobserved(self) -> None:
        """Leave a note if the thread is about to create files as another user, without stopping for that."""
        if self.recorder and self._creates_as_another_user():
            self.recorder.note_unobserved(self.user)

    # --- stops

    def defer_signals(self) -> None:
        """Block all signals until the interrupted system call has been repeated. Raises OSError."""
        if self._signal_mask is None:
            self._signal_mask = ptrace.swap_signal_mask(self._tid, ptrace.ALL_SIGNALS)

    def on_seccomp_stop(self) -> None:
        """Handle a call that one of the thread's filters has selected. Raises OSError."""
        if not self.is_stepping:  # otherwise it has already stopped at the entry of this call
            self._on_entry(ptrace.SyscallStop(self._tid))

    def on_syscall_stop(self) -> None:
        """Handle the entry or the exit of a call. Raises OSError."""
        if self._steps is None:
            stop = ptrace.SyscallStop(self._tid)
            if stop.is_entry:
                self._on_entry(stop)
            else:
                self._steps = self._on_exit(stop)
        if self._steps is not None and next(self._steps, True):
            self._steps = None

    def _on_entry(self, stop: ptrace.SyscallStop) -> None:
        if stop.architecture != ptrace.ARCHITECTURE:  # a 32-bit program numbers its calls differently
            if self.recorder and "stat" in self._missing_filters():
                self.recorder.owners.records.note_incomplete()
            self.emulated = self.actual
            self.calls_left = 0
            self._tried_filters = frozenset(calls.TRACED)
            return
        self._entry = stop
        if stop.number in LISTEN and self.recorder and self._watches_creations():  # a server must not be slowed down
            self.recorder.watched_calls_left = 0
        name = FILE_CALLS.get(stop.number)
        if name and self.recorder and (name not in calls.STAT or "stat" in self._filters):
            caller = Caller(self._tid, stop.args)
            self._after_call = self.recorder.before(name, caller, self.user, self.actual.effective)

    def _on_exit(self, stop: ptrace.SyscallStop) -> Steps:
        entry, self._entry = self._entry, None
        after_call, self._after_call = self._after_call, None
        if self._signal_mask is not None:
            ptrace.swap_signal_mask(self._tid, self._signal_mask)
            self._signal_mask = None
        # Only after a call that has returned to its caller is the previous instruction one that makes a call.
        if entry and entry.counter == stop.counter and stop.result >= 0:
            if after_call and self.recorder:
                self.recorder.finish(after_call)
            if self.calls_left:
                self._replace_result(entry)
            if missing := self._missing_filters():
                yield from self._add_filters(missing)
            if self._may_switch and self.calls_left and self.emulated.has_left_root:
                yield from self._switch()
        if self.calls_left and stop.result != -ptrace.ERESTARTSYS:  # an interrupted call may still change the IDs
            self.calls_left = 0 if self.emulated == self.actual else self.calls_left - 1
        if self.recorder and self._watches_creations():
            self.recorder.watched_calls_left -= 1

    def _replace_result(self, entry: ptrace.SyscallStop) -> None:
        """Replace the result of getuid(2) or a related call with the emulated IDs."""
        if (name := GETTERS.get(entry.number)) is None:
            return
        ids = self.emulated.users if name.endswith("uid") else self.emulated.groups
        if name.startswith("getres"):
            for value, address in zip(ids, entry.args, strict=False):
                self._swap_memory(address, value.to_bytes(4, sys.byteorder))
        else:
            ptrace.set_result(self._tid, ids[EFFECTIVE if name.startswith("gete") else REAL])

    # --- injected calls

    def _add_filters(self, groups: frozenset[str]) -> Steps:
        """Install the seccomp filters that stop the thread and its future children at these groups of calls."""
        assert self.recorder is not None
        self._tried_filters |= groups
        if procfs.status(self._tid)["Threads"] != "1":  # another thread could read the borrowed part of the stack
            return
        yield from self._call("prctl", PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        for group in groups:
            program = bytes.fromhex(self.recorder.settings["traced"][group])
            address = self._borrow_stack(FILTER_HEADER.size + len(program))
            data = FILTER_HEADER.pack(len(program) // 8, address + FILTER_HEADER.size) + program
            if (yield from self._call_with(address, data, "seccomp", SECCOMP_SET_MODE_FILTER, 0, address)) == 0:
                self._filters |= {group}
            else:
                self.recorder.owners.records.note_incomplete()

    def _switch(self) -> Steps:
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
        uid, gid = self.user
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
        data = CAPABILITY_VERSION + pack_capabilities(effective, permitted, inheritable)
        address = self._borrow_stack(len(data))
        yield from self._call_with(address, data, "capset", address, address + len(CAPABILITY_VERSION))

    def _borrow_stack(self, size: int) -> int:
        """Return an address at which ``size`` bytes of the thread's stack can be replaced while it is stopped."""
        stop = ptrace.SyscallStop(self._tid)
        with suppress(OSError):
            if len(Caller(self._tid, []).read(stop.stack, size)) < size:  # a new program has used little of it
                return stop.stack - size
        return stop.stack

    def _call_with(self, address: int, data: bytes, name: str, *args: int) -> Generator[None, None, int]:
        """Like :meth:`_call`, while ``data`` is temporarily stored at ``address``."""
        try:
            saved = self._swap_memory(address, data)
        except OSError as err:
            return -(err.errno or 1)  # the thread must not stay stopped
        result = yield from self._call(name, *args)
        self._swap_memory(address, saved)
        return result

    def _swap_memory(self, address: int, data: bytes) -> bytes:
        """Write to the thread's memory, and return what was there. Raises OSError."""
        with open(f"/proc/{self._tid}/mem", "r+b", buffering=0) as memory:
            before = os.pread(memory.fileno(), len(data), address)
            os.pwrite(memory.fileno(), data, address)
        return before

    def _call(self, name: str, *args: int) -> Generator[None, None, int]:
        """Inject a system call into the traced thread, and return the result or a negative errno."""
        state = ptrace.set_up_call(self._tid, name, args)
        yield  # until the entry
        yield  # until the exit
        result = ptrace.SyscallStop(self._tid).result
        ptrace.restore(self._tid, state)
        return result
