"""Handles the system calls that the options of an emulated tmpfs restrict, and those that report its size."""

import ctypes
import errno
import os
import signal
import stat
import struct
from collections.abc import Iterable
from contextlib import suppress

from knarr.cri_runtime.ptrace_isolation.paths import LayerFile, UnionPaths
from knarr.cri_runtime.ptrace_isolation.tmpfs import Tmpfs
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import procfs
from knarr.linux.libc import syscall

_TMPFS_MAGIC, _BLOCK_BYTES, _STATFS_BYTES = 0x01021994, 4096, 120
_STATFS = struct.Struct("=5Q32sQQ")
"""The start of ``struct statfs``: type, block size, all, free and available blocks, others, fragment size and flags."""
_FALLOC_FL_PUNCH_HOLE = 2
WRITES = {
    **dict.fromkeys(("write", "writev", "sendfile"), (0, None)),
    **dict.fromkeys(("pwrite64", "pwritev", "pwritev2"), (0, 3)),
    **dict.fromkeys(("splice", "copy_file_range"), (2, None)),
}
"""The system calls that take up space, with the positions of the arguments that are the descriptor and the offset."""


def check_write(paths: UnionPaths, thread: Thread, call: str, args: tuple[int, ...]) -> None:
    """Raise OSError with ENOSPC if one of the calls in ``WRITES`` would extend a file on a tmpfs that is full."""
    descriptor_index, offset_index = WRITES[call]
    fd = args[descriptor_index] & INT
    file = paths.descriptor(thread, fd)
    tmpfs = file.node.mount.tmpfs
    if not (tmpfs and tmpfs.is_full and stat.S_ISREG(file.mode)):
        return
    tmpfs.measure()
    details = procfs.status(thread.tid, f"fdinfo/{fd}")
    offset = args[offset_index] if offset_index else int(details.get("pos", file.st.st_size))
    extends = bool(int(details["flags"], 8) & os.O_APPEND) or offset >= file.st.st_size
    require(not (extends and tmpfs.is_full), errno.ENOSPC)


def check_allocation(paths: UnionPaths, thread: Thread, fd: int, mode: int, offset: int, length: int, *_: int) -> None:
    """Handle fallocate(2), with which programs find out whether a tmpfs has room before they map a file."""
    try:
        file = paths.descriptor(thread, fd & INT)
    except OSError:
        return
    tmpfs = file.node.mount.tmpfs
    if tmpfs and tmpfs.size_bytes and not mode & _FALLOC_FL_PUNCH_HOLE:
        tmpfs.measure(is_urgent=length > tmpfs.size_bytes - tmpfs.used_bytes)
        needed_bytes = max(0, min(length, offset + length - file.st.st_blocks * 512))
        require(needed_bytes <= max(0, tmpfs.size_bytes - tmpfs.used_bytes), errno.ENOSPC)
        tmpfs.used_bytes += needed_bytes


def signal_overflow(tmpfs: Tmpfs, tids: Iterable[int]) -> None:
    """Send SIGBUS to the processes that have overfilled a tmpfs through a mapping, as the kernel would have done.

    The tracer does not see page faults, so it signals each process with a writable mapping of a file that has grown.
    """
    inodes, tmpfs.overflowing = {b"%d" % inode for inode in tmpfs.overflowing}, set()
    for tid in tids:
        with suppress(OSError, KeyError):  # the thread has exited
            if int(procfs.status(tid)["Tgid"]) != tid:
                continue
            device = os.stat(tmpfs.directory).st_dev
            expected = b"rw-s", b"%02x:%02x" % (os.major(device), os.minor(device))
            with open(f"/proc/{tid}/maps", "rb") as maps:
                if any((row[1], row[3]) == expected and row[4] in inodes for row in map(bytes.split, maps)):
                    os.kill(tid, signal.SIGBUS)


def report_usage(file: LayerFile, address: int) -> int:
    """Finish statfs(2)."""
    thread, node = file.thread, file.node
    mount = node.mount
    usage = ctypes.create_string_buffer(_STATFS_BYTES)
    syscall("statfs", node.host if node.in_upper else mount.upper or node.host, usage)
    if tmpfs := mount.tmpfs:
        _, block_bytes, total, _, free, others, _, flags = _STATFS.unpack_from(usage)
        if tmpfs.size_bytes:
            tmpfs.measure()
            block_bytes, total = _BLOCK_BYTES, tmpfs.size_bytes // _BLOCK_BYTES
            free = max(0, total - tmpfs.used_bytes // _BLOCK_BYTES)
        fields = _TMPFS_MAGIC, block_bytes, total, free, free, others, block_bytes, flags | tmpfs.flags & 0xF
        _STATFS.pack_into(usage, 0, *fields)
    memory.write(thread.tid, address, usage.raw)
    return 0
