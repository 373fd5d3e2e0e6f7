"""Handlers for the system calls that send a signal to another process, or that change it."""

import errno
import os
import signal
from contextlib import suppress

from knarr.cri_runtime.syscalls.files import PROC
from knarr.cri_runtime.syscalls.handlers.arguments import signed
from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.credentials import REAL, require
from knarr.cri_runtime.syscalls.results import Result
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import procfs

_ONLY_LOOKING = ("pidfd_open", "getpgid", "getsid")
_RULES = {
    "prlimit64": permissions.may_limit,
    "process_vm_readv": permissions.may_inspect,
    "process_vm_writev": permissions.may_inspect,
}


def kill(thread: Thread, target: int, number: int, *_: int) -> int | None:
    if thread.may_skip(permissions.KILL):
        return None
    target, number, processes = signed(target), number & INT, thread.processes
    require(number < signal.NSIG, errno.EINVAL)
    receivers = _receivers(thread, target)
    allowed = [other for other in receivers if _may_signal(thread, other, number)]
    # Process 1 is protected from these two signals only if the kernel sees that the sender is in its container.
    is_forced = number in (signal.SIGKILL, signal.SIGSTOP)
    is_raised = _note_if_raised(thread, target, receivers, number)
    reached = [other for other in allowed if is_raised or not (is_forced and processes.is_init(other))]
    if len(reached) == len(receivers) and processes.may_forward(target, receivers):
        return None
    require(receivers, errno.ESRCH)
    require(allowed or target == -1)
    for other in reached:
        # The pid cannot belong to another process yet, because it is not reused until the tracer has seen the exit.
        with suppress(ProcessLookupError):
            os.kill(other.tid, number)
    return 0


def _receivers(thread: Thread, target: int) -> list[Thread]:
    """Return the processes that kill(2) would signal. ``target`` may also be 0, -1 or a negated process group ID."""
    if target > 0:
        return [other] if (other := thread.relative(target)) else []
    own, processes = thread.identity, thread.processes
    group = -target or processes.group_of(thread)
    receivers = []
    for other in thread.table:
        with suppress(OSError):  # the other thread has exited
            identity = other.identity
            if identity.pid != other.tid or identity.namespace != own.namespace:
                continue
            is_spared = identity.pid == own.pid or processes.is_init(other)
            if not is_spared if target == -1 else processes.group_of(other) == group:
                receivers.append(other)
    return receivers


def _note_if_raised(thread: Thread, target: int, receivers: list[Thread], number: int) -> bool:
    """Note a signal that a process sends to itself by an ID other than 1, and return whether this is such a signal."""
    is_raised = target > 1 and any(other.identity.pid == thread.identity.pid for other in receivers)
    if is_raised:
        thread.processes.note_raised(thread, number)
    return is_raised


def _may_signal(thread: Thread, other: Thread, number: int) -> bool:
    if permissions.may_signal(thread.credentials, other.credentials) or thread.identity.pid == other.identity.pid:
        return True
    return number == signal.SIGCONT and procfs.Stat(thread.tid).session == procfs.Stat(other.tid).session


def signal_one(thread: Thread, target: int, number: int, *_: int) -> None:
    """Handle a call that sends a signal to one process or thread."""
    if signed(target) > 0 and not thread.may_skip(permissions.KILL):  # the kernel refuses the other IDs
        receivers = _receivers(thread, signed(target))
        require(thread.processes.may_forward(signed(target), receivers), errno.ESRCH)
        require(all(_may_signal(thread, other, number & INT) for other in receivers))
        _note_if_raised(thread, signed(target), receivers, number & INT)


def signal_pidfd(thread: Thread, pidfd: int, number: int, *_: int) -> None:
    if thread.may_skip(permissions.KILL):
        return
    file = thread.paths.descriptor(thread, pidfd)
    if file.kind == PROC:  # the directory /proc/PID can stand in for a pidfd
        target = file.process_id()
    else:
        target = int(procfs.status(thread.tid, f"fdinfo/{pidfd & INT}").get("NSpid", "0").split()[-1])
    require(target, errno.EBADF)
    signal_one(thread, target, number)


def about_process(thread: Thread, call: str, *args: int, index: int = 0) -> Result:
    """Handle a call whose argument number ``index`` is a process ID, such as sched_setaffinity(2)."""
    if (pid := signed(args[index])) <= 0:  # this means the caller, or is invalid
        return None
    target = thread.relative(pid)
    if target and call not in _ONLY_LOOKING and target.identity.pid != thread.identity.pid:
        require(_RULES.get(call, permissions.may_schedule)(thread.credentials, target.credentials))
    return thread.processes.apply(call, [*args], index, target)


def prlimit(thread: Thread, pid: int, which: int, new: int, old: int, *_: int) -> Result:
    forwarding = about_process(thread, "prlimit64", pid, which, new, old)
    target = thread.relative(signed(pid)) if signed(pid) else thread
    result = thread.processes.exchange_limit(thread, target, which & INT, new, old) if target else None
    return forwarding if result is None else result


def about_selection(thread: Thread, call: str, first_kind: int, kind: int, pid: int, *args: int) -> Result:
    """Handle setpriority(2) or ioprio_set(2). A process group is checked like its leader.

    ``kind`` is the call's ``which`` argument, which says what type of target ``pid`` is. ``first_kind`` is the call's
    constant for a single process, such as PRIO_PROCESS. The constants for a group and for a user follow it.
    """
    if kind & INT == first_kind + 2 and not thread.is_native:  # the kernel would change the host user's processes
        has_processes = not pid & INT or any(other.credentials.uids[REAL] == pid & INT for other in thread.table)
        return -errno.EPERM if has_processes else -errno.ESRCH
    is_checked = kind & INT in (first_kind, first_kind + 1)
    return about_process(thread, call, kind, pid, *args, index=1) if is_checked else None
