"""Lists the directories that the kernel would list wrongly.

The kernel would show only one layer of a merged directory, and all of the host's processes in /proc.
"""

import errno
import os
import stat
import struct

from knarr.cri_runtime.ptrace_isolation import fast_calls
from knarr.cri_runtime.ptrace_isolation.descriptors import call_on_copy, link_of
from knarr.cri_runtime.ptrace_isolation.union import Node, Union
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.files import PROC
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.results import Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import procfs

_ENTRY = struct.Struct("=QqHB")
"""The layout of ``struct linux_dirent64``, without the file name at its end."""
_DT_UNKNOWN, _DT_DIR, _DT_REG, _DT_LNK = 0, 4, 8, 10
_OWN_OFFSETS = range(0x7000_0000, 0x7100_0000)
"""The offsets of a descriptor that was opened while its directory had one layer, and the kernel could list it.

These tell the tracer's offsets from the kernel's, which are either small numbers or 64-bit hashes.
"""


class Listings:
    """The directories that a container is reading. A descriptor's file offset stores the index of the next entry."""

    def __init__(self, union: Union) -> None:
        self._union = union
        self._entries: dict[int, dict[int, list[bytes]]] = {}
        """The encoded entries of each directory, by the reader's pid and descriptor."""

    def forget(self, pid: int) -> None:
        """Drop the directories of a process that has exited."""
        self._entries.pop(pid, None)

    def read(self, thread: Thread, node: Node, call: str, fd: int, address: int, size: int) -> Steps | None:
        """Handle "getdents" or "getdents64", or return None if the kernel can list the directory."""
        is_process_list = node.mount.kind == PROC and node.path == node.mount.target
        is_merged = len(node.lowers) + node.in_upper > 1
        if stat.S_ISDIR(node.st.st_mode) and (is_merged or is_process_list or node.mount.shows):
            return self._read(thread, node, call, fd & INT, address, size & INT)
        return None

    def _read(self, thread: Thread, node: Node, call: str, fd: int, address: int, size: int) -> Steps:
        listings = self._entries.setdefault(thread.identity.pid, {})
        # Read the file offset from fdinfo. Under gVisor, fdinfo has no "pos" field, so fall back to lseek(2).
        position = procfs.status(thread.tid, f"fdinfo/{fd}").get("pos")
        offset = int(position) if position else (yield "lseek", fd, 0, os.SEEK_CUR)
        require(offset >= 0, -offset)
        base = _OWN_OFFSETS.start if len(node.lowers) == 1 and link_of(thread, fd) == node.lowers[0] else 0
        if base and offset and offset not in _OWN_OFFSETS:  # the kernel began this listing before the copy was made
            return (yield call, fd, address, size)
        first = last = offset and offset - base
        if not first or fd not in listings:
            listings[fd] = self._encode(thread, node, base)
        listing = listings[fd]
        while last < len(listing) and (size := size - len(listing[last])) >= 0:
            last += 1
        if first >= len(listing):
            del listings[fd]
            return 0
        require(last > first, errno.EINVAL)
        data = b"".join(map(_in_old_layout, listing[first:last]) if call == "getdents" else listing[first:last])
        memory.write(thread.tid, address, data)
        result = yield from _seek(thread, fd, base + last)
        return len(data) if result >= 0 else result

    def _encode(self, thread: Thread, node: Node, base: int) -> list[bytes]:
        rows = [(name, node.st.st_ino, _DT_DIR) for name in (b".", b"..")]
        for name, entry in self._union.entries(node).items():
            if node.mount.kind == PROC and name.isdigit() and not _is_listed(thread, int(name)):
                continue
            if entry.is_symlink():
                kind = _DT_LNK
            else:
                kind = _DT_DIR if entry.is_dir() else _DT_REG if entry.is_file() else _DT_UNKNOWN
            rows.append((name, entry.inode(), kind))
        encoded = []
        for index, (name, inode, kind) in enumerate(rows, start=base + 1):
            size = _ENTRY.size + len(name) + 8 & ~7
            encoded.append((_ENTRY.pack(inode, index, size, kind) + name).ljust(size, b"\0"))
        return encoded


def _seek(thread: Thread, fd: int, offset: int) -> Steps:
    """Set a descriptor's offset. The tracer does that itself, unless the thread may then repeat its call."""
    result = None
    # A copy comes from the process's first thread, and another thread may have a descriptor table of its own.
    if thread.tid == thread.identity.pid and (fast_calls.KEEPS_ANSWERS or not thread.is_notifying):
        inode = os.stat(b"/proc/%d/fd/%d" % (thread.tid, fd)).st_ino
        result = call_on_copy(thread, fd, inode, "lseek", offset, os.SEEK_SET)
    return (yield "lseek", fd, offset, os.SEEK_SET) if result is None else result


def _is_listed(viewer: Thread, pid: int) -> bool:
    return (process := viewer.relative(pid)) is not None and process.tid == pid  # the ID 1 is only an alias


def _in_old_layout(entry: bytes) -> bytes:
    """Convert an entry to a ``struct linux_dirent``, which has the same size, but ends with the file's type."""
    return entry[: _ENTRY.size - 1] + entry[_ENTRY.size :] + entry[_ENTRY.size - 1 : _ENTRY.size]
