"""Handlers for the system calls that send signals or change namespaces and mounts, and for /proc/PID/status."""

import errno
import os
import signal
from contextlib import suppress

from knarr.cri_runtime.id_emulation import memory
from knarr.cri_runtime.id_emulation.descriptors import NewDescriptor
from knarr.cri_runtime.id_emulation.files import File
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import Credentials, mask_of, require
from knarr.cri_runtime.id_emulation.paths import INT
from knarr.cri_runtime.id_emulation.threads import Thread
from knarr.linux import compat, procfs
from knarr.linux import constants as linux
from knarr.linux.paths import Held

SYS_ADMIN = mask_of("SYS_ADMIN")
_OTHER_NAMESPACES = (
    linux.CLONE_NEWNS
    | linux.CLONE_NEWCGROUP
    | linux.CLONE_NEWUTS
    | linux.CLONE_NEWIPC
    | linux.CLONE_NEWPID
    | linux.CLONE_NEWNET
)


def signed(register: int) -> int:
    """Convert the unsigned contents of a register to a signed C ``int``."""
    return (register + 2**31) % 2**32 - 2**31


# --- signals


def signal_one(thread: Thread, target: int, number: int, *_: int) -> None:
    """Handle a call that sends a signal to one process or thread."""
    if not thread.credentials.effective & permissions.KILL and signed(target) > 0:
        other = thread.table.with_inner_id(thread, signed(target))
        require(other is None or may_signal_thread(thread, other, number & INT))


def signal_pidfd(thread: Thread, pidfd: int, number: int, *_: int) -> None:
    with suppress(KeyError, FileNotFoundError):  # the descriptor is not a pidfd, or is not open
        signal_one(thread, int(procfs.status(thread.tid, f"fdinfo/{pidfd & INT}")["NSpid"].split()[-1]), number)


def kill(thread: Thread, target: int, number: int, *_: int) -> int | None:
    target = signed(target)
    number &= INT
    if target > 0 or thread.credentials.effective & permissions.KILL or number >= signal.NSIG:
        signal_one(thread, target, number)
        return None
    receivers = _receivers(thread, target)
    allowed = [other for other in receivers if may_signal_thread(thread, other, number)]
    if len(allowed) == len(receivers):
        return None
    require(allowed or target == -1)
    for other in allowed:
        # The kernel protects process 1 from SIGKILL and SIGSTOP only if the sender is in the same PID namespace. The
        # emulator is outside of that namespace, so it must not send these signals.
        if other.identity.inner_pid != 1 or number not in (signal.SIGKILL, signal.SIGSTOP):
            # The pid cannot belong to another process yet, because it is not reused until the tracer has seen the exit.
            with suppress(ProcessLookupError):
                os.kill(other.tid, number)
    return 0


def _receivers(thread: Thread, target: int) -> list[Thread]:
    """Return the processes that kill(2) would signal if ``target`` is 0, -1 or a negated process group ID."""
    own = thread.identity
    group = -target or _inner_group(thread)
    receivers = []
    for other in thread.table:
        with suppress(OSError):  # the other thread has exited
            identity = other.identity
            if identity.pid != other.tid or identity.namespace != own.namespace:
                continue
            if identity.inner_pid not in (1, own.inner_pid) if target == -1 else _inner_group(other) == group:
                receivers.append(other)
    return receivers


def _inner_group(thread: Thread) -> int:
    return int(procfs.status(thread.tid)["NSpgid"].split()[-1])


def may_signal_thread(thread: Thread, other: Thread, number: int) -> bool:
    """Return whether one thread may send a signal to another."""
    if permissions.may_signal(thread.credentials, other.credentials) or thread.identity.pid == other.identity.pid:
        return True
    return number == signal.SIGCONT and procfs.Stat(thread.tid).session == procfs.Stat(other.tid).session


# --- namespaces and mounts


def administer(thread: Thread, *_: int) -> None:
    """Handle a system call that needs CAP_SYS_ADMIN. Refuse the call if the emulated user lacks that capability.

    Without this check, the kernel would allow the call for every user of a container that has CAP_SYS_ADMIN.
    """
    require(thread.credentials.effective & SYS_ADMIN)


def change_mounts(thread: Thread, *_: int) -> None:
    administer(thread)
    thread.mounts.forget()


def mount(thread: Thread, _source: int, _target: int, filesystem: int, *_: int) -> None:
    change_mounts(thread)
    with suppress(OSError):  # a bind mount may pass no file system type
        thread.mounts.has_foreign |= memory.read_string(thread.tid, filesystem).startswith(b"fuse")


def unshare(thread: Thread, flags: int, *_: int) -> None:
    if flags & linux.CLONE_NEWUSER:
        thread.forget_namespaces()
    elif flags & _OTHER_NAMESPACES:
        administer(thread)


def setns(thread: Thread, _fd: int, kind: int, *_: int) -> None:
    if kind & _OTHER_NAMESPACES and not kind & linux.CLONE_NEWUSER:
        administer(thread)
    thread.forget_namespaces()


def refuse(*_: object) -> None:
    """Fail with ENOSYS. This is the handler for the system calls that the emulator does not support."""
    raise OSError(errno.ENOSYS, "not available with emulated users")


# --- /proc


def open_status(file: File, closes_on_exec: bool) -> NewDescriptor | None:
    """Return a copy of /proc/PID/status that shows the emulated IDs and capabilities instead of the kernel's.

    Return None if the process that the file describes has no emulated user.
    """
    process = file.process()
    if process is None or not process.is_emulated:
        return None
    shown = _status_lines(process.credentials)
    with open(file.path, "rb", buffering=0) as original:
        lines = [shown.get(line.partition(b":")[0], line) for line in original.read().split(b"\n")]
    return open_text(b"\n".join(lines), closes_on_exec)


def open_text(text: bytes, closes_on_exec: bool) -> NewDescriptor:
    """Return a read-only descriptor for an in-memory file that contains ``text``."""
    with Held(compat.memfd_create("text")) as copy:
        os.write(copy, text)
        return NewDescriptor(os.open(str(copy), os.O_RDONLY), closes_on_exec)


def _status_lines(who: Credentials) -> dict[bytes, bytes]:
    values = {
        "Uid": "\t".join(map(str, who.uids)),
        "Gid": "\t".join(map(str, who.gids)),
        "Groups": " ".join(map(str, who.groups)) + " ",
        "CapInh": f"{who.inheritable:016x}",
        "CapPrm": f"{who.permitted:016x}",
        "CapEff": f"{who.effective:016x}",
        "CapBnd": f"{who.bounding:016x}",
        "CapAmb": f"{who.ambient:016x}",
    }
    return {name.encode(): f"{name}:\t{value}".encode() for name, value in values.items()}
