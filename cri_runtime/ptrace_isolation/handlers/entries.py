"""Handles the system calls that list, create, remove and rename directory entries."""

import errno
import os
import stat
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from knarr.cri_runtime.id_emulation import memory
from knarr.cri_runtime.id_emulation.handlers import entries as shared
from knarr.cri_runtime.id_emulation.handlers.arguments import AT_SYMLINK_NOFOLLOW, Changing, file_at, place_at
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import require
from knarr.cri_runtime.id_emulation.mounts import PROC, VOLUME
from knarr.cri_runtime.id_emulation.paths import INT, Place
from knarr.cri_runtime.ptrace_isolation.scratch import Steps
from knarr.cri_runtime.ptrace_isolation.tracee import LayerFile, Tracee, layer_file
from knarr.cri_runtime.ptrace_isolation.union import Node
from knarr.cri_runtime.ptrace_isolation.workspace import RENAME_EXCHANGE, RENAME_NOREPLACE, discard
from knarr.linux import owner_records, procfs
from knarr.linux.constants import AT_EMPTY_PATH, AT_FDCWD, O_PATH
from knarr.linux.libc import syscall
from knarr.linux.paths import Held

_DOTS = (b".", b"..")
_ENTRY = struct.Struct("=QqHB")
"""The layout of ``struct linux_dirent64``, without the file name at its end."""
_DT_UNKNOWN, _DT_DIR, _DT_REG, _DT_LNK = 0, 4, 8, 10


class Creation:
    """A file that a thread is about to create. The constructor checks the thread's permissions."""

    def __init__(self, thread: Tracee, place: Place, mode: int) -> None:
        require(place.file is None, errno.EEXIST)
        require(stat.S_ISDIR(mode) or not place.has_slash, errno.ENOENT)
        directory = layer_file(place.directory)
        with Changing(directory):
            self._owner, mode = permissions.new_file(thread.credentials, directory, mode)
        require(directory.kind != PROC, errno.ENOENT)
        self.mode = mode if stat.S_ISLNK(mode) else mode & ~thread.directories.umask
        self.mode_on_disk = owner_records.usable_mode(self.mode) if directory.keeps_owner else self.mode
        is_plain = self._owner == owner_records.ROOT and directory.kind != VOLUME and self.mode_on_disk == self.mode
        self.needs_record = directory.keeps_owner and not is_plain
        self._union, self._parent, self._name = thread.mounts.union, directory.node, place.name
        self._inherits_setgid = stat.S_ISDIR(mode) and directory.mode & stat.S_ISGID
        self.host = self._union.writable(self._parent).upper + b"/" + place.name

    @contextmanager
    def staged(self, has_steps: bool = True) -> Iterator[bytes]:
        """Yield the host path at which the caller must create the file, and then store the file's emulated owner."""
        with self._union.creating(self._parent, self._name, has_steps and self.needs_record) as host:
            yield host
            if self._inherits_setgid and host != self.host:
                os.chmod(host, stat.S_IMODE(self.mode_on_disk) | stat.S_ISGID)
            if self.needs_record:
                with Held(os.open(host, O_PATH | os.O_NOFOLLOW)) as fd:
                    try:
                        self.record(str(fd))
                    except OSError:  # the disk is full, so remove the file instead of leaving it with the wrong owner
                        discard(host)
                        raise

    def run(self, make: Callable[[bytes, int], object]) -> int:
        """Create the file by calling ``make`` with the host path and the mode."""
        with self.staged() as host:
            make(host, self.mode_on_disk)
        return 0

    def record(self, path: str) -> None:
        """Store the emulated owner of the file, which now exists at ``path``."""
        if self.needs_record:
            mode = None if self.mode == self.mode_on_disk else self.mode
            owner_records.write(path, os.stat(path), self._owner, mode=mode)


def mkdirat(thread: Tracee, dirfd: int, path: int, mode: int, *_: int) -> int:
    return Creation(thread, place_at(thread, dirfd, path), stat.S_IFDIR | mode & 0o1777).run(os.mkdir)


def mknodat(thread: Tracee, dirfd: int, path: int, mode: int, *_: int) -> int:
    place = place_at(thread, dirfd, path)
    kind = stat.S_IFMT(mode & 0xFFFF) or stat.S_IFREG
    if kind not in (stat.S_IFREG, stat.S_IFIFO, stat.S_IFSOCK):
        require(kind in (stat.S_IFCHR, stat.S_IFBLK, stat.S_IFDIR), errno.EINVAL)
        require(place.file is None, errno.EEXIST)
        permissions.new_file(thread.credentials, place.directory, 0)
        raise OSError(errno.EPERM, "devices cannot be created")
    return Creation(thread, place, kind | mode & 0o7777).run(os.mknod)


def symlinkat(thread: Tracee, target: int, dirfd: int, path: int, *_: int) -> int:
    text = memory.read_string(thread.tid, target)
    require(text, errno.ENOENT)
    return Creation(thread, place_at(thread, dirfd, path), stat.S_IFLNK).run(lambda host, _: os.symlink(text, host))


