"""A traced thread of a container, and the files that its system calls refer to."""

import errno
import os
import stat
from contextlib import suppress

from knarr.cri_runtime.id_emulation.files import File
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import Credentials, require
from knarr.cri_runtime.id_emulation.mounts import PROC, SHARED, Mounts
from knarr.cri_runtime.id_emulation.paths import CWD, INT, Caller, Place, Walk
from knarr.cri_runtime.id_emulation.threads import Thread, Threads
from knarr.cri_runtime.ptrace_isolation import container_files
from knarr.cri_runtime.ptrace_isolation.loader import Image
from knarr.cri_runtime.ptrace_isolation.network import Network
from knarr.cri_runtime.ptrace_isolation.scratch import Scratch
from knarr.cri_runtime.ptrace_isolation.terminals import Terminals
from knarr.cri_runtime.ptrace_isolation.union import Mount, Node, Union
from knarr.linux import owner_records
from knarr.linux.constants import O_PATH

_OTHER_DEVICE = 1 << 62
"""A bit that the tracer sets in a reported inode number, to keep the numbers of different file systems apart.

The container sees all of its layers on one device, even if they are stored on different file systems.
"""
_ELSEWHERE = Mount(b"", b"/", kind=SHARED)
"""A placeholder mount for files that have no path in the container, such as pipes."""


class Container(Mounts):
    """The state that all threads of a container share, such as the file tree, the network and the hostname."""

    def __init__(self, union: Union, network: Network, hostname: str) -> None:
        super().__init__(os.stat(union.mounts[b""].upper).st_dev, {}, [])
        self.union = union
        self.network = network
        self.hostname = hostname
        self.main_pid = 0
        """The pid of the container's first process. For kill(2) and in /proc, the pid 1 also means this process."""
        self.listings: dict[tuple[int, int], list[bytes]] = {}
        """The encoded entries of each merged directory that is being read, by the reader's pid and descriptor."""
        self.ipc_objects: set[tuple[str, int]] = set()
        self.reported: set[str] = set()
        """The unsupported calls that have already been reported in the container's log."""
        self.terminals = Terminals()
        container_files.hide_foreign_terminals(union, self.terminals)
        self.tmpfs = [mount.tmpfs for mount in union.mounts.values() if mount.tmpfs]
        # If a directory is mounted twice, the tracer cannot tell through which mount a file was opened. To be safe, a
        # read-only mount takes precedence over a writable one. Otherwise the first does, such as /dev/null itself.
        mounts = sorted(union.mounts.values(), key=lambda mount: not mount.is_readonly)
        self._sources = {host: mount for mount in reversed(mounts) for host in (mount.upper, *mount.lowers) if host}
        self._removed = Mount(b"", b"", (b"/",))
        """A placeholder mount for files of the image that the container has removed but still has open."""
        self._removed.device = union.mounts[b""].device

    def path_of(self, host: bytes) -> tuple[bytes, Mount, bool] | None:
        """Translate a host path into a path in the container.

        Also return the mount that contains the file, and whether the file is in that mount's writable layer.
        """
        prefix = host
        while prefix.startswith(b"/"):
            if mount := self._sources.get(prefix):
                return mount.target + host[len(prefix) :], mount, prefix == mount.upper
            prefix = prefix.rpartition(b"/")[0]
        return None

    def node_behind(self, link: bytes) -> Node:
        """Return the file to which a link such as /proc/PID/fd/1 leads. Raises OSError."""
        host = os.readlink(link)
        st = os.stat(link)
        if (found := self.path_of(host)) is None:
            return Node(host, _ELSEWHERE, link, True, (), st)
        path, mount, in_upper = found
        is_directory = stat.S_ISDIR(st.st_mode)
        if in_upper and not (is_directory and mount.lowers and st.st_nlink):
            return Node(path, mount, host if st.st_nlink else link, True, (), st)
        node = self.union.at(path)
        if node and (node.host == host or host in node.lowers or self.union.copies.get(host) == node.st.st_ino):
            return node
        return Node(path, self._removed, b"", False, (host,), st)


class Directories:
    """The root directory and the umask of a process. All threads of the process share this object."""

    def __init__(self, root: bytes = b"", umask: int = 0o022) -> None:
        self.root = root
        self.umask = umask


