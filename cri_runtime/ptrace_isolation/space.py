"""Handles the system calls that the options of an emulated tmpfs restrict, and those that report its size."""

import errno
import os
import stat
import struct

from knarr.cri_runtime.ptrace_isolation.paths import LayerFile, UnionPaths
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.results import Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import procfs

_TMPFS_MAGIC, _BLOCK_BYTES = 0x01021994, 4096
_STATFS = struct.Struct("=5Q32sQQ")
"""The start of ``struct statfs``: type, block size, all, free and available blocks, others, fragment size and flags."""
_FALLOC_FL_PUNCH_HOLE = 2
WRITES = {
    **dict.fromkeys(("write", "writev", "sendfile"), (0, None)),
    **dict.fromkeys(("pwrite64", "pwritev", "pwritev2"), (0, 3)),
    **dict.fromkeys(("splice", "copy_file_range"), (2, None)),
    "fallocate": (0, None),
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
    if call == "fallocate":
        extends = not args[1] & _FALLOC_FL_PUNCH_HOLE and args[2] + args[3] > file.st.st_blocks * 512
    else:
        details = procfs.status(thread.tid, f"fdinfo/{fd}")
        offset = args[offset_index] if offset_index else int(details.get("pos", file.st.st_size))
        extends = bool(int(details["flags"], 8) & os.O_APPEND) or offset >= file.st.st_size
    require(not (extends and tmpfs.is_full), errno.ENOSPC)


def report_usage(file: LayerFile, address: int) -> Steps:
    """Finish statfs(2)."""
    thread, node = file.thread, file.node
    mount = node.mount
    result = yield "statfs", thread.scratch.put(node.host if node.in_upper else mount.upper or node.host), address
    if result == 0 and (tmpfs := mount.tmpfs):
        _, block_bytes, total, _, free, others, _, flags = _STATFS.unpack(
            memory.read(thread.tid, address, _STATFS.size)
        )
        if tmpfs.size_bytes:
            tmpfs.measure()
            block_bytes, total = _BLOCK_BYTES, tmpfs.size_bytes // _BLOCK_BYTES
            free = max(0, total - tmpfs.used_bytes // _BLOCK_BYTES)
        fields = _TMPFS_MAGIC, block_bytes, total, free, free, others, block_bytes, flags | tmpfs.flags & 0xF
        memory.write(thread.tid, address, _STATFS.pack(*fields))
    return result
