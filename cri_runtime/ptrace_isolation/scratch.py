"""Memory in a traced process for the arguments of its rewritten system calls.

The arguments cannot go on the stack, because a Go program's stack may have only a few bytes to spare. So ``loader.py``
maps a region of memory into each process. A process shares this region with its threads, and with its children after
vfork(2). Each call therefore gets a slot in the region that no other call in the container uses. The kernel allocates
only the pages that are used.
"""

import errno
from collections.abc import Generator

from knarr.cri_runtime.id_emulation import memory
from knarr.cri_runtime.id_emulation.model.credentials import require

Steps = Generator[tuple[str | int, ...], int, int]
"""A handler that makes a thread execute system calls.

It yields the name and the arguments of each call, and receives the result or the negated errno. It returns the result
of the thread's own call. Afterwards, the thread has its former registers again.
"""

_SMALL_BYTES, _SMALL_COUNT = 16 << 10, 2048
_LARGE_BYTES, _LARGE_COUNT = 2 << 20, 4
"""The size and the number of the large slots, which hold the arguments of a script that has thousands of them."""
_FIRST_LARGE = _SMALL_BYTES * _SMALL_COUNT
REGION_BYTES = _FIRST_LARGE + _LARGE_BYTES * _LARGE_COUNT
_free = {
    # The first slot keeps the program's name for the whole life of the process.
    _SMALL_BYTES: [*range(_FIRST_LARGE - _SMALL_BYTES, 0, -_SMALL_BYTES)],
    _LARGE_BYTES: [*range(_FIRST_LARGE, REGION_BYTES, _LARGE_BYTES)],
}


class Scratch:
    """The memory in a traced process that one thread's current call uses. ``address`` is the start of the region."""

    def __init__(self, tid: int, address: int) -> None:
        self._tid = tid
        self.address = address
        self._slots: list[tuple[int, int]] = []
        self._next = self._end = 0

    def put(self, data: bytes) -> int:
        """Write data and a null byte to the thread's memory, and return their address. Raises OSError."""
        size = len(data) + 8 & ~7
        if self._next + size > self._end:
            slot_bytes = _SMALL_BYTES if size <= _SMALL_BYTES else _LARGE_BYTES
            require(size <= slot_bytes, errno.E2BIG)
            require(_free[slot_bytes], errno.ENOMEM)
            self._next = _free[slot_bytes].pop()
            self._end = self._next + slot_bytes
            self._slots.append((slot_bytes, self._next))
        address = self.address + self._next
        memory.write(self._tid, address, data + b"\0")
        self._next += size
        return address

    def release(self) -> None:
        """Make this call's memory available to other calls, because the call has ended."""
        while self._slots:
            slot_bytes, offset = self._slots.pop()
            _free[slot_bytes].append(offset)
        self._next = self._end = 0
