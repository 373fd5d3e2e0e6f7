"""A file in a container's mount namespace, which the emulator holds by a descriptor. The functions raise OSError."""

import ctypes
import errno
import os
import struct
from contextlib import nullcontext

from knarr.cri_runtime.id_emulation.mounts import FOREIGN, mounts_of
from knarr.cri_runtime.syscalls.files import RECORDED, File
from knarr.cri_runtime.syscalls.model.credentials import Credentials
from knarr.cri_runtime.syscalls.results import Unknown
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.linux.constants import AT_EMPTY_PATH, O_PATH
from knarr.linux.libc import check, prepared_syscall
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.syscalls.files import Viewer

STATX_MNT_ID, AT_STATX_DONT_SYNC = 0x1000, 0x4000
_PROC_ROOT_INODE = 1
_MOUNT_ID = struct.Struct("=144xQ")
_statx = prepared_syscall("statx")
_buffer = ctypes.create_string_buffer(256)


def mount_id(fd: int) -> int:
    """Return the ID of the mount that contains an open file, without accessing the file system."""
    check(_statx(fd, b"", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_MNT_ID, _buffer), "statx")
    return int(_MOUNT_ID.unpack_from(_buffer)[0])


def unless_foreign(fd: int, inhabitant: Thread) -> int:
    """Return ``fd``, or close it and raise Unknown if it is in a FUSE mount of the container of ``inhabitant``."""
    mounts = mounts_of(inhabitant)
    if mounts.has_foreign and mounts.kind_of(mount_id(fd), inhabitant.tid) == FOREIGN:
        os.close(fd)
        raise Unknown
    return fd


class KernelFile(File):
    """An open file. ``inhabitant`` is a thread of the container whose mounts determine the file's owner.

    That is ``thread`` itself, unless the path has led through /proc into another container of the pod.
    """

    __slots__ = ("_fd", "_inhabitant", "_kind")
    thread: Thread

    def __init__(self, fd: int, thread: Thread, who: Credentials, inhabitant: Thread) -> None:
        self._fd = fd
        self.thread = thread
        self.who = who
        self.st = st = os.fstat(fd)
        self.mode = st.st_mode
        self._inhabitant = inhabitant
        self._kind = ""
        self._record = None

    def __del__(self) -> None:
        os.close(self._fd)

    @property
    def fd(self) -> int:
        return self._fd

    @property
    def path(self) -> str:
        return str(self._fd)

    def for_stat(self) -> tuple[int, bytes, int]:
        return self._fd, b"", AT_EMPTY_PATH

    @property
    def kind(self) -> str:
        if not self._kind:
            mounts = mounts_of(self._inhabitant)
            is_in_root = self.st.st_dev == mounts.root_device
            self._kind = RECORDED if is_in_root else mounts.kind_of(mount_id(self._fd), self._inhabitant.tid)
        return self._kind

    @property
    def is_top_of_proc(self) -> bool:
        return self.st.st_ino == _PROC_ROOT_INODE

    def location(self) -> str:
        return os.readlink(self.path)

    def child(self, name: bytes) -> KernelFile | None:
        try:
            return self._open(name, os.O_NOFOLLOW, self._inhabitant)
        except FileNotFoundError:
            return None

    def _open(self, name: bytes, flags: int, inhabitant: Thread) -> KernelFile:
        fd = unless_foreign(os.open(name, O_PATH | flags, dir_fd=self._fd), inhabitant)
        return KernelFile(fd, self.thread, self.who, inhabitant)

    def _read_target(self) -> bytes:
        return os.readlink(b"", dir_fd=self._fd)

    def jump(self, name: bytes) -> KernelFile:
        process = self._inhabitant.relative(self.process_id())
        if process is None or not process.is_set_up:  # the link may lead out of the container
            raise Unknown
        self.check_inspection(process)
        return self._open(name, 0, process)

    def is_in_mount_of(self, other: File) -> bool:
        return mount_id(self._fd) == mount_id(other.fd)

    def creating(self, creator: Viewer, name: bytes, has_steps: bool) -> nullcontext[bytes]:
        # The kernel applies the umask, because it knows whether a default ACL of the directory overrides it.
        with Held(os.open(f"/proc/{creator.tid}/status", os.O_RDONLY)) as status:
            os.umask(int(os.read(status, 128).partition(b"\nUmask:")[2].split()[0], 8))
        return nullcontext(b"%d/%s" % (self._fd, name))


def open_descriptor(thread: Thread, name: str) -> int:
    """Open the file behind a link in the thread's directory in /proc, such as "cwd" or "fd/3", with O_PATH."""
    try:
        return unless_foreign(os.open(f"/proc/{thread.tid}/{name}", O_PATH), thread)
    except FileNotFoundError:
        raise OSError(errno.EBADF, "no such descriptor") from None
