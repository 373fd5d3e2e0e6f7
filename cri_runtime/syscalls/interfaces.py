"""The protocols through which the handlers act. Import this module only for annotations, because it loads ``typing``.

``../id_emulation`` implements them on the kernel, for containers with namespaces. Most of its methods return None,
which lets the kernel execute the call. ``../ptrace_isolation`` emulates them.

``T`` is the class ``Thread``. ``F`` is an implementation's own subclass of ``File``, which a handler passes back
without asking what it is. The methods raise OSError.
"""

from collections.abc import Callable
from typing import Protocol

from knarr.cri_runtime.syscalls.creation import Creation
from knarr.cri_runtime.syscalls.files import File, Place
from knarr.cri_runtime.syscalls.model.credentials import Credentials
from knarr.cri_runtime.syscalls.results import NewDescriptor, Result
from knarr.linux.owner_records import Record


class Paths[T, F](Protocol):
    """Finds a container's files. Permissions are checked for ``who``, which defaults to the thread's credentials."""

    def descriptor(self, thread: T, fd: int, who: Credentials | None = None) -> File:
        """Return the file that the thread's descriptor ``fd`` refers to, or the working directory if ``fd`` is CWD."""

    def find(self, thread: T, dirfd: int, path: bytes, follows: bool = True, who: Credentials | None = None) -> File:
        """Return the file at ``path``."""

    def peek(
        self, thread: T, dirfd: int, path: bytes | None, read: Callable[[bytes, int], tuple[int, ...] | None]
    ) -> Record | None:
        """Try a shortcut for stat(2): call ``read`` with a path, and return the file's record if that was its file.

        ``path`` is None for the descriptor ``dirfd`` itself. ``id_emulation/peeking.py`` describes ``read``.
        """

    def locate(self, thread: T, dirfd: int, path: bytes, follows: bool = False, root: F | None = None) -> Place:
        """Resolve ``path`` to a directory entry, which need not exist. ``root`` replaces the thread's root."""

    def forget_directories(self) -> None:
        """Note that a directory or a symbolic link is being moved or removed, or is changing its permissions."""

    def change_root(self, directory: F) -> Result:
        """Finish chroot(2)."""


class Files[T, F](Protocol):
    """Finishes the system calls on files, after a handler has checked them."""

    def forward(self, thread: T, call: str, *args: int | bytes | F) -> Result:
        """Execute the thread's call as ``call(*args)``, in which a file stands for its path."""

    def open(self, file: F, flags: int) -> Result:
        """Open an existing file."""

    def create(self, directory: F, name: bytes, flags: int, mode: int) -> Result:
        """Create and open a file for which nothing needs to be stored, in a single step."""

    def make_regular(self, path: bytes, flags: int, mode: int) -> int:
        """Create a regular file at a path from ``Creation.begin``, and return a descriptor for ``NewDescriptor``."""

    def adopt(self, directory: F, new: NewDescriptor) -> NewDescriptor:
        """Return what the thread receives for a file from :meth:`make_regular`, which now has its owner and name."""

    def remove(self, directory: F, name: bytes, file: F) -> Result:
        """Remove an entry of a directory."""

    def rename(self, old_directory: F, file: F, directory: F, name: bytes, replaced: F | None, flags: int) -> Result:
        """Move ``file`` to the entry ``name`` of ``directory``. ``flags`` are those of renameat2(2)."""

    def link(self, file: F, directory: F, name: bytes) -> Result:
        """Create a hard link to ``file``."""

    def execute(self, file: F, name: bytes, argv: int, envp: int) -> Result:
        """Execute a program, which the thread has called ``name``, and set the thread's ``after_exec``."""

    def report_link(self, link: F, address: int, size: int) -> Result:
        """Finish readlink(2)."""

    def report_usage(self, file: F, address: int) -> Result:
        """Finish statfs(2)."""

    def watch(self, file: F, fd: int, mask: int) -> Result:
        """Finish inotify_add_watch(2)."""

    def use_xattr(self, file: F, call: str, name: bytes, args: tuple[int, ...]) -> Result:
        """Finish "getxattr", "setxattr" or "removexattr". ``args`` are the arguments that follow the name."""


class IpcRecords[T](Protocol):
    """Stores the emulated owners of a pod's System V IPC objects. ``kind`` is "shm", "sem" or "msg"."""

    def serves(self, thread: T) -> bool:
        """Return whether a thread uses the pod's objects, instead of those of the host or of another namespace."""

    def real_key(self, key: int) -> int:
        """Return the key that an object has in the kernel."""

    def read(self, kind: str, number: int) -> bytes:
        """Return the record of the object with the ID ``number``, or empty bytes if it has none."""

    def write(self, kind: str, number: int, record: bytes) -> None:
        """Store an object's record."""

    def forget(self, kind: str, number: int) -> None:
        """Remove the record of an object that is being removed."""

    def shows(self, kind: str, number: int) -> bool:
        """Return whether the pod may know that the object exists."""


class Processes[T](Protocol):
    """Identifies the processes of a container by the IDs that it sees."""

    @property
    def ipc(self) -> IpcRecords[T]:
        """The records of the pod's System V IPC objects."""

    def apply(self, call: str, args: list[int], index: int, target: T | None) -> Result:
        """Finish a call whose argument number ``index`` is the ID of ``target``, or an ID that was not found."""

    def exchange_limit(self, thread: T, target: T, which: int, new: int, old: int) -> int | None:
        """Finish prlimit(2) if the resource limit ``which`` is emulated. ``new`` and ``old`` are addresses, or 0."""

    def find(self, viewer: T, tid: int) -> T | None:
        """Return the thread that ``viewer`` knows by this ID, if there is one."""

    def group_of(self, thread: T) -> int:
        """Return the ID of a thread's process group."""

    def is_init(self, thread: T) -> bool:
        """Return whether a thread belongs to the container's process 1."""

    def note_raised(self, thread: T, number: int) -> None:
        """Note that a process is sending the signal ``number`` to itself, by an ID other than 1."""

    def may_forward(self, target: int, receivers: list[T]) -> bool:
        """Return whether the kernel would apply a call on the ID ``target`` to no thread other than ``receivers``."""


class Sockets[T](Protocol):
    """Finishes the system calls on sockets. ``address`` is a socket address as the container has written it."""

    def open_netlink(self, thread: T, kind: int) -> Result:
        """Finish socket(2) for the protocol NETLINK_ROUTE. ``kind`` is the socket's type, with its flags."""

    def report_option(self, thread: T, fd: int, level: int, address: int, size: int) -> Result:
        """Finish getsockopt(2) for IP_MULTICAST_IF or IPV6_V6ONLY, which ``level`` tells apart."""

    def bind(self, thread: T, fd: int, address: bytes) -> Result:
        """Bind a socket to an address that is not the path of a new file."""

    def bind_file(self, thread: T, fd: int, address: bytes, creation: Creation) -> Result:
        """Bind a Unix socket to a path, which creates a file."""

    def listen(self, thread: T, fd: int, backlog: int) -> Result:
        """Finish listen(2)."""

    def connect(self, thread: T, fd: int, address: bytes, file: File | None) -> Result:
        """Connect a socket. ``file`` is the Unix socket that ``address`` leads to, if the handler has looked it up."""

    def ask_peer(self, thread: T, fd: int, answer: Callable[[bytes, int], int]) -> Result:
        """Return the result of ``answer`` for the kernel's value of SO_PEERCRED, and for the peer's likely role."""
