"""Finds the files of a container without namespaces in its merged file tree. The methods raise OSError."""

import errno
import os
import stat
from collections.abc import Hashable
from contextlib import AbstractContextManager, nullcontext, suppress

from knarr.cri_runtime.ptrace_isolation import confinement, long_paths, routes
from knarr.cri_runtime.ptrace_isolation.overlaps import Overlaps
from knarr.cri_runtime.ptrace_isolation.routes import DEEP_BYTES, RecordingWalk
from knarr.cri_runtime.ptrace_isolation.union import Mount, Node, Union
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.files import PROC, RECORDED, SHARED, File, Place
from knarr.cri_runtime.syscalls.handlers.arguments import AT_SYMLINK_NOFOLLOW
from knarr.cri_runtime.syscalls.model.credentials import FILE_SYSTEM, Credentials, require
from knarr.cri_runtime.syscalls.model.permissions import EXECUTE, FSETID, SEARCHES_ALL, may_access
from knarr.cri_runtime.syscalls.results import NewDescriptor
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import CWD, INT
from knarr.linux import owner_records
from knarr.linux.constants import AT_FDCWD, MS_RDONLY, O_PATH
from knarr.linux.layer_formats import layer_format

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.syscalls.files import Viewer

_OTHER_DEVICE = 1 << 62
"""A bit that the tracer sets in a reported inode number, to keep the numbers of different file systems apart.

The container sees all of its layers on one device, even if they are stored on different file systems.
"""
_DELETED = b" (deleted)"
"""The end of a link in /proc if the file has lost that name. It may still have other names."""
_DEEP_FILES_MAX = 20_000
_ELSEWHERE = Mount(b"", b"/", kind=SHARED)
"""A placeholder mount for files that have no path in the container, such as pipes."""
_NO_NAMES = frozenset((b"", b".", b".."))

type _Entries = dict[Hashable, Node]
type _Key = tuple[Hashable, bytes, bool]
"""What a whole lookup is cached by: its origin, its path, and whether a link at the end is followed."""


