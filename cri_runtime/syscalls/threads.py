"""The threads of a pod, with their emulated credentials."""

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property

from knarr.cri_runtime.linux.process import set_limit, soft_limit
from knarr.cri_runtime.syscalls.model.credentials import Credentials, Program
from knarr.cri_runtime.syscalls.peers import Identity, Peers
from knarr.cri_runtime.syscalls.results import NewDescriptor, Steps
from knarr.cri_runtime.syscalls.scratch import Scratch
from knarr.linux import procfs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from knarr.cri_runtime.syscalls.interfaces import Files, Paths, Processes, Sockets

_UNTRACED_MAX = 2000
"""The number of untraced threads above which :class:`Threads` looks for those that have exited, and forgets them."""
_RLIMIT_LOCKS, _FIRST_MARK = 10, 1 << 62
"""A resource limit that Linux has ignored since version 2.4, and the first value that :class:`Threads` stores in it."""


class Container:
    """The implementations through which the handlers act on a container.

    ``is_native`` means that the container has namespaces, so that the kernel may execute its calls unchanged.
    """

    def __init__(
        self,
        paths: Paths[Thread, Any],
        files: Files[Thread, Any],
        processes: Processes[Thread],
        sockets: Sockets[Thread],
        is_native: bool,
    ) -> None:
        self.parts = paths, files, processes, sockets, is_native


class Directories:
    """The root directory and other attributes of a process without namespaces. All its threads share this object."""

    def __init__(self, root: bytes = b"", umask: int = 0o022, working_mount: bytes = b"") -> None:
        self.root = root
        self.umask = umask
        self.working_mount = working_mount
        """The target of the mount through which the process has entered its working directory."""
        self.process_limit: tuple[int, int] | None = None
        """The soft and the hard value of the emulated RLIMIT_NPROC, or None if the process has the host's limit."""


class Thread:
    """A thread in a container. ``tid`` is its thread ID on the node, outside the container's PID namespace."""

    def __init__(self, tid: int, credentials: Credentials, container: Container, table: Threads) -> None:
        self.tid = tid
        self.credentials = credentials
        self.container = container
        self.paths, self.files, self.processes, self.sockets, self.is_native = container.parts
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
        # The remaining attributes are used only without namespaces.
        self.directories = Directories()
        self.scratch = Scratch(tid, 0)
        self.program: NewDescriptor | None = None
        """The thread's executable file. The kernel knows only the program's interpreter."""
        self.auxiliary: dict[int, int] = {}
        """The entries of the auxiliary vector that differ from the kernel's."""
        self.load: Callable[[Thread, int], Steps] | None = None
        """What completes the thread's last execve(2) if that succeeds, given the address of the first instruction."""
        self.is_notifying = False
        """Whether the call that is being handled has arrived as a notification, which makes injecting a call slow."""
        self.interrupted: tuple[int, ...] = ()
        """The arguments of the thread's last notified call, if a signal has interrupted it while it really waited."""
        self.stops_at_forks = False
        """Whether the thread has the seccomp filter that a limit on the number of processes needs."""

    def may_skip(self, capabilities: int) -> bool:
        """Return whether the kernel can execute a call unchecked, because ``capabilities`` would pass every check."""
        return self.is_native and self.credentials.effective & capabilities == capabilities

    def relative(self, tid: int) -> Thread | None:
        """Return the thread that this thread knows by the ID ``tid``, if there is one. Raises OSError."""
        return self.processes.find(self, tid) if tid else None

    @cached_property
    def identity(self) -> Identity:
        """The thread's ID and process ID, as read from /proc. Raises OSError if the thread has exited."""
        return Identity(self.tid)

    @cached_property
    def is_emulated(self) -> bool:
        """Whether the thread's user and group IDs are emulated. Raises OSError.

        This is false if the thread is in a user namespace that the container has created. The kernel's IDs apply there.
        """
        return not self.is_native or procfs.namespace(self.tid, "user") == self.table.user_namespace

    def forget_namespaces(self) -> None:
        """Drop the cached value of ``is_emulated``, because the thread may be about to enter another user namespace."""
        vars(self).pop("is_emulated", None)

    def child(self, tid: int) -> Thread:
        """Return a Thread for ``tid``, a new thread or child process that inherits this thread's credentials."""
        child = Thread(tid, self.credentials, self.container, self.table)
        child.is_set_up = self.is_set_up
        child.directories = Directories(self.directories.root, self.directories.umask, self.directories.working_mount)
        child.directories.process_limit = self.directories.process_limit
        child.stops_at_forks = self.stops_at_forks
        child.scratch.address = self.scratch.address
        child.program, child.auxiliary = self.program, self.auxiliary
        return child

    def finish_exec(self) -> bool:
        """Update the thread's credentials after a successful execve(2).

        Return the value of AT_SECURE, which tells the new program not to trust its environment variables.
        """
        self.credentials, is_secure = self.after_exec or self.credentials.execute(Program())
        self.after_exec = None
        return is_secure

    def become(self, credentials: Credentials) -> None:
        """Change the thread's credentials."""
        if not self.is_traced:
            self.table.adopt_relatives(self)
        self.credentials = credentials
        if not self.is_traced:
            self.table.mark(self)


