"""Hides the changes of the writable layer that a container has not made from the programs that watch it with inotify.

A copy of an image's file and a whiteout are new entries on disk, so the kernel would report them as creations. The
tracer holds a duplicate of each inotify descriptor, and turns those events off while it makes such an entry.
"""

import os
import re
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from knarr.cri_runtime.ptrace_isolation.descriptors import link_of
from knarr.cri_runtime.ptrace_isolation.socket_calls import short_address
from knarr.cri_runtime.ptrace_isolation.workspace import Workspace
from knarr.cri_runtime.syscalls.handlers.sockets import UNIX
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.results import Injection, NewDescriptor, Steps
from knarr.cri_runtime.syscalls.threads import Thread, Threads
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import procfs
from knarr.linux.libc import syscall

_OF_ENTRIES = 0x4 | 0x40 | 0x80 | 0x100 | 0x200
"""The events IN_ATTRIB, IN_MOVED_FROM, IN_MOVED_TO, IN_CREATE and IN_DELETE."""
_IN_UNMOUNT = 0x2000
"""An event that every watch gets. It keeps a mask from being empty, which the kernel would refuse."""

type _Descriptor = tuple[int, int]
"""A process ID, and the number of one of that process's inotify descriptors."""


class Watches:
    """The directories with entries of the image that a container watches. The methods raise OSError."""

    def __init__(self, threads: Threads) -> None:
        self._threads = threads
        self._duplicates: dict[_Descriptor, NewDescriptor] = {}
        self._numbers: dict[bytes, dict[_Descriptor, int]] = {}
        """The watch descriptor that each watcher has for a directory, by the directory's host path."""

    def add(self, thread: Thread, fd: int, host: bytes, adding: Steps, workspace: Workspace) -> Steps:
        """Run the steps that watch the directory ``host``."""
        if (number := (yield from adding)) >= 0:
            self.drop_closed()
            key = thread.identity.pid, fd & INT
            with suppress(OSError), workspace.scratch() as path:  # without a duplicate, the watch still works
                self._duplicates[key] = yield from _duplicate(thread, fd & INT, path)
                self._numbers.setdefault(host, {})[key] = number
        return number

    def drop_closed(self) -> None:
        """Close the duplicates of the descriptors that the container has closed, or whose process has exited."""
        for pid, fd in [*self._duplicates]:
            if not (process := self._threads.traced.get(pid)) or link_of(process, fd) != b"anon_inode:inotify":
                del self._duplicates[pid, fd]

    @contextmanager
    def muted(self, *directories: bytes) -> Iterator[None]:
        """Report no changes of the entries of ``directories`` during a ``with`` block, which must not yield."""
        self.drop_closed()
        with ExitStack() as stack:
            for host in directories:
                for fd, mask in self._masks_of(host):
                    syscall("inotify_add_watch", fd, host, mask & ~_OF_ENTRIES | _IN_UNMOUNT)
                    stack.callback(syscall, "inotify_add_watch", fd, host, mask | _IN_UNMOUNT)
            yield

    def _masks_of(self, host: bytes) -> Iterator[tuple[int, int]]:
        for key, number in self._numbers.get(host, {}).items():
            if key in self._duplicates:
                fd = self._duplicates[key].fd
                # The kernel knows whether the program has changed or removed the watch since.
                line = rf"wd:{number:x} ino:{os.stat(host).st_ino:x} \S+ mask:(\w+)"
                if found := re.search(line, procfs.read("self", f"fdinfo/{fd}")):
                    yield fd, int(found[1], 16)


def _duplicate(thread: Thread, fd: int, path: bytes) -> Injection[NewDescriptor]:
    """Make a thread send a descriptor to a new socket at ``path``. Docker's default profile forbids pidfd_getfd(2)."""
    put = thread.scratch.put
    with ExitStack() as stack, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        address = short_address(stack, path)
        receiver.bind(address[len(UNIX) : -1])
        rights = struct.pack("=Qiii4x", socket.CMSG_LEN(4), socket.SOL_SOCKET, socket.SCM_RIGHTS, fd)
        message = put(struct.pack("=7Q", put(address), len(address), 0, 0, put(rights), len(rights), 0))
        sender = yield "socket", socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC, 0
        require(sender >= 0, -sender)
        result = yield "sendmsg", sender, message, 0
        yield "close", sender
        require(result >= 0, -result)
        return NewDescriptor(socket.recv_fds(receiver, 1, 1)[1][0], 0)
