"""Memory in a traced process, into which the tracer writes the arguments of rewritten system calls.

The arguments cannot go on the stack, because a Go program's stack may have only a few bytes to spare. Instead,
``ptrace_isolation/loader.py`` maps a region of memory into each process. The region is large, but the kernel allocates
only the pages that are used.

The region is divided into slots. A process shares the region with its threads and with its vfork(2) children, so each
system call gets a slot that no other call in the container is using.
"""

import errno

from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.model.credentials import require

_SMALL_BYTES, _SMALL_COUNT = 16 << 10, 2048
_LARGE_BYTES, _LARGE_COUNT = 2 << 20, 4
"""The size and the number of the large slots. Executing a script with thousands of arguments needs such a slot."""
_FIRST_LARGE = _SMALL_BYTES * _SMALL_COUNT
REGION_BYTES = _FIRST_LARGE + _LARGE_BYTES * _LARGE_COUNT
_free = {
    # The slot at offset 0 is never handed out, because it stores the program's name for as long as the process runs.
    _SMALL_BYTES: [*range(_FIRST_LARGE - _SMALL_BYTES, 0, -_SMALL_BYTES)],
    _LARGE_BYTES: [*range(_FIRST_LARGE, REGION_BYTES, _LARGE_BYTES)],
}


def has_room(size: int) -> bool:
    """Return False if ``size`` bytes need a large slot, and other calls are using all of them."""
    return size + 8 <= _SMALL_BYTES or bool(_free[_LARGE_BYTES])


class Scratch:
    """Allocates memory in a traced process for the arguments of one thread's current system call.

    ``address`` is the start of the region that ``loader.py`` has mapped into the process.
    """

    def __init__(self, tid: int, address: int) -> None:
        self._tid = tid
        self.address = address
        self._slots: list[tuple[int, int]] = []
        self._next = self._end = 0

    def put(self, data: bytes) -> int:
        """Write ``data`` and a terminating null byte to the thread's memory, and return the address. Raises OSError."""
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
        """Free the slots of a system call that has finished, so that other calls can use them."""
        while self._slots:
            slot_bytes, offset = self._slots.pop()
            _free[slot_bytes].append(offset)
        self._next = self._end = 0
