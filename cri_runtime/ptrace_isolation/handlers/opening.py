"""Handles the system calls that open or execute a file."""

import errno
import os
import stat
import struct

from knarr.cri_runtime.id_emulation import memory, paths
from knarr.cri_runtime.id_emulation.descriptors import NewDescriptor
from knarr.cri_runtime.id_emulation.handlers import opening as shared
from knarr.cri_runtime.id_emulation.handlers import processes
from knarr.cri_runtime.id_emulation.handlers.arguments import file_at
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import require
from knarr.cri_runtime.id_emulation.mounts import PROC
from knarr.cri_runtime.id_emulation.paths import CWD, INT, Place
from knarr.cri_runtime.ptrace_isolation import container_files
from knarr.cri_runtime.ptrace_isolation.handlers import entries
from knarr.cri_runtime.ptrace_isolation.loader import Elf, Image
from knarr.cri_runtime.ptrace_isolation.scratch import Steps
from knarr.cri_runtime.ptrace_isolation.tracee import LayerFile, Tracee, layer_file
from knarr.linux.constants import AT_FDCWD, O_PATH
from knarr.linux.paths import Held

_O_TMPFILE = 0o20000000
_CREATING = os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
_WRITING = 0o3 | os.O_TRUNC
_SCRIPTS_MAX = 5
_FIRST_LINE_BYTES = 256
_POINTER = struct.Struct("=Q")


def openat(thread: Tracee, dirfd: int, address: int, flags: int, mode: int, *_: int) -> Steps:
    flags &= INT
    if flags & O_PATH:
        flags &= O_PATH | os.O_CLOEXEC | os.O_DIRECTORY | os.O_NOFOLLOW
    path = memory.read_string(thread.tid, address)
    is_exclusive = flags & os.O_CREAT and flags & os.O_EXCL
    follows = not (flags & os.O_NOFOLLOW or is_exclusive) or (path.endswith(b"/") and not flags & os.O_CREAT)
    place = thread.locate(dirfd, path, follows)
    if flags & os.O_CREAT:
        require(not flags & os.O_DIRECTORY, errno.EINVAL)
        require(not place.has_slash, errno.EISDIR)
        if place.file is None:
            return (yield from _create(thread, place, flags, mode))
        require(not is_exclusive, errno.EEXIST)
        require(not stat.S_ISDIR(place.file.mode), errno.EISDIR)
        permissions.check_reopening(thread.credentials, place.directory, place.file, paths.PROTECTIONS)
    file = layer_file(place.existing())
    if flags & _O_TMPFILE:
        return (yield from _create_unnamed(thread, file, flags, mode))
    if not flags & O_PATH:
        require(not stat.S_ISLNK(file.mode), errno.ELOOP)
        shared.check_opening(file, flags)
        if flags & _WRITING and stat.S_ISREG(file.mode) and not flags & os.O_DIRECTORY:
            require(file.kind != PROC or file.process(), errno.EROFS)
            file = file.writable()
            # The kernel would clear the file's capabilities at the first write. The tracer does not see writes, so it
            # clears them now.
            file.drop_capabilities()
        elif file.kind == PROC and (copy := _substitute(file)):
            return (yield from _reopen(thread, copy.fd, flags))
    flags &= ~(0 if stat.S_ISLNK(file.mode) else os.O_NOFOLLOW) & ~os.O_CREAT
    return (yield "openat", AT_FDCWD, thread.scratch.put(file.node.host), flags, 0)


def _reopen(thread: Tracee, fd: int, flags: int) -> Steps:
    """Make the thread open the file that the tracer itself has open as descriptor ``fd``."""
    return (yield "openat", AT_FDCWD, thread.scratch.put(b"/proc/%d/fd/%d" % (os.getpid(), fd)), flags & ~_CREATING, 0)


def _create(thread: Tracee, place: Place, flags: int, mode: int) -> Steps:
    creation = entries.Creation(thread, place, stat.S_IFREG | mode & 0o7777)
    if creation.needs_record:
        creation.run(lambda host, mode: os.mknod(host, mode))
        flags &= ~(_CREATING | os.O_TRUNC)  # truncating would clear the set-user-ID bit
    return (yield "openat", AT_FDCWD, thread.scratch.put(creation.host), flags, stat.S_IMODE(creation.mode))


