"""Replaces files in /proc whose real content would describe the host's user instead of the emulated one."""

import os
import struct

from knarr.cri_runtime.syscalls.files import File
from knarr.cri_runtime.syscalls.model.credentials import Credentials
from knarr.cri_runtime.syscalls.results import NewDescriptor
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.linux import compat, procfs
from knarr.linux.paths import Held


def open_text(text: bytes, flags: int) -> NewDescriptor:
    """Return a read-only descriptor for an in-memory file that contains ``text``. Raises OSError."""
    with Held(compat.memfd_create("text")) as copy:
        os.write(copy, text)
        new = NewDescriptor(os.open(str(copy), os.O_RDONLY), flags)
    new.is_final = not flags & ~os.O_CLOEXEC
    return new


def status_of(viewer: Thread, file: File) -> bytes | None:
    """Return /proc/PID/status with the emulated IDs and capabilities, or None for any other file. Raises OSError."""
    process = viewer.relative(file.process_id()) if file.location().endswith("/status") else None
    if process is None or not process.is_emulated:
        return None
    shown = _status_lines(process.credentials)
    with open(file.path, "rb", buffering=0) as original:
        return b"\n".join(shown.get(line.partition(b":")[0], line) for line in original.read().split(b"\n"))


def auxiliary_vector(process: Thread) -> bytes:
    """Return /proc/PID/auxv with the values that a 64-bit program has found on its stack. Raises OSError."""
    entries = struct.iter_unpack("=QQ", os.fsencode(procfs.read(process.tid, "auxv")))
    return b"".join(struct.pack("=QQ", key, process.auxiliary.get(key, value)) for key, value in entries)


def _status_lines(who: Credentials) -> dict[bytes, bytes]:
    values = {
        "Uid": "\t".join(map(str, who.uids)),
        "Gid": "\t".join(map(str, who.gids)),
        "Groups": " ".join(map(str, who.groups)) + " ",
        "CapInh": f"{who.inheritable:016x}",
        "CapPrm": f"{who.permitted:016x}",
        "CapEff": f"{who.effective:016x}",
        "CapBnd": f"{who.bounding:016x}",
        "CapAmb": f"{who.ambient:016x}",
        "NoNewPrivs": f"{who.no_new_privs:d}",
    }
    return {name.encode(): f"{name}:\t{value}".encode() for name, value in values.items()}
