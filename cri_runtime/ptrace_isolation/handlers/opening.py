"""Handles the system calls that open or execute a file."""

import errno
import os
import stat
import struct
import sys
from contextlib import suppress

from knarr.cri_runtime.id_emulation import memory, paths
from knarr.cri_runtime.id_emulation.descriptors import NewDescriptor, require_free_descriptor
from knarr.cri_runtime.id_emulation.handlers import opening as shared
from knarr.cri_runtime.id_emulation.handlers import processes
from knarr.cri_runtime.id_emulation.handlers.arguments import file_at
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import require
from knarr.cri_runtime.id_emulation.mounts import PROC
from knarr.cri_runtime.id_emulation.paths import CWD, INT, Place
from knarr.cri_runtime.ptrace_isolation import container_files, terminals
from knarr.cri_runtime.ptrace_isolation.handlers import entries
from knarr.cri_runtime.ptrace_isolation.loader import Elf, Image
from knarr.cri_runtime.ptrace_isolation.scratch import Steps
from knarr.cri_runtime.ptrace_isolation.tracee import LayerFile, Tracee, layer_file
from knarr.linux.constants import AT_FDCWD, MS_NOEXEC, O_PATH
from knarr.linux.paths import Held

_O_TMPFILE = 0o20000000
_CREATING = os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
_WRITING = 0o3 | os.O_TRUNC
_RACES_MAX = 1000
_MULTIPLEXER, _TIOCGPTN = os.makedev(5, 2), 0x80045430
"""The device number of /dev/ptmx, and the request that returns the number of the terminal behind it."""
_SCRIPTS_MAX = 5
_FIRST_LINE_BYTES = 256
_POINTER = struct.Struct("=Q")


def openat(thread: Tracee, dirfd: int, address: int, flags: int, mode: int, *_: int) -> Steps:
    flags &= INT
    if flags & O_PATH:
        flags &= O_PATH | os.O_CLOEXEC | os.O_DIRECTORY | os.O_NOFOLLOW
    path = memory.read_string(thread.tid, address)
    if not flags & os.O_CREAT:
        file = thread.find(dirfd, path, not flags & os.O_NOFOLLOW)
        return (yield from (_create_unnamed(thread, file, flags, mode) if flags & _O_TMPFILE else _open(file, flags)))
    require(not flags & (os.O_DIRECTORY | _O_TMPFILE), errno.EINVAL)
    # Another process may create or remove the file between the lookup and the opening. Start again in that case.
    for _attempt in range(_RACES_MAX):
        place = thread.locate(dirfd, path, not flags & (os.O_NOFOLLOW | os.O_EXCL))
        require(not place.has_slash, errno.EISDIR)
        require(place.file is None or not flags & os.O_EXCL, errno.EEXIST)
        require(place.file or (place.directory.kind != PROC and place.directory.st.st_nlink), errno.ENOENT)
        with suppress(FileExistsError, FileNotFoundError):
            result = yield from _open_or_create(thread, place, flags, mode)
            if result not in (-errno.EEXIST, -errno.ENOENT):
                return result
        thread.scratch.release()
    return -errno.ENOENT


def _open_or_create(thread: Tracee, place: Place, flags: int, mode: int) -> Steps:
    if place.file is None:
        return _create(thread, place, flags, mode)
    require(not stat.S_ISDIR(place.file.mode), errno.EISDIR)
    permissions.check_reopening(thread.credentials, place.directory, place.file, paths.PROTECTIONS)
    return _open(layer_file(place.file), flags)


def _open(file: LayerFile, flags: int) -> Steps:
    thread = file.thread
    if not flags & O_PATH:
        require(not stat.S_ISLNK(file.mode), errno.ELOOP)
        shared.check_opening(file, flags)
        if flags & _WRITING and stat.S_ISREG(file.mode) and not flags & os.O_DIRECTORY:
            require(file.kind != PROC or file.process(), errno.EROFS)
            file = file.writable()
            # The kernel would clear the file's capabilities at the first write. The tracer does not see writes, so it
            # clears them now.
            file.drop_capabilities()
            _expect_writes(file)
        elif file.kind == PROC and (copy := _substitute(file)):
            return (yield from _reopen(thread, copy.fd, flags))
    flags &= ~(0 if stat.S_ISLNK(file.mode) else os.O_NOFOLLOW) & ~os.O_CREAT
    fd = yield "openat", AT_FDCWD, thread.scratch.put(file.node.host), flags, 0
    if fd >= 0 and file.st.st_rdev == _MULTIPLEXER and not flags & O_PATH:
        address = thread.scratch.put(bytes(4))
        if (yield "ioctl", fd, _TIOCGPTN, address) == 0:
            number = int.from_bytes(memory.read(thread.tid, address, 4), sys.byteorder)
            thread.mounts.terminals.add(b"%s/%d" % (terminals.DIRECTORY, number))
    return fd


def _expect_writes(file: LayerFile) -> None:
    if file.node.mount.tmpfs:
        file.node.mount.tmpfs.expect_writes()


def _reopen(thread: Tracee, fd: int, flags: int) -> Steps:
    """Make the thread open the file that the tracer itself has open as descriptor ``fd``."""
    return (yield "openat", AT_FDCWD, thread.scratch.put(b"/proc/%d/fd/%d" % (os.getpid(), fd)), flags & ~_CREATING, 0)


def _create(thread: Tracee, place: Place, flags: int, mode: int) -> Steps:
    creation = entries.Creation(thread, place, stat.S_IFREG | mode & 0o7777)
    union, parent = thread.mounts.union, layer_file(place.directory).node
    _expect_writes(layer_file(place.directory))
    host = thread.scratch.put(creation.host)
    if not creation.needs_record and union.is_direct(parent, place.name):
        return (yield "openat", AT_FDCWD, host, flags | os.O_EXCL, stat.S_IMODE(creation.mode))
    require_free_descriptor(thread.tid)
    creation.run(os.mknod)
    # Truncating would clear the set-user-ID bit.
    fd = yield "openat", AT_FDCWD, host, flags & ~(_CREATING | os.O_TRUNC) | os.O_NOFOLLOW, 0
    # Another thread may have taken the last descriptor in the meantime.
    if fd == -errno.EMFILE and (created := union.child(parent, place.name)) and not created.st.st_size:
        union.remove(parent, place.name, created)
    return fd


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
    require(stat.S_ISREG(file.mode) and not file.node.mount.flags & MS_NOEXEC, errno.EACCES)
    permissions.check_access(file.who, file, permissions.EXECUTE)
    return Held(os.open(file.node.host, os.O_RDONLY))


def _read_pointers(thread: Tracee, address: int) -> bytes:
    """Read a null-terminated array of pointers from the thread's memory, and return it without the terminator."""
    data = b""
    checked = 0
    while address:
        # Read up to the end of the page, because the next may not be mapped. The array need not be aligned.
        data += memory.read(thread.tid, address + len(data), 4096 - (address + len(data)) % 4096)
        while checked + _POINTER.size <= len(data):
            if not _POINTER.unpack_from(data, checked)[0]:
                return data[:checked]
            checked += _POINTER.size
    return data