def _create_unnamed(thread: Tracee, directory: LayerFile, flags: int, mode: int) -> Steps:
    require(stat.S_ISDIR(directory.mode), errno.ENOTDIR)
    creation = entries.Creation(thread, Place(directory, b".", None, False), stat.S_IFREG | mode & 0o7777)
    with Held(os.open(creation.host, flags & 0x7FFFFFFF, stat.S_IMODE(creation.mode_on_disk))) as fd:
        creation.record(str(fd))
        return (yield from _reopen(thread, fd, flags & ~(_O_TMPFILE | os.O_DIRECTORY)))


def _substitute(file: LayerFile) -> NewDescriptor | None:
    """Return the container's version of a file in /proc whose real content would describe the host."""
    container = file.thread.mounts
    name = file.node.path.rpartition(b"/")[2]
    if name == b"status":
        return processes.open_status(file, True)
    if name in (b"mounts", b"mountinfo"):
        return processes.open_text(container_files.mount_table(container.union, name == b"mountinfo"), True)
    if name == b"cgroup" and b"/ns/" not in file.node.path:
        return processes.open_text(container_files.cgroup_table(container.union), True)
    if file.node.path.endswith(b"/sys/kernel/hostname") and container.hostname:
        return processes.open_text(os.fsencode(f"{container.hostname}\n"), True)
    return None


def execveat(thread: Tracee, dirfd: int, address: int, argv: int, envp: int, flags: int, *_: int) -> Steps:
    file = layer_file(file_at(thread, dirfd, address, flags))
    name = script = memory.read_string(thread.tid, address)
    if not name.startswith(b"/") and dirfd & INT != CWD:
        name = script = b"/dev/fd/%d/%s" % (dirfd & INT, name) if name else b"/dev/fd/%d" % (dirfd & INT)
    prefix: list[bytes] = []
    for _attempt in range(_SCRIPTS_MAX):
        with _opened_program(file) as fd:
            line = os.pread(fd, _FIRST_LINE_BYTES, 0).partition(b"\n")[0]
            if not line.startswith(b"#!"):
                program = Elf(file.node.host, fd)
                break
        words = line[2:].partition(b"\0")[0].strip(b" \t").replace(b"\t", b" ", 1).split(b" ", 1)
        require(words[0], errno.ENOEXEC)
        prefix = [*(word.lstrip(b" \t") for word in words), *(prefix or [script])]
        file = thread.find(CWD, words[0])
    else:
        raise OSError(errno.ELOOP, "too many interpreters")
    interpreter = None
    if program.interpreter:
        found = thread.find(CWD, program.interpreter)
        with _opened_program(found) as fd:
            interpreter = Elf(found.node.host, fd)
    thread.after_exec = thread.credentials.execute(shared.privileges_of(file))
    thread.next_image = Image(name, file.node.path, program, interpreter)
    if prefix:
        pointers = b"".join(_POINTER.pack(thread.scratch.put(word)) for word in prefix)
        argv = thread.scratch.put(pointers + _read_pointers(thread, argv)[_POINTER.size :] + bytes(_POINTER.size))
    return (yield "execve", thread.scratch.put((interpreter or program).host), argv, envp)


def _opened_program(file: LayerFile) -> Held:
    require(not stat.S_ISLNK(file.mode), errno.ELOOP)
    require(stat.S_ISREG(file.mode), errno.EACCES)
    permissions.check_access(file.who, file, permissions.EXECUTE)
    return Held(os.open(file.node.host, os.O_RDONLY))


def _read_pointers(thread: Tracee, address: int) -> bytes:
    """Read a null-terminated array of pointers from the thread's memory, and return it without the terminator."""
    data = b""
    while address:
        page = memory.read(thread.tid, address, -address % 4096 + 7 & ~7 or 4096)
        for index, (pointer,) in enumerate(_POINTER.iter_unpack(page)):
            if not pointer:
                return data + page[: index * _POINTER.size]
        data += page
        address += len(page)
    return data
