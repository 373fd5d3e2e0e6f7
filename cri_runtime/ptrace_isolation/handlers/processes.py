"""The calls that refer to other processes, to the hostname, or to System V objects."""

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
    """Return the thread ``pid`` of the same container. If ``number`` is a signal, check that the caller may send it."""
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
    # The first process is protected from these signals, like process 1 of a PID namespace.
    if number & INT in (signal.SIGKILL, signal.SIGSTOP):
        allowed = [other for other in allowed if other.tid != thread.mounts.main_pid]
    if len(allowed) == len(receivers) and abs(pid) != 1:
        return None  # a process group has no members outside of the container, which has sessions of its own
    for other in allowed:
        with suppress(ProcessLookupError):  # the process's pid is not reused before the tracer has seen it exit
            os.kill(other.tid, number & INT)
    return 0


def _group(thread: Tracee, pid: int) -> list[Tracee]:
    """Return the processes that kill(2) selects with 0, -1 or the negated ID of a process group."""
    group = -pid or os.getpgid(thread.tid)
    spared = thread.mounts.main_pid, thread.identity.pid
    members = []
    for other in filter(None, map(thread.relative, thread.table.traced)):
        with suppress(OSError):  # it has exited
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
    """Handle a call that reads or changes the process ``pid``, where 0 means the caller."""
    if pid & INT:
        signal_thread(thread, pid, 0)


def about_selection(thread: Tracee, kind: int, first_kind: int, pid: int) -> None:
    """Handle setpriority(2) or ioprio_set(2), which can also select a process group or all processes of a user."""
    require(kind & INT in (first_kind, first_kind + 1))
    about_process(thread, pid)


def prctl(thread: Tracee, option: int, *args: int) -> int | None:
    if option & INT == PR_SET_DUMPABLE:  # the tracer could no longer read the process's memory
        return 0
    return ids.prctl(thread, option, *args)


def uname(thread: Tracee, address: int, *_: int) -> int:
    host = os.uname()
    names = host.sysname, thread.mounts.hostname or host.nodename, host.release, host.version, host.machine, "(none)"
    memory.write(thread.tid, address, b"".join(os.fsencode(name).ljust(_NAME_BYTES, b"\0") for name in names))
    return 0


def get_ipc_object(thread: Tracee, call: str, key: int, *args: int) -> Steps:
    """Handle shmget(2), semget(2) or msgget(2). Each container has its own keys, and its objects end with it."""
    own_key = (key ^ thread.mounts.main_pid * 0x9E3779B1) & INT if key & INT else 0
    flags = args[0 if call == "msgget" else 1]
    private = flags & ~0o777 | 0o600  # all users of the container are one user of the host
    result = yield (call, own_key, private) if call == "msgget" else (call, own_key, args[0], private)
    if result >= 0 and (flags & IPC_CREAT or not own_key):
        thread.mounts.ipc_objects.add((call, result))
    return result


def remove_ipc_object(thread: Tracee, call: str, number: int) -> None:
    """Handle IPC_RMID, which must not reach an object of the host."""
    require((call, number & INT) in thread.mounts.ipc_objects, errno.EINVAL)
    thread.mounts.ipc_objects.remove((call, number & INT))


def remove_ipc_objects(objects: set[tuple[str, int]]) -> None:
    """Remove the objects that a container has left behind."""
    for call, number in objects:
        with suppress(OSError):
            syscall(call.replace("get", "ctl"), number, 0, 0)  # IPC_RMID is 0, at either position


def unsupported(call: str) -> Callable[..., None]:
    """Return a handler that refuses a call. The first refusal also writes the reason to the caller's stderr."""

    def refuse(thread: Tracee, *_: int) -> None:
        if call not in thread.mounts.reported:
            thread.mounts.reported.add(call)
            link = f"/proc/{thread.tid}/fd/2"
            with suppress(OSError):
                if not stat.S_ISREG(os.stat(link).st_mode):  # the program would overwrite the text
                    with Held(os.open(link, os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)) as errors:
                        os.write(errors, _UNSUPPORTED.format(call).encode())
        raise OSError(errno.EPERM, "not available without namespaces")

    return refuse
