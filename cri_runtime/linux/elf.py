"""Generates minimal in-memory ELF executables, for processes in which an interpreter would be too heavy.

Source: elf(5); System V ABI; memfd_create(2).
"""

import fcntl
import os
import struct

from knarr.linux import compat

BASE = 0x400000
START = 64 + 3 * 56
"""The offset of the code in the file, after the ELF header and three program headers."""
SCRATCH = BASE + (1 << 24)
"""The address of 128 bytes that a program may write to."""
SEALS = compat.F_SEAL_SEAL | compat.F_SEAL_SHRINK | compat.F_SEAL_GROW | compat.F_SEAL_WRITE
NUMBERS = {"x86_64": 62, "aarch64": 183}
"""The ELF machine numbers of the supported architectures."""


def elf(machine: str, code: bytes) -> bytes:
    """Wrap machine code in a minimal ELF executable with 128 bytes of writable memory and a non-executable stack."""
    size = START + len(code)
    header = struct.pack(
        "<16sHHIQQQIHHHHHH", b"\x7fELF\2\1\1", 2, NUMBERS[machine], 1, BASE + START, 64, 0, 0, 64, 56, 3, 0, 0, 0
    )
    load = struct.pack("<IIQQQQQQ", 1, 5, 0, BASE, BASE, size, size, 0x1000)
    scratch = struct.pack("<IIQQQQQQ", 1, 6, 0, SCRATCH, SCRATCH, 0, 128, 0x1000)
    stack = struct.pack("<IIQQQQQQ", 0x6474E551, 6, 0, 0, 0, 0, 0, 16)  # PT_GNU_STACK: not executable
    return header + load + scratch + stack + code


def sealed_memfd(name: str, content: bytes) -> int:
    """Create a sealed, executable memfd with this content, and return its descriptor. Raises OSError."""
    writable = compat.memfd_create(name, compat.MFD_CLOEXEC | compat.MFD_ALLOW_SEALING)
    try:
        os.write(writable, content)
        fcntl.fcntl(writable, compat.F_ADD_SEALS, SEALS)
        # A file that is open for writing cannot be executed: keep only a descriptor for reading.
        return os.open(f"/proc/self/fd/{writable}", os.O_RDONLY | os.O_CLOEXEC)
    finally:
        os.close(writable)