class Tracee(Caller):
    """A traced thread of a container, with methods that resolve paths as this thread sees them."""

    mounts: Container

    def __init__(self, tid: int, credentials: Credentials, mounts: Container, table: Threads) -> None:
        super().__init__(tid, credentials, mounts, table)
        self.is_emulated = True
        self.directories = Directories()
        self.scratch = Scratch(tid, 0)
        self.program = b""
        """The path of the thread's executable file."""
        self.next_image: Image | None = None
        """The program of the thread's last execve(2), which may have failed."""

    def child(self, tid: int) -> Tracee:
        child = Tracee(tid, self.credentials, self.mounts, self.table)
        child.directories = Directories(self.directories.root, self.directories.umask)
        child.scratch = Scratch(tid, self.scratch.address)
        child.program = self.program
        child.next_image = self.next_image
        return child

    def relative(self, pid: int) -> Tracee | None:
        """Return the container's thread whose ID is ``pid``, or None. The ID 1 means the container's first process."""
        thread = self.table.traced.get(self.mounts.main_pid if pid == 1 else pid)
        assert thread is None or isinstance(thread, Tracee)
        return thread

    def find(self, dirfd: int, path: bytes, follows: bool = True, who: Credentials | None = None) -> LayerFile:
        return layer_file(self.locate(dirfd, path, follows or path.endswith(b"/"), who).existing())

    def locate(
        self, dirfd: int, path: bytes, follows: bool = False, who: Credentials | None = None, root: File | None = None
    ) -> Place:
        require(path, errno.ENOENT)
        who = who or self.credentials
        walk = _Walk(self, who, root)
        start = root or (self.root(who) if path[0] == 0x2F else self.descriptor(dirfd, who))
        # Refuse to start from a directory outside the container. The thread may have received a descriptor of such a
        # directory from another process.
        require(layer_file(start).node.mount is not _ELSEWHERE, errno.ENOTDIR)
        return walk.run(start, path, follows)

    def descriptor(self, fd: int, who: Credentials | None = None) -> LayerFile:
        fd &= INT
        try:
            node = self.mounts.node_behind(
                b"/proc/%d/cwd" % self.tid if fd == CWD else b"/proc/%d/fd/%d" % (self.tid, fd)
            )
        except FileNotFoundError:
            raise OSError(errno.EBADF, "no such descriptor") from None
        return LayerFile(node, self, who or self.credentials)

    def root(self, who: Credentials) -> LayerFile:
        """Return the thread's root directory."""
        node = self.mounts.union.at(self.directories.root)
        if node is None:
            raise OSError(errno.ENOENT, "the root directory has been removed")
        return LayerFile(node, self, who)

    def shown(self, path: bytes) -> bytes:
        """Convert a path in the container to the path that this thread sees. The two differ only after chroot(2)."""
        return (path.removeprefix(self.directories.root) if self.is_below_root(path) else path) or b"/"

    def is_below_root(self, path: bytes) -> bool:
        """Return whether a path in the container is the thread's root directory, or is inside that directory."""
        return (path + b"/").startswith(self.directories.root + b"/")


class LayerFile(File):
    """A file in a container's file tree. The tracer opens the file only when it needs a descriptor."""

    __slots__ = ("_fd", "node")
    thread: Tracee

    def __init__(self, node: Node, thread: Tracee, who: Credentials) -> None:
        self.node = node
        self.thread = thread
        self.who = who
        self.st = node.st
        self.mode = node.st.st_mode
        self._kind = node.mount.kind
        self._record = None
        self._fd = -1

    def __del__(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)

    @property
    def fd(self) -> int:  # type: ignore[override]
        if self._fd < 0:
            self._fd = os.open(self.node.host, O_PATH | (os.O_NOFOLLOW if stat.S_ISLNK(self.mode) else 0))
        return self._fd

    @property
    def path(self) -> str:
        return str(self.fd) if stat.S_ISLNK(self.mode) else os.fsdecode(self.node.host)

    @property
    def is_readonly(self) -> bool:
        return self.node.mount.is_readonly

    @property
    def identity(self) -> tuple[int, int] | None:
        node = self.node
        if not node.mount.device:
            return None
        # A file that was copied to the writable layer keeps the inode number of its original, because programs that
        # walk a tree check that the inode numbers of directories do not change.
        is_in_layer = node.in_upper and node.mount.lowers
        st = self.thread.mounts.union.originals.get(node.st.st_ino, node.st) if is_in_layer else node.st
        is_beside_root = st.st_dev == self.thread.mounts.root_device
        return node.mount.device, st.st_ino if is_beside_root else st.st_ino | _OTHER_DEVICE

    @property
    def mount_flags(self) -> int:
        return super().mount_flags | self.node.mount.flags

    def location(self) -> str:
        return os.fsdecode(self.node.path)

    def writable(self) -> LayerFile:
        if self.node.in_upper and not self.is_readonly:
            return self
        file = LayerFile(self.thread.mounts.union.writable(self.node), self.thread, self.who)
        file._record, file.mode = self._record, self.mode
        return file

    def set_mode(self, mode: int) -> None:
        record = self.record
        on_disk = stat.S_IMODE(owner_records.usable_mode(stat.S_IFMT(self.mode) | mode))
        # A stored mode overrides the one on disk. In this order, the file has the old or the new mode at every step.
        if on_disk != mode:
            owner_records.write(self.path, self.st, record.owner, record.is_open, mode)
        os.chmod(self.path, on_disk)
        if on_disk == mode and record.mode is not None:
            owner_records.write(self.path, self.st, record.owner, record.is_open)

    def drop_capabilities(self) -> None:
        if stat.S_ISREG(self.mode):
            with suppress(OSError):  # the file has no capabilities
                os.removexattr(self.path, owner_records.CAPABILITIES)

    def is_in_mount_of(self, other: File) -> bool:
        return self.node.mount is layer_file(other).node.mount

    def is_same(self, other: File) -> bool:
        return self.node.path == layer_file(other).node.path


