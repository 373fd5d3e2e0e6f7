"""Finishes the system calls on files for a container without namespaces, mostly by rewriting their paths."""

import errno
import os
import stat
import sys
from contextlib import suppress

from knarr.cri_runtime.ptrace_isolation import cgroup_files, container_files, handover, programs, space, terminals
from knarr.cri_runtime.ptrace_isolation.handover import WRITING
from knarr.cri_runtime.ptrace_isolation.listing import Listings
from knarr.cri_runtime.ptrace_isolation.long_paths import inside
from knarr.cri_runtime.ptrace_isolation.open_originals import OpenOriginals
from knarr.cri_runtime.ptrace_isolation.paths import LayerFile, UnionPaths
from knarr.cri_runtime.ptrace_isolation.proc_views import ProcViews
from knarr.cri_runtime.ptrace_isolation.watches import Watches
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.files import OWNED, PROC
from knarr.cri_runtime.syscalls.handlers.entries import AT_SYMLINK_FOLLOW
from knarr.cri_runtime.syscalls.handlers.status import IN_DONT_FOLLOW
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.proc_files import open_text
from knarr.cri_runtime.syscalls.results import NewDescriptor, Result, Steps, require_free_descriptor
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.linux.constants import AT_FDCWD, MS_NOEXEC, O_PATH
from knarr.linux.layer_formats import layer_format
from knarr.linux.libc import syscall

_MULTIPLEXER, _TIOCGPTN = os.makedev(5, 2), 0x80045430
"""The device number of /dev/ptmx, and the request that returns the number of the terminal behind it."""


