"""Implements the protocols ``Files``, ``Processes`` and ``Sockets`` for a container that has namespaces.

The kernel knows everything but the emulated users, so it finishes nearly every call that a handler has allowed.
"""

import errno
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from knarr.cri_runtime.id_emulation.files import KernelFile, open_descriptor
from knarr.cri_runtime.id_emulation.mounts import Mounts
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.creation import Creation
from knarr.cri_runtime.syscalls.handlers.sockets import PEER, UNIX
from knarr.cri_runtime.syscalls.model.credentials import mask_of, require
from knarr.cri_runtime.syscalls.peers import CLIENT, SERVER
from knarr.cri_runtime.syscalls.programs import privileges_of
from knarr.cri_runtime.syscalls.results import NewDescriptor
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import compat, procfs
from knarr.linux import constants as linux
from knarr.linux.libc import syscall
from knarr.linux.paths import Held

_SYS_ADMIN, _NET_BIND_SERVICE = mask_of("SYS_ADMIN"), mask_of("NET_BIND_SERVICE")
_OTHER_NAMESPACES = (
    linux.CLONE_NEWNS
    | linux.CLONE_NEWCGROUP
    | linux.CLONE_NEWUTS
    | linux.CLONE_NEWIPC
    | linux.CLONE_NEWPID
    | linux.CLONE_NEWNET
)


def _leave_to_kernel(*_: object) -> None:
    return None


class KernelFiles:
    """Implements the protocol ``Files``."""

    forward = open = create = remove = rename = link = _leave_to_kernel
    report_link = report_usage = watch = use_xattr = _leave_to_kernel

    def make_regular(self, path: bytes, flags: int, mode: int) -> int:
        return os.open(path, flags | os.O_EXCL, mode)

    def adopt(self, directory: KernelFile, new: NewDescriptor) -> NewDescriptor:
        return new

    def execute(self, file: KernelFile, name: bytes, argv: int, envp: int) -> None:
        thread = file.thread
        if not thread.is_traced:
            thread.table.adopt_relatives(thread)
            thread.image = procfs.read(thread.tid, "auxv")
        thread.after_exec = thread.credentials.execute(privileges_of(file))


class KernelIpc:
    """Implements the protocol ``IpcRecords`` for the IPC namespace of this process, which is the pod's."""

    def __init__(self) -> None:
        self._namespace = procfs.namespace("self", "ipc")
        self._records: dict[tuple[str, int], bytes] = {}

    def serves(self, thread: Thread) -> bool:
        return procfs.namespace(thread.tid, "ipc") == self._namespace

    def real_key(self, key: int) -> int:
        return key

    def read(self, kind: str, number: int) -> bytes:
        return self._records.get((kind, number), b"")

    def write(self, kind: str, number: int, record: bytes) -> None:
        self._records[kind, number] = record

    def forget(self, kind: str, number: int) -> None:
        del self._records[kind, number]

    def shows(self, kind: str, number: int) -> bool:
        return True


class KernelProcesses:
    """Implements the protocol ``Processes``, and handles the calls that change namespaces and mounts.

    ``give_way`` handles a debugger's request to trace a thread.
    """

    apply = exchange_limit = note_raised = _leave_to_kernel

    def __init__(self, mounts: Mounts, ipc: KernelIpc, give_way: Callable[..., int | None]) -> None:
        self._mounts = mounts
        self.ipc = ipc
        self.give_way = give_way

    def find(self, viewer: Thread, tid: int) -> Thread | None:
        return viewer.table.with_inner_id(viewer, tid)

    def group_of(self, thread: Thread) -> int:
        return int(procfs.status(thread.tid)["NSpgid"].split()[-1])

    def is_init(self, thread: Thread) -> bool:
        return thread.identity.inner_pid == 1

    def may_forward(self, target: int, receivers: list[Thread]) -> bool:
        return True

    def administer(self, thread: Thread, *_: int) -> None:
        """Refuse a call if the emulated user lacks CAP_SYS_ADMIN, which the kernel grants to the whole container."""
        require(thread.credentials.effective & _SYS_ADMIN)

    def change_mounts(self, thread: Thread, *_: int) -> None:
        self.administer(thread)
        self._mounts.forget()

    def mount(self, thread: Thread, _source: int, _target: int, filesystem: int, *_: int) -> None:
        self.change_mounts(thread)
        with suppress(OSError):  # a bind mount may pass no file system type
            self._mounts.has_foreign |= memory.read_string(thread.tid, filesystem).startswith(b"fuse")

    def unshare(self, thread: Thread, flags: int, *_: int) -> None:
        if flags & linux.CLONE_NEWUSER:
            thread.forget_namespaces()
        elif flags & _OTHER_NAMESPACES:
            self.administer(thread)

    def setns(self, thread: Thread, _fd: int, kind: int, *_: int) -> None:
        if kind & _OTHER_NAMESPACES and not kind & linux.CLONE_NEWUSER:
            self.administer(thread)
        thread.forget_namespaces()


class KernelSockets:
    """Implements the protocol ``Sockets``."""

    open_netlink = report_option = listen = connect = _leave_to_kernel

    def bind(self, thread: Thread, fd: int, address: bytes) -> None:
        is_internet = int.from_bytes(address[:2], "little") in (socket.AF_INET, socket.AF_INET6)
        if is_internet and (port := int.from_bytes(address[2:4])) and not thread.may_skip(_NET_BIND_SERVICE):
            require(port >= int(procfs.read("", "sys/net/ipv4/ip_unprivileged_port_start")), errno.EACCES)

    def bind_file(self, thread: Thread, fd: int, address: bytes, creation: Creation) -> int | None:
        def make(path: bytes, _mode: int) -> None:
            with _duplicate(thread, fd) as sock:
                # First try the exact address that the thread has passed, because getsockname(2) will report it. The
                # emulator cannot resolve that path if it leads through /proc/self.
                with suppress(FileNotFoundError), _directories_of(thread):
                    syscall("bind", sock, address, len(address))
                    return
                syscall("bind", sock, UNIX + path, len(UNIX + path))

        return creation.run(make)

    def ask_peer(self, thread: Thread, fd: int, answer: Callable[[bytes, int], int]) -> int:
        with _duplicate(thread, fd) as copy, socket.socket(fileno=os.dup(copy)) as sock:
            real = sock.getsockopt(socket.SOL_SOCKET, linux.SO_PEERCRED, PEER.size)
            listens = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
            is_server = listens or (PEER.unpack(real)[0] and sock.getpeername() and not sock.getsockname())
        return answer(real, SERVER if is_server else CLIENT)


def _duplicate(thread: Thread, fd: int) -> Held:
    with Held(compat.pidfd_open(thread.identity.pid)) as process:
        return Held(syscall("pidfd_getfd", process, fd & INT, 0))


@contextmanager
def _directories_of(thread: Thread) -> Iterator[None]:
    """Switch the emulator to the thread's root directory and working directory for the duration of a ``with`` block."""
    with (
        Held(os.open("/", linux.O_PATH)) as own_root,
        Held(os.open(".", linux.O_PATH)) as own_directory,
        Held(open_descriptor(thread, "root")) as root,
        Held(open_descriptor(thread, "cwd")) as directory,
    ):
        try:
            _enter(root, directory)
            yield
        finally:
            _enter(own_root, own_directory)


def _enter(root: int, directory: int) -> None:
    os.fchdir(root)
    os.chroot(".")
    os.fchdir(directory)
