"""Receives system calls as seccomp notifications, and answers them. See seccomp_unotify(2).

Both kinds of container use this transport. A notification costs about half as much as a ptrace stop, but its handler
cannot change the call's arguments.
"""

import errno
import os
import select
from collections.abc import Callable
from contextlib import suppress

from knarr.cri_runtime.linux.seccomp_notify import Listener
from knarr.cri_runtime.syscalls.results import NewDescriptor, Unknown
from knarr.cri_runtime.syscalls.server import Server
from knarr.cri_runtime.syscalls.threads import Thread

type Answer = int | NewDescriptor | None
"""A call's result, a file that the thread receives as it is, or None to let the kernel execute the call."""


def serve(
    server: Server, fd: int, find: Callable[[int], Thread], run: Callable[[Thread, int, int, list[int]], Answer]
) -> None:
    """Answer the calls that arrive at the listener ``fd``, and close it when the last of its processes has exited.

    ``find`` returns the thread with a given ID. ``run`` receives that thread, and the number, the architecture and the
    arguments of its call. Both may raise OSError to fail the call.
    """
    listener = Listener(fd)

    def on_ready(events: int) -> None:
        if not events & select.POLLIN:
            if events & select.POLLHUP:
                server.close(fd)
            return
        try:
            call, tid, number, architecture, *args = listener.receive()
        except FileNotFoundError:  # a signal has canceled the call
            return
        thread = None
        result: Answer = None
        try:
            thread = find(tid)
            if thread.unanswered and thread.unanswered[:2] == (number, args):  # otherwise a signal handler is calling
                result, thread.unanswered = thread.unanswered[2], None
            else:
                result = run(thread, number, architecture, args)
        except OSError as err:
            result = -(err.errno or errno.EIO)
        except Unknown:
            pass
        try:
            if result is None:
                listener.execute(call)
            elif isinstance(result, int) or (result := _add_descriptor(listener, call, result)) is not None:
                listener.respond(call, result)
        except FileNotFoundError:
            # Before Linux 5.19, a signal can cancel a call that has already been handled. The thread then repeats the
            # call. Save the result for that repetition, because a second mkdir(2) would fail.
            if thread and result is not None:
                thread.unanswered = number, args, result

    server.watch(fd, on_ready)
    server.listeners.add(fd)


def _add_descriptor(listener: Listener, call: int, new: NewDescriptor) -> int | None:
    """Give the calling thread a file. Return the call's result, or None if that result has already been sent."""
    try:
        fd = listener.add_file(call, new.fd, bool(new.flags & os.O_CLOEXEC), responds=not new.is_closed_first)
    except ProcessLookupError, FileNotFoundError:
        raise FileNotFoundError from None
    except OSError as err:  # another thread has taken the last descriptor
        with suppress(OSError):
            new.undo()
        return -(err.errno or errno.EIO)
    new.close()
    return fd
