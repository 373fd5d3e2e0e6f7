"""Emulates the part of ptrace(2) with which a process stops another one's threads, and reads their registers.

The leak check of AddressSanitizer needs this much. The kernel cannot do it, because a thread can have only one tracer.
Here, the emulated tracer is called the *debugger*. An attached thread goes through these states:

| State | How it ends |
| --- | --- |
| It has been interrupted, but still runs. | The thread stops outside an injected call, and is not resumed. |
| It has stopped. | The debugger's wait4(2) reports the stop as SIGSTOP. |
| Its stop has been reported. | The debugger detaches or exits, and the thread is resumed. |

The debugger cannot resume a thread while it is attached, so it never has to be told about signals or system calls.
"""

import errno
import os
import signal
import struct
from collections.abc import Callable
from contextlib import suppress

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.ptrace_isolation import extra_filters
from knarr.cri_runtime.syscalls import memory, table
from knarr.cri_runtime.syscalls.handlers.arguments import signed
from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.results import Result, Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.linux import procfs

REQUESTS = (ptrace.ATTACH, ptrace.DETACH, ptrace.KILL, ptrace.GETREGSET, *((ptrace.GETREGS,) if ptrace.IS_X86 else ()))
_STOPPED = struct.pack("=i", signal.SIGSTOP << 8 | 0x7F)
_VECTOR = struct.Struct("=QQ")
_USAGE_BYTES = 144


class _Attachment:
    def __init__(self, debugger: Thread) -> None:
        self.debugger = debugger
        self.resume: Callable[[], None] | None = None
        """What resumes the thread, or None if the thread has not stopped yet."""
        self.is_reported = False


class Debugging:
    """The threads of a container to which a debugger is attached. The methods raise OSError."""

    def __init__(self) -> None:
        self.attached: dict[int, _Attachment] = {}
        self._filtered: set[int] = set()
        """The debuggers that stop at wait4(2)."""

    def request(self, thread: Thread, kind: int, target: Thread, address: int, data: int) -> Result:
        """Handle ptrace(2) with one of the ``REQUESTS``."""
        if kind == ptrace.ATTACH:
            return self._attach(thread, target)
        attachment = self.attached.get(target.tid)
        require(
            attachment and attachment.debugger is thread and (attachment.resume or kind == ptrace.KILL), errno.ESRCH
        )
        if kind == ptrace.KILL:
            os.kill(target.tid, signal.SIGKILL)
        elif kind == ptrace.DETACH:
            require(data < signal.NSIG, errno.EIO)
            if data:
                os.kill(target.tid, data)
            self._detach(target.tid)
        elif kind == ptrace.GETREGS:
            memory.write(thread.tid, data, ptrace.register_set(target.tid))
        else:
            buffer, size = _VECTOR.unpack(memory.read(thread.tid, data, _VECTOR.size))
            registers = ptrace.register_set(target.tid, address, size)
            memory.write(thread.tid, buffer, registers)
            memory.write(thread.tid, data, _VECTOR.pack(buffer, len(registers)))
        return 0

    def _attach(self, thread: Thread, target: Thread) -> Steps:
        require(target.identity.pid != thread.identity.pid)
        require(permissions.may_inspect(thread.credentials, target.credentials))
        if thread.tid not in self._filtered:
            require((yield from extra_filters.install(thread, table.WHILE_DEBUGGING)) == 0)
            self._filtered.add(thread.tid)
        require(target.tid not in self.attached and not _has_exited(target.tid))
        ptrace.request(ptrace.INTERRUPT, target.tid)
        self.attached[target.tid] = _Attachment(thread)
        return 0

    def wait(self, thread: Thread, pid: int, status: int, options: int, usage: int, *_: int) -> Steps:
        """Handle wait4(2) in a debugger. The kernel executes the call unless it is for a stop that is unreported."""
        while awaited := self._awaited(thread, signed(pid)):
            for tid in awaited:
                if self.attached[tid].resume:
                    self.attached[tid].is_reported = True
                    for address, value in ((status, _STOPPED), (usage, bytes(_USAGE_BYTES))):
                        if address:
                            memory.write(thread.tid, address, value)
                    return tid
            if options & os.WNOHANG:
                return 0
            yield ("sched_yield",)
        return (yield "wait4", pid, status, options, usage)

    def _awaited(self, thread: Thread, pid: int) -> list[int]:
        return [
            tid
            for tid, attachment in self.attached.items()
            if pid in (tid, -1) and attachment.debugger is thread and not (attachment.is_reported or _has_exited(tid))
        ]

    def forget(self, tid: int) -> None:
        """Drop the state of a thread that has exited. If it was a debugger, resume the threads that it has stopped."""
        self.attached.pop(tid, None)
        if tid in self._filtered:
            self._filtered.remove(tid)
            for target in [target for target, known in self.attached.items() if known.debugger.tid == tid]:
                self._detach(target)

    def _detach(self, tid: int) -> None:
        if resume := self.attached.pop(tid).resume:
            with suppress(OSError):  # the thread was killed
                resume()


def _has_exited(tid: int) -> bool:
    """The tracer's table cannot answer this, because a main thread's exit is reported only after all others."""
    with suppress(OSError):
        return procfs.Stat(f"{tid}/task/{tid}").has_exited
    return True