class UnionPaths:
    """Implements the protocol ``Paths`` on a :class:`Union`."""

    def __init__(self, union: Union) -> None:
        self.union = union
        self._layers = union.mounts[b""]
        self.root_device = (st := os.stat(self._layers.upper)).st_dev
        self._missing = Node(b"", _ELSEWHERE, b"", False, (), st)
        """What the cache holds for a path that leads to no file."""
        self.overlaps = Overlaps(union.mounts.values())
        # If a directory is mounted twice, the tracer may not know through which mount a file was opened. To be safe, a
        # read-only mount takes precedence over a writable one. Otherwise the first does, such as /dev/null itself.
        mounts = sorted(union.mounts.values(), key=lambda mount: not mount.is_readonly)
        self._sources = {host: mount for mount in reversed(mounts) for host in (mount.upper, *mount.lowers) if host}
        self._pinned = [mount for mount in reversed(mounts) if mount.is_pinned]
        # A directory that has hidden one of the image is removed by way of the workspace, and may still be open.
        self._sources |= {mount.workspace.directory: mount for mount in mounts if mount.workspace}
        self.removed = Mount(b"", b"", (b"/",))
        """A placeholder mount for files of the image that the container has removed but still has open."""
        self.removed.device = union.mounts[b""].device
        self._deep: dict[tuple[int, int], Node] = {}
        """Each open file whose host path may be too long for /proc, or else its directory, by device and inode."""

    def descriptor(self, thread: Thread, fd: int, who: Credentials | None = None) -> LayerFile:
        try:
            node = self.node_behind(_link_of(thread, fd), thread)
        except FileNotFoundError:
            raise OSError(errno.EBADF, "no such descriptor") from None
        return LayerFile(node, self, thread, who or thread.credentials)

    def find(
        self, thread: Thread, dirfd: int, path: bytes, follows: bool = True, who: Credentials | None = None
    ) -> File:
        who = who or thread.credentials
        origin = self._origin(thread, dirfd, path, who)
        key = origin, path, follows
        entries = self.union.directories.current()
        if (node := entries.get(key)) is None:
            if found := self._by_route(thread, entries, origin, path, follows, who):
                parent, name, node = found
                if parent.mount is self._layers:
                    self._remember(key, parent, name, node)
            else:
                node = self._find_by_walk(thread, dirfd, key, who)
        if node is None or node is self._missing:
            raise OSError(errno.ENOENT, "no such file")
        return LayerFile(node, self, thread, who)

    def _find_by_walk(self, thread: Thread, dirfd: int, key: _Key, who: Credentials) -> Node | None:
        origin, path, follows = key
        walk = RecordingWalk(lambda: self._root(thread, who), self._layers)
        node = None
        with suppress(FileNotFoundError):
            file = self._walk(walk, thread, dirfd, origin, path, follows or path.endswith(b"/"), who).existing()
            assert isinstance(file, LayerFile)
            node = file.node
        if origin and walk.parent:
            self._remember(key, walk.parent, walk.name, node)
        return node

    def _remember(self, key: _Key, parent: Node, name: bytes, node: Node | None) -> None:
        """Cache the result of a lookup in the root file system, unless it can change without clearing the cache."""
        if node:
            if self._is_constant(node, parent):
                self.union.directories.put(key, node)
        # The source of a bind mount may have been removed from the host, and may come back.
        elif not parent.in_upper and parent.path + b"/" + name not in self.union.mounts:
            self.union.directories.put(key, self._missing)

    def peek(self, *_: object) -> None:
        """There is no shortcut, because the kernel cannot resolve a path in the merged tree."""

    def locate(
        self,
        thread: Thread,
        dirfd: int,
        path: bytes,
        follows: bool = False,
        root: LayerFile | None = None,
        who: Credentials | None = None,
    ) -> Place:
        who = who or thread.credentials
        if root:
            return RecordingWalk(lambda: root, self._layers).run(root, path, follows)
        origin = self._origin(thread, dirfd, path, who)
        if found := self._by_route(thread, self.union.directories.current(), origin, path, follows, who):
            parent, name, node = found
            file = LayerFile(node, self, thread, who) if node else None
            return Place(LayerFile(parent, self, thread, who), name, file, False)
        walk = RecordingWalk(lambda: self._root(thread, who), self._layers)
        return self._walk(walk, thread, dirfd, origin, path, follows, who)

    def _origin(self, thread: Thread, dirfd: int, path: bytes, who: Credentials) -> Hashable:
        """Return everything but the path that determines the result of a lookup, or None if it must not be cached.

        The kernel is asked each time where a relative path starts, so the tracer need not see chdir(2) or dup(2).
        """
        # Even root's ID matters, because no capability lets it follow another user's link in a sticky directory.
        groups = None if who.effective & SEARCHES_ALL else (who.gids[FILE_SYSTEM], who.groups)
        start: bytes | None = None
        used: object = None
        if path[:1] != b"/":
            try:
                start = os.readlink(link := _link_of(thread, dirfd))
                used = self.overlaps.mounts and self.mount_behind(link, thread)
            except OSError:  # the walk finds the right error
                return None
            if start.endswith(_DELETED):
                return None
        return who.uids[FILE_SYSTEM], groups, thread.directories.root, start, used or None

    def _by_route(
        self, thread: Thread, entries: _Entries, origin: Hashable, path: bytes, follows: bool, who: Credentials
    ) -> tuple[Node, bytes, Node | None] | None:
        """Return a path's directory, last name and file, or None if the whole path must be walked."""
        parents, slash, name = path.rpartition(b"/")
        parent = None if name in _NO_NAMES else entries.get((origin, parents + slash))
        if parent and parent.way:
            parent = routes.follow(parent, lambda step: may_access(who, LayerFile(step, self, thread, who), EXECUTE))
        if parent is None:
            return None
        node = self.union.child(parent, name)
        return None if node and follows and stat.S_ISLNK(node.st.st_mode) else (parent, name, node)

    def _walk(
        self,
        walk: RecordingWalk,
        thread: Thread,
        dirfd: int,
        origin: Hashable,
        path: bytes,
        follows: bool,
        who: Credentials,
    ) -> Place:
        """Resolve a path one name at a time, and remember the route to its directory."""
        require(path, errno.ENOENT)
        start = self._root(thread, who) if path.startswith(b"/") else self.descriptor(thread, dirfd, who)
        # Refuse to start from a directory outside the container. The thread may have received a descriptor of such a
        # directory from another process.
        require(start.node.mount is not _ELSEWHERE, errno.ENOTDIR)
        # A pinned source may be renamed, and another thread may have just changed the working directory.
        if start.node.mount.is_pinned or not start.st.st_nlink or origin != self._origin(thread, dirfd, path, who):
            walk.way = None
        parents, slash, name = path.rpartition(b"/")
        if name in _NO_NAMES:
            return walk.run(start, path, follows)
        directory = walk.run(start, parents + slash + b".", False).directory
        assert isinstance(directory, LayerFile)
        if origin and walk.way is not None:
            self.union.directories.put((origin, parents + slash), routes.end_at(directory.node, walk.way))
        return walk.run(directory, name, follows)

    def _is_constant(self, node: Node, parent: Node | None = None) -> bool:
        """Return whether every change of a file clears the cache. ``parent`` is its directory, if that is known."""
        if node.in_upper or node.mount is not self._layers:
            return False
        return stat.S_ISDIR(node.st.st_mode) or not (parent or self.union.parent_of(node)).in_upper

    def _root(self, thread: Thread, who: Credentials) -> LayerFile:
        node = self.union.at(thread.directories.root)
        if node is None:
            raise OSError(errno.ENOENT, "the root directory has been removed")
        return LayerFile(node, self, thread, who)

    def forget_directories(self) -> None:
        self.union.directories.clear()

    def change_root(self, directory: LayerFile) -> int:
        directory.thread.directories.root = directory.node.path
        return 0

    def getcwd(self, thread: Thread, address: int, size: int, *_: int) -> int:
        node = self.descriptor(thread, CWD).node
        require(node.st.st_nlink and self.union.at(node.path), errno.ENOENT)
        path = (b"" if _is_below_root(thread, node.path) else b"(unreachable)") + _shown(thread, node.path) + b"\0"
        require(len(path) <= memory.PATH_MAX, errno.ENAMETOOLONG)
        require(len(path) <= size, errno.ERANGE)
        memory.write(thread.tid, address, path)
        return len(path)

    def umask(self, thread: Thread, mask: int, *_: int) -> int:
        old, thread.directories.umask = thread.directories.umask, mask & 0o777
        return old

    def shown(self, thread: Thread, host: bytes, used: Mount | None = None) -> bytes:
        """Return the name that /proc must show to a thread for an open file with this host path."""
        if (found := self.path_of(host, used)) is None:
            return host
        path, _, in_upper = found
        node = None if in_upper else self.union.at(path)
        is_removed = not (in_upper or (node and self._is_behind(node, host)))
        return _shown(thread, path) + (_DELETED if is_removed else b"")

    def _is_behind(self, node: Node, host: bytes) -> bool:
        if node.host == host or host in node.lowers or self.union.copies.get(host) == node.st.st_ino:
            return True
        # The host path of a deep file may have been shortened.
        return len(node.path) > DEEP_BYTES and os.path.lexists(host) and os.path.samestat(node.st, os.lstat(host))

    def path_of(self, host: bytes, used: Mount | None = None) -> tuple[bytes, Mount, bool] | None:
        """Translate a host path into a path in the container.

        Also return the mount that contains the file, and whether the file is in that mount's writable layer. ``used``
        is the bind mount through which the file was opened, if that is known.
        """
        if used and (host + b"/").startswith((source := used.current_source().rstrip(b"/")) + b"/"):
            return used.target + host[len(source) :].rstrip(b"/"), used, True
        sources = self._sources
        if self._pinned:
            sources = {mount.current_source(): mount for mount in self._pinned} | sources
        prefix = host
        while prefix.startswith(b"/"):
            if mount := sources.get(prefix):
                return mount.target + host[len(prefix) :], mount, prefix not in mount.lowers
            prefix = prefix.rpartition(b"/")[0]
        return None

    def mount_behind(self, link: bytes, owner: Thread) -> Mount | None:
        """Return the mount through which ``owner`` has opened the file of a link in /proc, if mounts overlap there."""
        if not self.overlaps.mounts:
            return None
        name = link.rpartition(b"/")[2]
        if name == b"cwd":
            mount = self.union.mounts.get(owner.directories.working_mount)
            return mount if mount in self.overlaps.mounts else None
        return self.overlaps.find(os.stat(link), (owner.identity.pid, int(name))) if name.isdigit() else None

    def node_behind(self, link: bytes, owner: Thread | None = None) -> Node:
        """Return the file to which a link such as /proc/PID/fd/1 leads. ``owner`` is the thread that has the link."""
        try:
            host = os.readlink(link)
        except OSError as err:
            if err.errno != errno.ENAMETOOLONG:
                raise
            return self._deep_node_behind(link)
        used = self.mount_behind(link, owner) if owner and self.overlaps.mounts else None
        key = (host,)
        if not used and (known := self.union.directories.current().get(key)):
            return known
        st = os.stat(link)
        if (found := self.path_of(host, used)) is None:
            return Node(host, _ELSEWHERE, link, True, (), st)
        path, mount, in_upper = found
        is_directory = stat.S_ISDIR(st.st_mode)
        if in_upper and not (is_directory and mount.lowers and st.st_nlink):
            return Node(path, mount, host if st.st_nlink and not host.endswith(_DELETED) else link, True, (), st)
        node = self.union.at(path)
        if node and self._is_behind(node, host):
            if node.host == host and self._is_constant(node):
                self.union.directories.put(key, node)
            return node
        return Node(path, self.removed, b"", False, (host,), st)

    def note_if_deep(self, node: Node, st: os.stat_result) -> None:
        """Remember where a file that is being opened is, if needed. For a new file, ``node`` is its directory."""
        if len(node.path) > DEEP_BYTES:
            if len(self._deep) > _DEEP_FILES_MAX:
                del self._deep[next(iter(self._deep))]
            self._deep[st.st_dev, st.st_ino] = node

    def _deep_node_behind(self, link: bytes) -> Node:
        with suppress(NotADirectoryError, FileNotFoundError):
            if (found := self.path_of(long_paths.path_of_directory(link))) and (node := self.union.at(found[0])):
                return node
        st = os.stat(link)
        if (node := self._deep.get((st.st_dev, st.st_ino))) is None:
            return Node(link, _ELSEWHERE, link, True, (), st)
        return Node(node.path, node.mount, link, True, (), st) if node.in_upper else node