def layer_file(file: File) -> LayerFile:
    """Cast a file to :class:`LayerFile`. Every file that a :class:`Tracee` looks up already has this type."""
    assert isinstance(file, LayerFile)
    return file


class _Walk(Walk):
    _thread: Tracee

    def _root(self) -> File:
        self._known_root = self._known_root or self._thread.root(self._who)
        return self._known_root

    def _open(self, directory: File, name: bytes) -> File | None:
        thread = self._thread
        parent = layer_file(directory).node
        if name == b"." or (name == b".." and (not parent.path or directory.is_same(self._root()))):
            return directory
        if name == b"..":
            return LayerFile(thread.mounts.union.parent_of(parent), thread, self._who)
        if parent.mount.kind == PROC and parent.path == parent.mount.target and name.isdigit():
            if (process := thread.relative(int(name))) is None:
                return None
            name = b"%d" % process.tid
        node = thread.mounts.union.child(parent, name)
        return LayerFile(node, thread, self._who) if node else None

    def _is_top_of_proc(self, directory: File) -> bool:
        node = layer_file(directory).node
        # Recognize /proc by its path, because gVisor gives that directory no fixed inode number.
        return node.path == node.mount.target

    def _target(self, link: File, name: bytes) -> bytes:
        return read_link(layer_file(link))

    def _jump(self, directory: File, name: bytes) -> File:
        process = inspected(layer_file(directory))
        container = self._thread.mounts
        if name in (b"exe", b"root"):
            node = container.union.at(process.program if name == b"exe" else process.directories.root)
        else:
            node = container.node_behind(layer_file(directory).node.host + b"/" + name)
        if node is None or (node.mount is _ELSEWHERE and stat.S_ISDIR(node.st.st_mode)):
            raise OSError(errno.ENOENT, "the file is not in the container")
        return LayerFile(node, self._thread, self._who)


def inspected(file: LayerFile) -> Tracee:
    """Return the thread that a file under /proc/PID describes.

    Raises EACCES if the calling thread may not read the links in that directory, such as ``cwd`` and ``exe``.
    """
    process: Thread | None = file.process()
    if not isinstance(process, Tracee):
        raise OSError(errno.ENOENT, "no such process")
    is_own = process.identity.pid == file.thread.identity.pid
    require(is_own or permissions.may_inspect(file.who, process.credentials), errno.EACCES)
    return process


def read_link(link: LayerFile) -> bytes:
    """Return the target of a symbolic link as the container sees it."""
    thread = link.thread
    parent, _, name = link.node.path.rpartition(b"/")
    if link.kind != PROC:
        return owner_records.read_link(link.node.host)
    if parent == link.node.mount.target:
        own = {b"self": b"%d" % thread.identity.pid, b"thread-self": b"%d/task/%d" % (thread.identity.pid, thread.tid)}
        return own.get(name) or os.readlink(link.node.host)
    process = inspected(link)
    if name in (b"exe", b"root"):
        return thread.shown(process.program if name == b"exe" else process.directories.root)
    target = os.readlink(link.node.host)
    return thread.shown(found[0]) if (found := thread.mounts.path_of(target)) else target
