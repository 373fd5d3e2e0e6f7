"""Handles the system calls that inspect or change a file without opening it, as well as chdir, getcwd and chroot."""

import errno
import os
import stat

from knarr.cri_runtime.id_emulation import memory
from knarr.cri_runtime.id_emulation.handlers import attributes as shared
from knarr.cri_runtime.id_emulation.handlers import status
from knarr.cri_runtime.id_emulation.handlers.arguments import AT_SYMLINK_NOFOLLOW, DESCRIPTOR, file_at, opened_file_at
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import require
from knarr.cri_runtime.id_emulation.model.permissions import EXECUTE, READ, WRITE
from knarr.cri_runtime.id_emulation.mounts import PROC
from knarr.cri_runtime.id_emulation.paths import CWD, INT
from knarr.cri_runtime.ptrace_isolation.scratch import Steps
from knarr.cri_runtime.ptrace_isolation.tracee import LayerFile, Tracee, layer_file, read_link
from knarr.linux import owner_records
from knarr.linux.constants import AT_EMPTY_PATH, AT_FDCWD, MS_NOEXEC

IN_DONT_FOLLOW = 0x2000000


def _changeable(file: LayerFile) -> LayerFile:
    require(file.kind != PROC)
    return file.writable()


def faccessat(thread: Tracee, dirfd: int, path: int, requested: int, flags: int, *_: int) -> int:
    requested &= INT
    require(requested <= 0o7, errno.EINVAL)
    who = thread.credentials if flags & status.AT_EACCESS else thread.credentials.for_access()
    file = layer_file(file_at(thread, dirfd, path, flags, who))
    permissions.check_access(who, file, requested)
    if requested & WRITE and stat.S_IFMT(file.mode) in (stat.S_IFREG, stat.S_IFDIR):
        require(not file.is_readonly, errno.EROFS)
    require(not (requested & EXECUTE and stat.S_ISREG(file.mode) and file.node.mount.flags & MS_NOEXEC), errno.EACCES)
    require(file.keeps_owner or not requested or os.access(file.path, requested), errno.EACCES)
    return 0


def readlinkat(thread: Tracee, dirfd: int, path: int, address: int, size: int, *_: int) -> int:
    require(0 < size & INT < 2**31, errno.EINVAL)
    file = layer_file(file_at(thread, dirfd, path, AT_SYMLINK_NOFOLLOW | AT_EMPTY_PATH))
    require(stat.S_ISLNK(file.mode), errno.EINVAL if memory.read_string(thread.tid, path) else errno.ENOENT)
    target = read_link(file)[: size & INT]
    memory.write(thread.tid, address, target)
    return len(target)


def add_watch(thread: Tracee, fd: int, path: int, mask: int, *_: int) -> Steps:
    file = layer_file(file_at(thread, CWD, path, AT_SYMLINK_NOFOLLOW if mask & IN_DONT_FOLLOW else 0))
    permissions.check_access(thread.credentials, file, READ)
    # Watch the file's copy in the writable layer, because that is where any later changes happen.
    if not file.is_readonly:
        file = file.writable()
    return (yield "inotify_add_watch", fd, thread.scratch.put(file.node.host), mask)


def truncate(thread: Tracee, path: int, length: int, *_: int) -> Steps:
    status.truncate(thread, CWD, path)
    file = layer_file(file_at(thread, CWD, path))
    require(stat.S_ISREG(file.mode), errno.EISDIR if stat.S_ISDIR(file.mode) else errno.EINVAL)
    (file := _changeable(file)).drop_capabilities()
    return (yield "truncate", thread.scratch.put(file.node.host), length)


def fchmodat(thread: Tracee, dirfd: int, path: int, mode: int, flags: int, *_: int) -> int:
    if shared.fchmodat(thread, dirfd, path, mode, flags) is None:
        file = layer_file(file_at(thread, dirfd, path, flags))
        require(not stat.S_ISLNK(file.mode), errno.ENOTSUP)
        os.chmod(_changeable(file).path, mode & 0o7777)
    return 0


def set_times(thread: Tracee, dirfd: int, path: int, address: int, flags: int, layout: tuple[str, int]) -> Steps:
    if (result := shared.set_times(thread, dirfd, path, address, flags, layout)) is not None:
        return result
    file = _changeable(layer_file(opened_file_at(thread, dirfd, path or DESCRIPTOR, flags)))
    if address and layout != shared.TIMESPECS:
        numbers = (number for pair in shared.read_times(thread, address, *layout) for number in pair)
        address = thread.scratch.put(b"".join(number.to_bytes(8, "little", signed=True) for number in numbers))
    flags = AT_SYMLINK_NOFOLLOW if stat.S_ISLNK(file.mode) else 0
    return (yield "utimensat", AT_FDCWD, thread.scratch.put(file.node.host), address, flags)


def use_xattr(thread: Tracee, call: str, dirfd: int, path: int, flags: int, name: int, *more: int) -> Steps:
    """Handle a system call that reads, sets or removes an extended attribute.

    ``call`` is "getxattr", "setxattr" or "removexattr", even if the thread has called a variant such as fgetxattr(2).
    """
    requested = READ if call == "getxattr" else WRITE
    shared.use_xattr(thread, dirfd, path, flags, name, requested)
    file = layer_file(opened_file_at(thread, dirfd, path, flags))
    text = memory.read_string(thread.tid, name)
    # ACLs are refused, because an ACL would change the file's mode on disk, and cannot refer to emulated users.
    require(not (text.startswith(b"system.posix_acl_") and file.keeps_owner), errno.ENOTSUP)
    if requested == WRITE:
        file = _changeable(file)
    if text == b"security.capability" and file.keeps_owner:
        name = thread.scratch.put(owner_records.CAPABILITIES.encode())
    return (yield f"l{call}" if stat.S_ISLNK(file.mode) else call, thread.scratch.put(file.node.host), name, *more[:3])


def chdir(thread: Tracee, path: int, *_: int) -> Steps:
    status.chdir(thread, CWD, path)
    return (yield "chdir", thread.scratch.put(layer_file(file_at(thread, CWD, path)).node.host))


def getcwd(thread: Tracee, address: int, size: int, *_: int) -> int:
    directory = thread.descriptor(CWD)
    require(directory.st.st_nlink and thread.mounts.union.at(directory.node.path), errno.ENOENT)
    prefix = b"" if thread.is_below_root(directory.node.path) else b"(unreachable)"
    path = prefix + thread.shown(directory.node.path) + b"\0"
    require(len(path) <= size, errno.ERANGE)
    memory.write(thread.tid, address, path)
    return len(path)


def chroot(thread: Tracee, path: int, *_: int) -> int:
    status.chroot(thread, CWD, path)
    directory = layer_file(file_at(thread, CWD, path))
    require(stat.S_ISDIR(directory.mode), errno.ENOTDIR)
    thread.directories.root = directory.node.path
    return 0


def umask(thread: Tracee, mask: int, *_: int) -> int:
    old, thread.directories.umask = thread.directories.umask, mask & 0o777
    return old