def _link_of(thread: Thread, fd: int) -> bytes:
    """Return the link in /proc for a thread's descriptor, or for its working directory if ``fd`` is CWD."""
    fd &= INT
    return b"/proc/%d/cwd" % thread.tid if fd == CWD else b"/proc/%d/fd/%d" % (thread.tid, fd)


def _shown(thread: Thread, path: bytes) -> bytes:
    """Convert a path in the container to the path that a thread sees. The two differ only after chroot(2)."""
    return (path.removeprefix(thread.directories.root) if _is_below_root(thread, path) else path) or b"/"


def _is_below_root(thread: Thread, path: bytes) -> bool:
    return (path + b"/").startswith(thread.directories.root + b"/")


def _link(process: Thread, name: bytes, host: bytes) -> bytes:
    """Return the link on the host that leads to the right file, for the link ``name`` of a process at ``host``."""
    return process.program.path if name == b"exe" and process.program else host


class LayerFile(File):
    """A file in a container's file tree. The tracer opens the file only when it needs a descriptor."""

    __slots__ = ("_opened", "_paths", "node")
    thread: Thread

    def __init__(self, node: Node, paths: UnionPaths, thread: Thread, who: Credentials) -> None:
        self.node = node
        self.thread = thread
        self.who = who
        self.st = node.st
        self.mode = node.st.st_mode
        self._paths = paths
        self._record = None
        self._opened: NewDescriptor | None = None

    def _other(self, node: Node) -> LayerFile:
        return LayerFile(node, self._paths, self.thread, self.who)

    @property
    def fd(self) -> int:
        if self._opened is None:
            flags = O_PATH | (os.O_NOFOLLOW if stat.S_ISLNK(self.mode) else 0)
            self._opened = NewDescriptor(os.open(self.node.host, flags), flags)
        return self._opened.fd

    @property
    def path(self) -> str:
        return str(self.fd) if stat.S_ISLNK(self.mode) else os.fsdecode(self.node.host)

    def for_stat(self) -> tuple[int, bytes, int]:
        return AT_FDCWD, self.node.host, AT_SYMLINK_NOFOLLOW if stat.S_ISLNK(self.mode) else 0

    @property
    def known_status(self) -> bytes:
        return self.node.status

    def note_status(self, status: bytes) -> None:
        if not self.node.in_upper and self.kind == RECORDED:
            self.node.status = status

    @property
    def kind(self) -> str:
        return self.node.mount.kind

    @property
    def mount_flags(self) -> int:
        mount = self.node.mount
        is_readonly = mount.is_readonly and mount is not self._paths.removed
        return mount.flags | (MS_RDONLY if is_readonly else 0) | (0 if mount.device else super().mount_flags)

    @property
    def identity(self) -> tuple[int, int] | None:
        node = self.node
        if not node.mount.device:
            return None
        # A file that was copied to the writable layer keeps the inode number of its original, because programs that
        # walk a tree check that the inode numbers of directories do not change.
        is_in_layer = node.in_upper and node.mount.lowers
        st = self._paths.union.originals.get(node.st.st_ino, node.st) if is_in_layer else node.st
        return node.mount.device, st.st_ino if st.st_dev == self._paths.root_device else st.st_ino | _OTHER_DEVICE

    @property
    def is_passable(self) -> bool:
        return self.node.mount is self._paths.union.mounts[b""] and super().is_passable  # other routes are checked

    @property
    def may_be_replaced(self) -> bool:
        return self.node.in_upper

    @property
    def is_top_of_proc(self) -> bool:
        return self.node.path == self.node.mount.target  # gVisor gives that directory no fixed inode number

    def location(self) -> str:
        return os.fsdecode(self.node.path)

    def child(self, name: bytes) -> LayerFile | None:
        parent, union = self.node, self._paths.union
        if name == b"..":
            return self._other(union.parent_of(parent))
        if parent.mount.kind == PROC and self.is_top_of_proc and name.isdigit():
            if (process := self.thread.relative(int(name))) is None:
                return None
            name = b"%d" % process.tid
        node = union.child(parent, name)
        return LayerFile(node, self._paths, self.thread, self.who) if node else None

    def process(self) -> Thread:
        """Return the thread that this file under /proc/PID describes, if the caller may inspect that thread."""
        process = self.thread.relative(self.process_id())
        if process is None:
            raise OSError(errno.ENOENT, "no such process")
        self.check_inspection(process)
        return process

    def _read_target(self) -> bytes:
        parent, _, name = self.node.path.rpartition(b"/")
        if self.kind != PROC or parent == self.node.mount.target:
            return owner_records.read_link(self.node.host)
        process = self.process()
        if name == b"root":
            return _shown(self.thread, process.directories.root)
        link = _link(process, name, self.node.host)
        return self._paths.shown(self.thread, os.readlink(link), self._paths.mount_behind(link, process))

    def jump(self, name: bytes) -> LayerFile:
        process = self.process()
        if name == b"root":
            node = self._paths.union.at(process.directories.root)
        else:
            node = self._paths.node_behind(_link(process, name, self.node.host + b"/" + name), process)
        if node is None or (node.mount is _ELSEWHERE and stat.S_ISDIR(node.st.st_mode)):
            raise OSError(errno.ENOENT, "the file is not in the container")
        return self._other(node)

    def is_in_mount_of(self, other: LayerFile) -> bool:
        return self.node.mount is other.node.mount

    def writable(self, is_emptied: bool = False) -> LayerFile:
        require(self.kind != PROC or self.thread.relative(self.process_id()), errno.EROFS)  # a setting of the host
        if self.node.in_upper and not self.node.mount.is_readonly:
            return self
        file = self._other(self._paths.union.writable(self.node, is_emptied))
        file._record, file.mode = self._record, self.mode
        return file

    def open_inside(self, new: bytes | None) -> int:
        return confinement.open_inside(self.node.mount, new or self.node.host, None if new else self.st)

    def drop_privileges(self) -> None:
        if not stat.S_ISREG(self.mode):
            return
        with suppress(OSError):  # the file has no capabilities
            os.removexattr(self.path, layer_format().capability_xattr)
        # On a node with real owners, the kernel keeps these bits, because the container really has CAP_FSETID.
        cleared = self.mode & (stat.S_ISUID | (stat.S_ISGID if self.mode & stat.S_IXGRP else 0))
        if cleared and layer_format().has_real_owners and not self.who.effective & FSETID:
            os.chmod(self.path, stat.S_IMODE(self.st.st_mode) & ~cleared)

    def note_entered(self) -> None:
        self.thread.directories.working_mount = self.node.mount.target

    def note_created(self, fd: int) -> None:
        if self.node.mount in self._paths.overlaps.mounts:
            self._paths.overlaps.note(self.node.mount, os.fstat(fd))
        if len(self.node.path) > DEEP_BYTES:
            self._paths.note_if_deep(self.node, os.fstat(fd))

    def mode_on_disk(self, mode: int) -> int:
        return owner_records.usable_mode(mode) if self.node.mount.has_records else mode

    def masked(self, mode: int) -> int:
        return mode & ~self.thread.directories.umask

    def is_direct(self, name: bytes) -> bool:
        return len(self.node.path) <= DEEP_BYTES and (name == b"." or self._paths.union.is_direct(self.node, name))

    def creating(self, creator: Viewer, name: bytes, has_steps: bool) -> AbstractContextManager[bytes]:
        if self.node.mount.tmpfs:
            self.node.mount.tmpfs.expect_writes()
        if name == b".":  # O_TMPFILE
            return nullcontext(self.writable().node.upper)
        return self._paths.union.creating(self.node, name, has_steps)