class Threads:
    """The table of all threads in a pod.

    ``tracer.py`` updates the table when a thread is created, executes a program or exits. These events are not reported
    for an *untraced* thread, such as one that a debugger has taken over. The emulator instead checks such a thread's
    state in /proc at each intercepted call, which is slower.
    """

    def __init__(self, peers: Peers) -> None:
        self.peers = peers
        self.traced: dict[int, Thread] = {}
        self._untraced: dict[int, Thread] = {}
        self._by_inner_id: dict[tuple[int, int], Thread] = {}
        self._marked: list[Credentials] = []
        self.user_namespace = procfs.namespace("self", "user")

    def __iter__(self) -> Iterator[Thread]:
        yield from self.traced.values()
        yield from filter(None, map(self.find_untraced, [*self._untraced]))

    def remove(self, tid: int) -> Thread | None:
        """Unregister a traced thread and return it. Call this if the thread exits or is no longer traced."""
        thread = self.traced.pop(tid, None)
        if thread and "identity" in vars(thread):
            self._by_inner_id.pop((thread.identity.namespace, thread.identity.inner_tid), None)
        return thread

    def with_inner_id(self, viewer: Thread, inner_tid: int) -> Thread | None:
        """Return the thread whose ID is ``inner_tid`` in the PID namespace of ``viewer``, or None. Raises OSError."""
        key = viewer.identity.namespace, inner_tid
        if thread := self._by_inner_id.get(key):
            return thread
        for thread in self:
            with suppress(OSError):  # the thread has exited
                if (thread.identity.namespace, thread.identity.inner_tid) == key:
                    if thread.is_traced:
                        self._by_inner_id[key] = thread
                    return thread
        return None

    # --- threads without a tracer

    def add_untraced(self, thread: Thread) -> Thread:
        """Register a thread that is not traced with ptrace(2), and return the thread. Raises OSError."""
        if len(self._untraced) > _UNTRACED_MAX:
            self._untraced = {known.tid: known for known in self if not known.is_traced}
        thread.is_traced = False
        thread.started_ticks = procfs.Stat(thread.tid).started_ticks
        self._untraced[thread.tid] = thread
        return thread

    def mark(self, thread: Thread) -> None:
        """Note an untraced thread's credentials in a resource limit, which the kernel copies to the thread's children.

        A child's parent in /proc does not show whose child it is, because process 1 adopts the orphans of every user.
        """
        fields = vars(thread.credentials)
        index = next((index for index, known in enumerate(self._marked) if vars(known) == fields), len(self._marked))
        self._marked[index : index + 1] = [thread.credentials]
        with suppress(OSError):  # the thread has exited, or has lowered its hard limit
            set_limit(_RLIMIT_LOCKS, _FIRST_MARK + index, -1, thread.tid)

    def inherit(self, tid: int, default: Thread) -> Thread:
        """Return the thread ``tid``. If the thread is unknown, first register it with inherited credentials.

        A thread is unknown if ptrace has not reported its creation. A new process gets the credentials that
        :meth:`mark` has noted. Otherwise, the thread inherits those of its nearest known ancestor, or of ``default`` if
        there is no such ancestor. Raises OSError.
        """
        if thread := self.traced.get(tid) or self.find_untraced(tid):
            return thread
        status = procfs.status(tid)
        creator = int(status["PPid"] if int(status["Tgid"]) == tid else status["Tgid"])
        # Stop at the pod's supervisor, which is the parent of the emulator and also of the first process of each
        # container and exec session.
        parent = default if creator in (0, 1, os.getppid()) else self.inherit(creator, default)
        child = parent.child(tid)
        index = soft_limit(_RLIMIT_LOCKS, tid) - _FIRST_MARK
        if int(status["Tgid"]) == tid and 0 <= index < len(self._marked):
            child.credentials = self._marked[index]
        return self.add_untraced(child)

    def adopt_relatives(self, thread: Thread) -> None:
        """Register any unknown sibling threads and child processes of ``thread``, with that thread's credentials.

        Call this before changing the credentials of an untraced thread. Otherwise its existing siblings and children
        would be registered later, and would wrongly inherit the new credentials.
        """
        with suppress(OSError):
            siblings = [int(name) for name in os.listdir(f"/proc/{thread.tid}/task")]
            for tid in (*siblings, *procfs.children(thread.tid)):
                self.inherit(tid, thread)

    def find_untraced(self, tid: int) -> Thread | None:
        """Return a thread that :meth:`add_untraced` has registered, unless its ID has been released since."""
        if thread := self._untraced.get(tid):
            with suppress(OSError):  # the thread has exited
                if procfs.Stat(tid).started_ticks == thread.started_ticks:
                    if thread.after_exec and procfs.read(tid, "auxv") != thread.image:
                        thread.finish_exec()
                        self.mark(thread)
                    return thread
            del self._untraced[tid]
        return None
