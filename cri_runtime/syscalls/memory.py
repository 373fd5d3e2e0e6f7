"""Reads and writes the memory of another process. See process_vm_readv(2).

The buffers are allocated once and then reused, because most intercepted system calls need two memory accesses.
"""

import ctypes
import errno
import os
from contextlib import suppress

from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.linux.libc import prepared_syscall
from knarr.linux.paths import Held

PATH_MAX = 4096
_PAGE_BYTES = 4096
_SHORT_BYTES = 256
"""The number of bytes in the first read of a string. Most paths are shorter, and need no second read."""

_read = prepared_syscall("process_vm_readv")
_write = prepared_syscall("process_vm_writev")
_buffer = ctypes.create_string_buffer(_PAGE_BYTES)
_bytes = memoryview(_buffer).cast("B")
_local = (ctypes.c_size_t * 2)(ctypes.addressof(_buffer), 0)
_remote = (ctypes.c_size_t * 2)()
_ONE, _NO_FLAGS = ctypes.c_long(1), ctypes.c_long(0)


def read(tid: int, address: int, size: int) -> bytes:
    """Read ``size`` bytes from a thread's memory. Raises OSError with EFAULT if the address is invalid."""
    if size > _PAGE_BYTES:
        starts = range(0, size, _PAGE_BYTES)
        return b"".join(read(tid, address + start, min(size - start, _PAGE_BYTES)) for start in starts)
    _remote[0] = address
    _remote[1] = _local[1] = size
    if _read(tid, _local, _ONE, _remote, _ONE, _NO_FLAGS) != size:
        _use_file(tid, address, size, is_writing=False)
    return _bytes[:size].tobytes()


def read_string(tid: int, address: int) -> bytes:
    """Read a NUL-terminated string from a thread's memory.

    Raises OSError if the address is invalid, or if the string does not fit in PATH_MAX bytes.
    """
    # Do not read across a page boundary, because the next page may not be mapped.
    if address % _PAGE_BYTES <= _PAGE_BYTES - _SHORT_BYTES:
        _remote[0] = address
        _remote[1] = _local[1] = _SHORT_BYTES
        if _read(tid, _local, _ONE, _remote, _ONE, _NO_FLAGS) > 0 and len(text := _buffer.value) < _SHORT_BYTES:
            return text
    text = b""
    while True:
        piece, end, _ = read(tid, address, _PAGE_BYTES - address % _PAGE_BYTES).partition(b"\0")
        text += piece
        if len(text) >= PATH_MAX:
            raise OSError(errno.ENAMETOOLONG, "the string is too long")
        if end:
            return text
        address += len(piece)


def write(tid: int, address: int, data: bytes | bytearray | memoryview) -> None:
    """Write ``data`` to a thread's memory. Raises OSError with EFAULT if the address is invalid."""
    size = len(data)
    if size > _PAGE_BYTES:
        for start in range(0, size, _PAGE_BYTES):
            write(tid, address + start, data[start : start + _PAGE_BYTES])
        return
    _bytes[:size] = data
    _remote[0] = address
    _remote[1] = _local[1] = size
    if _write(tid, _local, _ONE, _remote, _ONE, _NO_FLAGS) != size:
        _use_file(tid, address, size, is_writing=True)


def _use_file(tid: int, address: int, size: int, is_writing: bool) -> None:
    """Repeat a failed access through /proc, if the host has refused the call itself, as Docker 20.10 does."""
    is_refused = _read(os.getpid(), _local, _NO_FLAGS, _remote, _NO_FLAGS, _NO_FLAGS) < 0  # this transfers nothing
    require(is_refused and address < 1 << 63, errno.EFAULT)
    with Held(os.open(f"/proc/{tid}/mem", os.O_RDWR)) as fd, suppress(OSError):
        if not is_writing and len(data := os.pread(fd, size, address)) == size:
            _bytes[:size] = data
            return
        if is_writing and os.pwrite(fd, _bytes[:size], address) == size:
            return
    raise OSError(errno.EFAULT, "cannot access the caller's memory")
