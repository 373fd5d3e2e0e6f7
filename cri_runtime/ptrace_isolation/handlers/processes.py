"""Handles the system calls that refer to other processes, to the hostname, or to System V IPC objects."""

import errno
import os
import signal
import stat
from collections.abc import Callable
from contextlib import suppress

from knarr.cri_runtime.id_emulation import memory
from knarr.cri_runtime.id_emulation.handlers import ids
from knarr.cri_runtime.id_emulation.handlers.processes import may_signal_thread, signed
from knarr.cri_runtime.id_emulation.model.credentials import require
from knarr.cri_runtime.id_emulation.paths import INT
from knarr.cri_runtime.ptrace_isolation.scratch import Steps
from knarr.cri_runtime.ptrace_isolation.tracee import Tracee
from knarr.linux import procfs
from knarr.linux.constants import PR_SET_DUMPABLE
from knarr.linux.libc import syscall
from knarr.linux.paths import Held

IPC_CREAT, IPC_RMID = 0o1000, 0
_NAME_BYTES = 65
_UNSUPPORTED = (
    "knarr: {}(2) is not available, because this node isolates containers with ptrace instead of namespaces\n"
)


def _target(thread: Tracee, pid: int, number: int = -1) -> Tracee:
    """Return the container's thread whose ID is ``pid``.

    If a signal ``number`` is given, also check that the calling thread may send that signal to the returned thread.
    """
    other = thread.relative(signed(pid))
    if other is None:
        raise OSError(errno.ESRCH, "no such process")
    require(number < 0 or may_signal_thread(thread, other, number & INT))
    return other


def kill(thread: Tracee, pid: int, number: int, *_: int) -> int | None:
    pid = signed(pid)
    require(number & INT < signal.NSIG, errno.EINVAL)
    if pid > 0:
        receivers = [_target(thread, pid, number & INT)]
        if receivers[0].tid != thread.mounts.main_pid:
            return None
    else:
        receivers = _group(thread, pid)
        require(receivers, errno.ESRCH)
    allowed = [other for other in receivers if may_signal_thread(thread, other, number & INT)]
    require(allowed or pid == -1)
    # Do not send SIGKILL or SIGSTOP to the container's first process. PID 1 of a PID namespace has the same protection.
    if number & INT in (signal.SIGKILL, signal.SIGSTOP):
        allowed = [other for other in allowed if other.tid != thread.mounts.main_pid]
    if len(allowed) == len(receivers) and abs(pid) != 1:
        # The kernel can safely signal a whole process group. The container has its own sessions, so none of its process
        # groups includes a process of the host.
        return None
    for other in allowed:
        # Signaling by pid is safe, because a pid cannot be reused until the tracer has seen the process exit.
        with suppress(ProcessLookupError):
            os.kill(other.tid, number & INT)
    return 0


def _group(thread: Tracee, pid: int) -> list[Tracee]:
    """Return the container's processes that kill(2) would signal if ``pid`` is 0, -1 or a negated process group ID."""
    group = -pid or os.getpgid(thread.tid)
    spared = thread.mounts.main_pid, thread.identity.pid
    members = []
    for other in filter(None, map(thread.relative, thread.table.traced)):
        with suppress(OSError):  # the process has exited
            is_selected = other.tid not in spared if pid == -1 else os.getpgid(other.tid) == group
            if is_selected and other.identity.pid == other.tid:
                members.append(other)
    return members


def signal_thread(thread: Tracee, tid: int, number: int, *_: int) -> None:
    require(signed(tid) > 1, errno.ESRCH)
    _target(thread, tid, number & INT)


def signal_pidfd(thread: Tracee, pidfd: int, number: int, *_: int) -> None:
    fields = procfs.status(thread.tid, f"fdinfo/{pidfd & INT}")
    require("Pid" in fields, errno.EBADF)
    signal_thread(thread, int(fields["Pid"]), number)


def about_process(thread: Tracee, pid: int, *_: int) -> None:
    """Allow a system call on the process ``pid`` (0 means the caller) only if the caller may signal that process."""
    if pid & INT:
        signal_thread(thread, pid, 0)


def about_selection(thread: Tracee, kind: int, first_kind: int, pid: int) -> None:
    """Handle setpriority(2) or ioprio_set(2). Allow the call for a process or a process group, but not for a user.

    ``kind`` is the call's ``which`` argument, which says what type of target ``pid`` is. ``first_kind`` is the call's
    constant for a single process, such as PRIO_PROCESS.
    """
    require(kind & INT in (first_kind, first_kind + 1))
    about_process(thread, pid)


def prctl(thread: Tracee, option: int, *args: int) -> int | None:
    # PR_SET_DUMPABLE is ignored, because the tracer cannot read the memory of a process that is not dumpable.
    if option & INT == PR_SET_DUMPABLE:
        return 0
    return ids.prctl(thread, option, *args)


def uname(thread: Tracee, address: int, *_: int) -> int:
    host = os.uname()
    names = host.sysname, thread.mounts.hostname or host.nodename, host.release, host.version, host.machine, "(none)"
    memory.write(thread.tid, address, b"".join(os.fsencode(name).ljust(_NAME_BYTES, b"\0") for name in names))
    return 0


def get_ipc_object(thread: Tracee, call: str, key: int, *args: int) -> Steps:
    """Handle shmget(2), semget(2) or msgget(2).

    The key is translated, so that each container has its own set of keys. A new IPC object is remembered, so that it
    can be removed when the container exits.
    """
    own_key = (key ^ thread.mounts.main_pid * 0x9E3779B1) & INT if key & INT else 0
    flags = args[0 if call == "msgget" else 1]
    # Mode 0600 is enough, because all of the container's users are the same user on the host.
    private = flags & ~0o777 | 0o600
    result = yield (call, own_key, private) if call == "msgget" else (call, own_key, args[0], private)
    if result >= 0 and (flags & IPC_CREAT or not own_key):
        thread.mounts.ipc_objects.add((call, result))
    return result


def remove_ipc_object(thread: Tracee, call: str, number: int) -> None:
    """Handle the IPC_RMID command. A container may remove only the IPC objects that it has created itself."""
    require((call, number & INT) in thread.mounts.ipc_objects, errno.EINVAL)
    thread.mounts.ipc_objects.remove((call, number & INT))


def remove_ipc_objects(objects: set[tuple[str, int]]) -> None:
    """Remove the System V IPC objects that a container has left behind."""
    for call, number in objects:
        with suppress(OSError):
            # The command is the third argument of semctl(2), but the second of shmctl(2) and msgctl(2). IPC_RMID is 0,
            # so passing 0 for both arguments works for all three calls.
            syscall(call.replace("get", "ctl"), number, 0, 0)


def unsupported(call: str) -> Callable[..., None]:
    """Return a handler that makes a system call fail with EPERM.

    The first time that a container makes the call, the handler also writes an explanation to the caller's stderr.
    """

    def refuse(thread: Tracee, *_: int) -> None:
        if call not in thread.mounts.reported:
            thread.mounts.reported.add(call)
            link = f"/proc/{thread.tid}/fd/2"
            with suppress(OSError):
                # Regular files are skipped, because the program's next write would overwrite the message.
                if not stat.S_ISREG(os.stat(link).st_mode):
                    with Held(os.open(link, os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)) as errors:
                        os.write(errors, _UNSUPPORTED.format(call).encode())
        raise OSError(errno.EPERM, "not available without namespaces")

    return refuse