class UnionFiles:
    """Implements the protocol ``Files``."""

    def __init__(
        self,
        paths: UnionPaths,
        listings: Listings,
        originals: OpenOriginals,
        views: ProcViews,
        cgroup: cgroup_files.CgroupFiles,
        watches: Watches,
    ) -> None:
        self._paths = paths
        self._union = paths.union
        self._listings = listings
        self._originals = originals
        self._views = views
        self._cgroup = cgroup
        self._watches = watches
        self._is_watched = False
        """Whether the container has ever watched a file with inotify."""
        self.terminals = terminals.Terminals()
        container_files.hide_foreign_terminals(paths.union, self.terminals)

    def forward(self, thread: Thread, call: str, *args: int | bytes | LayerFile) -> int | Steps:
        if thread.is_notifying:  # fchmodat(2) and utimensat(2) have the same effect if the tracer calls them
            return syscall(call, *(arg.node.host if isinstance(arg, LayerFile) else arg for arg in args))
        return self._inject(thread, call, *args)

    def _inject(self, thread: Thread, call: str, *args: int | bytes | LayerFile) -> Steps:
        put = thread.scratch.put
        words = [arg if isinstance(arg, int) else put(arg if isinstance(arg, bytes) else arg.node.host) for arg in args]
        return (yield call, *words)

    def open(self, file: LayerFile, flags: int) -> Result:
        if file.node.mount in self._paths.overlaps.mounts:
            self._paths.overlaps.note(file.node.mount, file.st)
        is_regular = stat.S_ISREG(file.mode) and not flags & O_PATH
        if is_regular and flags & WRITING:
            require(not programs.is_running(file), errno.ETXTBSY)
            if is_emptied := bool(flags & os.O_TRUNC) and not file.node.in_upper:
                require_free_descriptor(file.thread.tid)  # a call that fails must not empty the file
            file = file.writable(is_emptied)
        self._paths.note_if_deep(file.node, file.st)
        if is_regular:
            if flags & WRITING:
                # The kernel would clear the file's privileges at the first write, which the tracer does not see.
                file.drop_privileges()
                _expect_writes(file)
            elif file.kind == PROC and (text := self._views.read(file)) is not None:
                return open_text(text, flags)
            elif file.node.path.startswith(cgroup_files.TOP) and (own := self._cgroup.open(file.node, flags)):
                return own
            elif not file.node.in_upper:
                return self._open_original(file, flags & ~os.O_CREAT)
        plain = flags & ~(0 if stat.S_ISLNK(file.mode) else os.O_NOFOLLOW) & ~os.O_CREAT
        is_noted = stat.S_ISDIR(file.mode) and file.node.mount in self._paths.overlaps.mounts
        if not is_noted and (new := self._open_here(file, file.node.host, plain)):
            return new
        if is_regular and flags & os.O_CREAT:  # this must succeed even if another thread removes the file meanwhile
            return NewDescriptor(os.open(file.node.host, O_PATH), flags)
        steps = self._inject(file.thread, "openat", AT_FDCWD, file, plain, 0)
        if is_noted:
            return self._note_mount(file, steps, is_directory=True)
        return self._add_terminal(file.thread, steps) if file.st.st_rdev == _MULTIPLEXER else steps

    def _open_original(self, file: LayerFile, flags: int) -> Result:
        self._originals.note(file.node)
        if new := self._open_here(file, file.node.host, flags):
            return new
        opening = self._inject(file.thread, "openat", AT_FDCWD, file, flags, 0)
        return self._originals.open(file.thread, file.node, opening)

    def _open_here(self, place: LayerFile, host: bytes, flags: int, mode: int = 0) -> NewDescriptor | None:
        """Open ``host`` in the tracer if that is possible. ``place`` is that file, or the directory of a new file."""
        if not handover.may_open(place.thread, place.node.host, place.st, flags):
            return None
        if flags & (os.O_CREAT | os.O_TRUNC) and not place.st.st_rdev:  # a call that fails must change nothing
            require_free_descriptor(place.thread.tid)
        return handover.open_for(host, flags, mode, self._is_watched)

    def _note_mount(self, place: LayerFile, opening: Steps, is_directory: bool) -> Steps:
        """Record that the new descriptor belongs to the mount of ``place``.

        A directory is recorded with its descriptor's number, because a program may walk two mounts side by side.
        """
        thread = place.thread
        if (fd := (yield from opening)) >= 0:
            with suppress(FileNotFoundError):  # another thread has already closed the descriptor
                st = os.stat(b"/proc/%d/fd/%d" % (thread.tid, fd))
                self._paths.overlaps.note(place.node.mount, st, (thread.identity.pid, fd) if is_directory else ())
        return fd

    def _add_terminal(self, thread: Thread, opening: Steps) -> Steps:
        if (fd := (yield from opening)) >= 0:
            address = thread.scratch.put(bytes(4))
            if (yield "ioctl", fd, _TIOCGPTN, address) == 0:
                number = int.from_bytes(memory.read(thread.tid, address, 4), sys.byteorder)
                self.terminals.add(b"%s/%d" % (terminals.DIRECTORY, number))
        return fd

    def create(self, directory: LayerFile, name: bytes, flags: int, mode: int) -> NewDescriptor | Steps:
        _expect_writes(directory)
        host = inside(directory.writable().node.upper) + name
        if new := self._open_here(directory, host, flags | os.O_NOFOLLOW | os.O_EXCL, mode):
            directory.note_created(new.fd)
            return new
        # If a symbolic link appears at this name in the meantime, the kernel would follow it on the host.
        steps = self._inject(directory.thread, "openat", AT_FDCWD, host, flags | os.O_NOFOLLOW, mode)
        overlaps = directory.node.mount in self._paths.overlaps.mounts
        return self._note_mount(directory, steps, is_directory=False) if overlaps else steps

    def make_regular(self, path: bytes, flags: int, mode: int) -> int:
        os.mknod(path, mode)  # unlike open(2), this shows no extra events to programs that watch the directory
        return os.open(path, O_PATH | os.O_NOFOLLOW)

    def adopt(self, directory: LayerFile, new: NewDescriptor) -> NewDescriptor:
        thread, flags = directory.thread, new.flags & ~handover.CREATING
        if handover.may_open(thread, directory.node.host, directory.st, new.flags) and (
            final := handover.open_for(b"%d" % new.fd, flags, 0, self._is_watched)
        ):
            final.undo = new.undo
            return final
        return new

    def remove(self, directory: LayerFile, name: bytes, file: LayerFile) -> int:
        self._union.remove(directory.node, name, file.node)
        return 0

    def rename(
        self,
        old_directory: LayerFile,
        file: LayerFile,
        directory: LayerFile,
        name: bytes,
        replaced: LayerFile | None,
        flags: int,
    ) -> int:
        new = replaced.node if replaced else None
        self._union.rename(old_directory.node, file.node, directory.node, name, new, flags)
        return 0

    def link(self, file: LayerFile, directory: LayerFile, name: bytes) -> int:
        source = file.writable().node.host
        with self._union.creating(directory.node, name) as host:
            syscall("linkat", AT_FDCWD, source, AT_FDCWD, host, 0 if stat.S_ISLNK(file.mode) else AT_SYMLINK_FOLLOW)
        return 0

    def execute(self, file: LayerFile, name: bytes, argv: int, envp: int) -> Steps:
        return programs.execute(file, name, argv, envp)

    def report_link(self, link: LayerFile, address: int, size: int) -> int:
        target = link.read_link()[:size]
        memory.write(link.thread.tid, address, target)
        return len(target)

    def report_usage(self, file: LayerFile, address: int) -> int:
        return space.report_usage(file, address)

    def watch(self, file: LayerFile, fd: int, mask: int) -> Steps:
        self._is_watched = True
        # Watch the file's copy in the writable layer, because that is where any later changes happen.
        if file.node.mount.lowers and not file.node.mount.is_readonly:
            file = file.writable()
            self._union.watched.add(file.node.upper)
        if not stat.S_ISLNK(file.mode):  # the host path of a pinned file is a link in /proc
            mask &= ~IN_DONT_FOLLOW
        node, steps = file.node, self._inject(file.thread, "inotify_add_watch", fd, file, mask)
        if not (node.lowers and node.in_upper and node.mount.workspace):
            return steps
        self._union.muted = self._watches.muted
        return self._watches.add(file.thread, fd, node.upper, steps, node.mount.workspace)

    def use_xattr(self, file: LayerFile, call: str, name: bytes, args: tuple[int, ...]) -> Steps:
        # ACLs are refused, because an ACL would change the file's mode on disk, and cannot refer to emulated users.
        require(not (name.startswith(b"system.posix_acl_") and file.keeps_owner and file.kind != OWNED), errno.ENOTSUP)
        if call != "getxattr":
            file = file.writable()
        # Only a file of the host can have real capabilities, because the container may not set them.
        if name == b"security.capability" and file.keeps_owner and name.decode() not in os.listxattr(file.path):
            name = layer_format().capability_xattr.encode()
        return self._inject(file.thread, f"l{call}" if stat.S_ISLNK(file.mode) else call, file, name, *args)

    def list(self, thread: Thread, call: str, fd: int, address: int, size: int, *_: int) -> Steps | None:
        """Handle "getdents" or "getdents64"."""
        return self._listings.read(thread, self._paths.descriptor(thread, fd).node, call, fd, address, size)

    def lock(self, thread: Thread, call: str, fd: int, *args: int) -> Steps | None:
        """Handle "flock", or "fcntl" with a command for locks."""
        return self._originals.lock(thread, call, fd, *args)

    def map_code(self, thread: Thread, _at: int, _length: int, _protection: int, _flags: int, fd: int, *_: int) -> None:
        """Handle mmap(2) with PROT_EXEC for a file."""
        require(not self._paths.descriptor(thread, fd).node.mount.flags & MS_NOEXEC)


def _expect_writes(file: LayerFile) -> None:
    if file.node.mount.tmpfs:
        file.node.mount.tmpfs.expect_writes()