def linkat(thread: Tracee, old_dirfd: int, old: int, dirfd: int, path: int, flags: int, *_: int) -> int:
    require(not flags & INT & ~(AT_EMPTY_PATH | shared.AT_SYMLINK_FOLLOW), errno.EINVAL)
    shared.linkat(thread, old_dirfd, old, dirfd, path, flags)
    lookup = flags & AT_EMPTY_PATH | (0 if flags & shared.AT_SYMLINK_FOLLOW else AT_SYMLINK_NOFOLLOW)
    file = layer_file(file_at(thread, old_dirfd, old, lookup))
    place = place_at(thread, dirfd, path)
    require(place.file is None, errno.EEXIST)
    require(not place.has_slash, errno.ENOENT)
    require(not place.directory.is_readonly, errno.EROFS)
    require(file.is_in_mount_of(place.directory), errno.EXDEV)
    require(not stat.S_ISDIR(file.mode))
    source = file.writable().node.host
    with thread.mounts.union.creating(layer_file(place.directory).node, place.name) as host:
        syscall("linkat", AT_FDCWD, source, AT_FDCWD, host, 0 if stat.S_ISLNK(file.mode) else shared.AT_SYMLINK_FOLLOW)
    return 0


def unlinkat(thread: Tracee, dirfd: int, path: int, flags: int, *_: int) -> int:
    require(not flags & INT & ~shared.AT_REMOVEDIR, errno.EINVAL)
    shared.unlinkat(thread, dirfd, path, flags)
    place = place_at(thread, dirfd, path)
    removes_directory = flags & shared.AT_REMOVEDIR
    if removes_directory and place.name in _DOTS:
        raise OSError(errno.EINVAL if place.name == b"." else errno.ENOTEMPTY, "not a name")
    require(not place.directory.is_readonly, errno.EROFS)
    file = layer_file(place.existing())
    require(stat.S_ISDIR(file.mode) == bool(removes_directory), errno.ENOTDIR if removes_directory else errno.EISDIR)
    thread.mounts.union.remove(layer_file(place.directory).node, place.name, file.node)
    return 0


def renameat(thread: Tracee, old_dirfd: int, old_path: int, dirfd: int, path: int, flags: int, *_: int) -> int:
    flags &= INT
    require(flags in (0, RENAME_NOREPLACE, RENAME_EXCHANGE), errno.EINVAL)
    shared.renameat(thread, old_dirfd, old_path, dirfd, path, flags)
    old, new = place_at(thread, old_dirfd, old_path), place_at(thread, dirfd, path)
    require(old.directory.is_in_mount_of(new.directory), errno.EXDEV)
    require(old.name not in _DOTS and new.name not in _DOTS, errno.EBUSY)
    require(not old.directory.is_readonly, errno.EROFS)
    source = layer_file(old.existing()).node
    parent = layer_file(new.directory).node
    target = layer_file(new.file).node if new.file else None
    require(not (target and flags & RENAME_NOREPLACE), errno.EEXIST)
    require(target or not flags & RENAME_EXCHANGE, errno.ENOENT)
    is_directory = stat.S_ISDIR(source.st.st_mode)
    require(is_directory or not new.has_slash, errno.ENOTDIR)
    require(not (parent.path + b"/").startswith(source.path + b"/"), errno.EINVAL)
    if target and os.path.samestat(source.st, target.st):
        return 0
    if target and not flags & RENAME_EXCHANGE:
        require(is_directory == stat.S_ISDIR(target.st.st_mode), errno.ENOTDIR if is_directory else errno.EISDIR)
    thread.mounts.union.rename(layer_file(old.directory).node, source, parent, new.name, target, flags)
    return 0


# --- listing


def getdents(thread: Tracee, fd: int, address: int, size: int, *_: int) -> Steps | None:
    directory = thread.descriptor(fd)
    node = directory.node
    is_process_list = node.mount.kind == PROC and node.path == node.mount.target
    if stat.S_ISDIR(directory.mode) and (node.lowers or is_process_list or node.mount.shows):
        return _list(thread, directory, fd & INT, address, size & INT)
    return None


def _list(thread: Tracee, directory: LayerFile, fd: int, address: int, size: int) -> Steps:
    """Handle getdents64(2) for a directory that is merged from several layers, or for /proc.

    The kernel would list only one layer of a merged directory, and would list all of the host's processes in /proc. The
    descriptor's file offset is used to store the index of the next entry.
    """
    listings = thread.mounts.listings
    key = thread.identity.pid, fd
    # Read the file offset from fdinfo. Under gVisor, fdinfo has no "pos" field, so fall back to lseek(2).
    position = procfs.status(thread.tid, f"fdinfo/{fd}").get("pos")
    first = last = int(position) if position else (yield "lseek", fd, 0, os.SEEK_CUR)
    require(first >= 0, -first)
    if not first or key not in listings:
        listings[key] = _encode(thread, directory.node)
    listing = listings[key]
    while last < len(listing) and (size := size - len(listing[last])) >= 0:
        last += 1
    if first >= len(listing):
        del listings[key]
        return 0
    require(last > first, errno.EINVAL)
    data = b"".join(listing[first:last])
    memory.write(thread.tid, address, data)
    result = yield "lseek", fd, last, os.SEEK_SET
    return len(data) if result >= 0 else result


def _encode(thread: Tracee, node: Node) -> list[bytes]:
    rows = [(name, node.st.st_ino, _DT_DIR) for name in _DOTS]
    for name, entry in thread.mounts.union.entries(node).items():
        if node.mount.kind == PROC and name.isdigit() and int(name) not in thread.table.traced:
            continue
        if entry.is_symlink():
            kind = _DT_LNK
        else:
            kind = _DT_DIR if entry.is_dir() else _DT_REG if entry.is_file() else _DT_UNKNOWN
        rows.append((name, entry.inode(), kind))
    encoded = []
    for index, (name, inode, kind) in enumerate(rows, start=1):
        size = _ENTRY.size + len(name) + 8 & ~7
        encoded.append((_ENTRY.pack(inode, index, size, kind) + name).ljust(size, b"\0"))
    return encoded
