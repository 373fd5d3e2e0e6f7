"""Emulates the process IDs and the hostname of a container without namespaces."""

import errno
import os
import signal
import stat
from collections.abc import Mapping
from contextlib import suppress

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.ptrace_isolation.debugging import REQUESTS, Debugging
from knarr.cri_runtime.ptrace_isolation.ipc import IpcObjects
from knarr.cri_runtime.ptrace_isolation.process_limits import ProcessLimits
from knarr.cri_runtime.ptrace_isolation.sysctls import DOMAINNAME, HOSTNAME
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.handlers.arguments import signed
from knarr.cri_runtime.syscalls.results import Result, Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import procfs
from knarr.linux.constants import RLIMITS
from knarr.linux.paths import Held

_NAME_BYTES = 65
_CLONE_UNTRACED, _NEW_NAMESPACES = 0x00800000, 0x7E020000
_UNSUPPORTED = (
    "knarr: {}(2) is not available, because this node isolates containers with ptrace instead of namespaces\n"
)


class TracedProcesses:
    """Implements the protocol ``Processes``. ``sysctls`` includes the hostname and the domain name."""

    def __init__(self, sysctls: Mapping[str, str], ipc: IpcObjects, limits: ProcessLimits) -> None:
        self._sysctls = sysctls
        self.ipc = ipc
        self.limits = limits
        self.debugging = Debugging()
        self.main_pid = 0
        """The pid of the container's first process. For kill(2) and in /proc, the pid 1 also means this process."""
        self.raised: set[int] = set()
        """The signals that the first process has sent to itself by its real ID, and has not received yet."""
        self._reported: set[str] = set()
        """The unsupported calls that have already been reported in the container's log."""

    def find(self, viewer: Thread, tid: int) -> Thread | None:
        return viewer.table.traced.get(self.main_pid if tid == 1 else tid) or viewer.table.find_untraced(tid)

    def group_of(self, thread: Thread) -> int:
        return os.getpgid(thread.tid)

    def is_init(self, thread: Thread) -> bool:
        return thread.identity.pid == self.main_pid

    def note_raised(self, thread: Thread, number: int) -> None:
        if self.is_init(thread) and number < signal.NSIG:
            self.raised.add(number)

    def may_forward(self, target: int, receivers: list[Thread]) -> bool:
        # The container has its own sessions, so none of its process groups includes a process of the host.
        return bool(receivers) and abs(target) != 1

    def apply(self, call: str, args: list[int], index: int, target: Thread | None) -> Steps | None:
        if target is None:
            raise OSError(errno.ESRCH, "no such process")
        return (
            None if target.tid == args[index] & INT else _execute(call, *args[:index], target.tid, *args[index + 1 :])
        )

    def exchange_limit(self, thread: Thread, target: Thread, which: int, new: int, old: int) -> int | None:
        return self.limits.exchange(thread, target, new, old) if which == RLIMITS["RLIMIT_NPROC"] else None

    def clone(self, thread: Thread, flags: int, *args: int) -> Result:
        """Handle clone(2). CLONE_UNTRACED hides a child only from a debugger, so the tracer must still follow it."""
        if flags & _NEW_NAMESPACES:
            return self.refuse(thread, "clone")
        return self.limits.fork(thread, "clone", flags & ~_CLONE_UNTRACED, *args)

    def trace(self, thread: Thread, request: int, tid: int, address: int, data: int, *_: int) -> Result:
        """Handle ptrace(2) between processes that descend from the same execve(2), and so run the same program.

        A separate debugger is refused at once. It would need further requests, and gdb hangs if only those fail.
        """
        target = thread.relative(signed(tid))
        if request not in REQUESTS or (request == ptrace.ATTACH and target and target.program is not thread.program):
            return self.refuse(thread, "ptrace")
        return self.debugging.request(thread, request, target, address, data) if target else -errno.ESRCH

    def get_parent(self, thread: Thread, *_: int) -> int:
        """Handle getppid(2). As in a PID namespace, a parent outside the container has the ID 0."""
        parent = procfs.Stat(thread.tid).parent
        return parent if parent in thread.table.traced else 0

    def uname(self, thread: Thread, address: int, *_: int) -> int:
        host, names = os.uname(), self._sysctls
        fields = host.sysname, names[HOSTNAME], host.release, host.version, host.machine, names[DOMAINNAME]
        memory.write(thread.tid, address, b"".join(os.fsencode(field).ljust(_NAME_BYTES, b"\0") for field in fields))
        return 0

    def refuse(self, thread: Thread, call: str, *_: int) -> int:
        """Fail a call with EPERM. The first time, also write an explanation to the caller's stderr."""
        if call not in self._reported:
            self._reported.add(call)
            link = f"/proc/{thread.tid}/fd/2"
            with suppress(OSError):
                # Regular files are skipped, because the program's next write would overwrite the message.
                if not stat.S_ISREG(os.stat(link).st_mode):
                    with Held(os.open(link, os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)) as errors:
                        os.write(errors, _UNSUPPORTED.format(call).encode())
        return -errno.EPERM


def _execute(call: str, *args: int) -> Steps:
    return (yield call, *args)
