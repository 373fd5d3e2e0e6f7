"""Finds out what a container has open. The tracer does not see dup(2) and close(2), so it reads /proc."""

import errno
import functools
import os
from collections.abc import Iterator
from contextlib import suppress

from knarr.cri_runtime.syscalls.peers import Identity
from knarr.cri_runtime.syscalls.results import NewDescriptor
from knarr.cri_runtime.syscalls.threads import Thread, Threads
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import compat
from knarr.linux.libc import syscall
from knarr.linux.paths import Held


def link_of(thread: Thread, fd: int) -> bytes:
    """Return the target of a descriptor's link in /proc, or empty bytes if the descriptor is closed."""
    with suppress(OSError):
        return os.readlink(b"/proc/%d/fd/%d" % (thread.tid, fd))
    return b""


def socket_inode(link: bytes) -> int:
    """Return the inode number in the result of :func:`link_of`, or 0 if the descriptor is not a socket."""
    return int(link[len(b"socket:[") : -1]) if link.startswith(b"socket:[") else 0


def by_process(threads: Threads) -> Iterator[tuple[list[Thread], dict[int, bytes]]]:
    """Yield the threads of each process, and the result of :func:`link_of` for each of its descriptors."""
    processes: dict[int, list[Thread]] = {}
    for thread in threads.traced.values():
        with suppress(OSError):  # the thread has exited
            processes.setdefault(thread.identity.pid, []).append(thread)
    for members in processes.values():
        for thread in members:  # a thread that has exited has no descriptors
            with suppress(OSError):
                if fds := os.listdir(f"/proc/{thread.tid}/fd"):
                    yield members, {fd: link_of(thread, fd) for fd in map(int, fds)}
                    break


def open_sockets(threads: Threads) -> set[int]:
    """Return the inode numbers of the sockets that a container has open."""
    return {socket_inode(link) for _, links in by_process(threads) for link in links.values()} - {0}


def call_on_copy(thread: Thread, fd: int, inode: int, name: str, *args: object) -> int | None:
    """Make a call in the tracer, on a copy of a thread's descriptor for the file with the inode number ``inode``.

    Return the call's result or negative errno, or None if the thread must make the call itself.
    """
    if not _may_copy():
        return None
    try:
        copy = syscall("pidfd_getfd", _pidfd_of(thread.identity).fd, fd & INT, 0)
    except OSError:  # for example, the process's first thread has exited
        return None
    try:  # a thread may have a descriptor table of its own
        return syscall(name, copy, *args) if os.fstat(copy).st_ino == inode else None
    except OSError as err:
        return -(err.errno or errno.EIO)
    finally:
        os.close(copy)


@functools.lru_cache(maxsize=8)
def _pidfd_of(identity: Identity) -> NewDescriptor:
    """Return a pidfd of a thread's process. Each thread has its own key, so an entry never serves a reused pid."""
    return NewDescriptor(compat.pidfd_open(identity.pid), 0)


@functools.cache
def _may_copy() -> bool:
    with suppress(OSError), Held(compat.pidfd_open(os.getpid())) as process:
        os.close(syscall("pidfd_getfd", process, process, 0))
        return True
    return False
