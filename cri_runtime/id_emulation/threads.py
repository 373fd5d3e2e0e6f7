"""The threads of a pod, with their emulated credentials."""

import os
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property

from knarr.cri_runtime.id_emulation.descriptors import NewDescriptor
from knarr.cri_runtime.id_emulation.model.credentials import Credentials, Program
from knarr.cri_runtime.id_emulation.mounts import Mounts
from knarr.cri_runtime.id_emulation.peers import Identity, Peers
from knarr.linux import procfs

_UNTRACED_MAX = 2000
"""The number of untraced threads above which those that have exited are forgotten."""


class Thread:
    """A thread of a container. ``tid`` is its ID on the node."""

    def __init__(self, tid: int, credentials: Credentials, mounts: Mounts, table: "Threads") -> None:
        self.tid = tid
        self.credentials = credentials
        self.mounts = mounts
        self.table = table
        self.is_set_up = True
        """False for a container's first process until it executes its program.

        Until then, the emulator passes the process's calls on to the kernel.
        """
        self.after_exec: tuple[Credentials, bool] | None = None
        """The result of ``Credentials.execute`` for the thread's last execve(2), which may have failed."""
        self.unanswered: tuple[int, list[int], int | NewDescriptor] | None = None
        """The number, the arguments and the result of a call that a signal canceled before its result was delivered."""
        self.is_traced = True
        self.started_ticks = 0
        """The start time of an untraced thread, which reveals whether its ID has been reused by another thread."""
        self.image = ""
        """The auxiliary vector of an untraced thread at its last execve(2). A new vector shows a success."""

    @cached_property
    def identity(self) -> Identity:
        """The IDs of the thread and of its process. Raises OSError if the thread has exited."""
        return Identity(self.tid)

    @cached_property
    def is_emulated(self) -> bool:
        """Whether the thread's IDs are emulated. Raises OSError.

        They are not emulated in a user namespace that the container has created, where the kernel's IDs apply.
        """
        return procfs.namespace(self.tid, "user") == self.table.user_namespace

    def forget_namespaces(self) -> None:
        """Note that the thread may be about to enter another user namespace."""
        vars(self).pop("is_emulated", None)

    def child(self, tid: int) -> "Thread":
        """Return the state of a thread or process that this thread has created."""
        child = type(self)(tid, self.credentials, self.mounts, self.table)
        child.is_set_up = self.is_set_up
        return child

    def finish_exec(self) -> bool:
        """Change the credentials after an execve(2) has succeeded. Return the value for AT_SECURE."""
        self.credentials, is_secure = self.after_exec or self.credentials.execute(Program())
        self.after_exec = None
        return is_secure

    def become(self, credentials: Credentials) -> None:
        """Change the thread's credentials."""
        if not self.is_traced:
            self.table.adopt_relatives(self)
        self.credentials = credentials


class Threads:
    """All threads of a pod.

    ``tracer.py`` reports when a thread is created, executes a program or exits. If a debugger has taken over a thread,
    these events are not reported. The thread's state is then read from /proc at each of its calls, which is slower.
    """

    def __init__(self, peers: Peers) -> None:
        self.peers = peers
        self.traced: dict[int, Thread] = {}
        self._untraced: dict[int, Thread] = {}
        self._by_inner_id: dict[tuple[int, int], Thread] = {}
        self.user_namespace = procfs.namespace("self", "user")

    def __iter__(self) -> Iterator[Thread]:
        yield from self.traced.values()
        yield from filter(None, map(self._find_untraced, [*self._untraced]))

    def remove(self, tid: int) -> Thread | None:
        """Forget a thread that has exited or is no longer traced, and return its state."""
        thread = self.traced.pop(tid, None)
        if thread and "identity" in vars(thread):
            self._by_inner_id.pop((thread.identity.namespace, thread.identity.inner_tid), None)
        return thread

    def with_inner_id(self, viewer: Thread, inner_tid: int) -> Thread | None:
        """Return the thread that has this ID in the PID namespace of ``viewer``, if it is known. Raises OSError."""
        key = viewer.identity.namespace, inner_tid
        if thread := self._by_inner_id.get(key):
            return thread
        for thread in self:
            with suppress(OSError):  # it has exited
                if (thread.identity.namespace, thread.identity.inner_tid) == key:
                    if thread.is_traced:
                        self._by_inner_id[key] = thread
                    return thread
        return None

    # --- threads without a tracer

    def add_untraced(self, thread: Thread) -> Thread:
        """Keep the state of a thread that is not traced. Raises OSError."""
        if len(self._untraced) > _UNTRACED_MAX:
            self._untraced = {known.tid: known for known in self if not known.is_traced}
        thread.is_traced = False
        thread.started_ticks = procfs.Stat(thread.tid).started_ticks
        self._untraced[thread.tid] = thread
        return thread

    def inherit(self, tid: int, default: Thread) -> Thread:
        """Return the thread ``tid``, and register it if it is unknown because ptrace has not reported its creation.

        Such a thread inherits the credentials of its nearest known ancestor, or those of ``default`` if there is none.

        Raises OSError.
        """
        if thread := self.traced.get(tid) or self._find_untraced(tid):
            return thread
        status = procfs.status(tid)
        creator = int(status["PPid"] if int(status["Tgid"]) == tid else status["Tgid"])
        # The first process of a container or an exec is a child of the supervisor, like the emulator.
        parent = default if creator in (0, 1, os.getppid()) else self.inherit(creator, default)
        return self.add_untraced(parent.child(tid))

    def adopt_relatives(self, thread: Thread) -> None:
        """Copy an untraced process's credentials to its threads and children, before the process changes them."""
        with suppress(OSError):
            siblings = [int(name) for name in os.listdir(f"/proc/{thread.tid}/task")]
            for tid in (*siblings, *procfs.children(thread.tid)):
                self.inherit(tid, thread)

    def _find_untraced(self, tid: int) -> Thread | None:
        if thread := self._untraced.get(tid):
            with suppress(OSError):  # it has exited
                if procfs.Stat(tid).started_ticks == thread.started_ticks:
                    if thread.after_exec and procfs.read(tid, "auxv") != thread.image:
                        thread.finish_exec()
                    return thread
            del self._untraced[tid]
        return None
