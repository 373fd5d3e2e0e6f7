"""Checks whether the kernel has an interpreter (binfmt_misc), such as QEMU, for programs of other architectures.

Source: Linux Documentation/admin-guide/binfmt-misc.rst; the ELF header of elf(5).
"""

import platform
import struct
from collections.abc import Iterable
from pathlib import Path

from knarr.linux.libc import syscall

_PER_LINUX32 = 8
_REGISTERED = Path("/proc/sys/fs/binfmt_misc")
_NATIVE_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "armv6l": "arm", "i686": "386"}
_ELF = {  # class, byte order, machine
    "amd64": (2, 1, 62),
    "386": (1, 1, 3),
    "arm64": (2, 1, 183),
    "arm": (1, 1, 40),
    "riscv64": (2, 1, 243),
    "ppc64le": (2, 1, 21),
    "s390x": (2, 2, 22),
    "mips64le": (2, 1, 8),
    "loong64": (2, 1, 258),
}


def architectures() -> list[str]:
    """The architectures whose programs a container can run."""
    return list(filter(can_run, _ELF))


def can_run(architecture: str) -> bool:
    """Return whether containers can run programs for an architecture such as "arm64", natively or by emulation."""
    machine = platform.machine()
    if architecture == _NATIVE_ARCHITECTURES.get(machine, machine) or (architecture, machine) == ("386", "x86_64"):
        return True
    if (architecture, machine) == ("arm", "aarch64") and _has_32_bit_mode():
        return True
    try:
        rules = [path.read_text() for path in _REGISTERED.iterdir() if path.name not in ("register", "status")]
    except OSError:  # binfmt_misc is not mounted
        return False
    return has_interpreter(architecture, rules)


def _has_32_bit_mode() -> bool:
    """Return whether this arm64 CPU can run 32-bit programs. Apple's CPUs and some server CPUs cannot.

    On those CPUs, the kernel refuses the 32-bit personality (arch/arm64/kernel/sys.c). Trying it affects only the
    calling thread.
    """
    try:
        previous = syscall("personality", _PER_LINUX32)
    except OSError:
        return False
    syscall("personality", previous)
    return True


def has_interpreter(architecture: str, rules: Iterable[str]) -> bool:
    """Return whether a binfmt_misc rule can run an architecture's programs inside containers.

    The rule needs the F flag, without which the kernel looks for the interpreter in the container's image.
    """
    if architecture not in _ELF:
        return False
    width, order, machine = _ELF[architecture]
    header = b"\x7fELF" + bytes((width, order, 1)).ljust(12, b"\0")
    header += struct.pack("<HH" if order == 1 else ">HH", 2, machine)
    return any(_matches(rule, header) for rule in rules)


def _matches(rule: str, header: bytes) -> bool:
    first, _, rest = rule.partition("\n")
    fields = dict(line.partition(" ")[::2] for line in rest.splitlines())
    magic = bytes.fromhex(fields.get("magic", ""))
    mask = bytes.fromhex(fields.get("mask", ""))
    mask = mask or b"\xff" * len(magic)
    if first != "enabled" or "F" not in fields.get("flags:", "") or fields.get("offset") != "0" or not magic:
        return False
    return len(magic) <= len(header) and all(
        actual & bits == expected & bits for actual, expected, bits in zip(header, magic, mask, strict=False)
    )
