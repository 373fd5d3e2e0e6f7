"""Identifies the directory of a project, by its path and by what a rename preserves."""

import ctypes
import fcntl
import os
import struct
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from knarr.ctl.projects.names import object_name
from knarr.linux.libc import syscall

ORIGIN = "knarr.dev/origin"
"""An annotation of the objects that ``ctl dev`` has created: ``INODE.GENERATION.BIRTH:PATH`` of its directory.

Earlier releases recorded no birth time, and the earliest no annotation.
"""
FS_IOC_GETVERSION = 0x80087601
AT_EMPTY_PATH, STATX_BTIME = 0x1000, 0x800
_STATX = struct.Struct("=I76xqI164x")
"""``stx_mask``, and the seconds and nanoseconds of ``stx_btime``."""


def project_id(directory: Path, namespace: str) -> str:
    """The value of the project's label. Two directories of the same name are different projects."""
    return f"{object_name(directory.name)[:50]}-{sha256(os.fsencode(f'{namespace}:{directory}')).hexdigest()[:8]}"


def image_owner(project: str) -> str:
    """The part of a project's ID that the tags of its images contain."""
    return project.rpartition("-")[2]


class Identity(NamedTuple):
    """What a directory keeps when it is renamed, and a copy does not get. A field is empty if it is not known.

    A new directory may get the inode number of a deleted one, or of one on another disk. The other fields differ then.
    """

    inode: str = ""
    generation: str = ""
    birth: str = ""


class Origin(NamedTuple):
    """Where a project is deployed from, and to."""

    directory: Path
    namespace: str

    def annotation(self) -> str:
        """The value of ``ORIGIN``."""
        return format_annotation(self.directory, read_identity(self.directory))


def format_annotation(directory: Path, identity: Identity) -> str:
    """A value of ``ORIGIN``."""
    return f"{'.'.join(identity)}:{quote(os.fsencode(directory))}"


def directory_of(annotation: str) -> Path:
    """The directory in a value of ``ORIGIN``."""
    return Path(os.fsdecode(unquote_to_bytes(annotation.partition(":")[2])))


def identity_of(annotation: str) -> Identity:
    """The identity in a value of ``ORIGIN``."""
    return Identity(*annotation.partition(":")[0].split(".")[:3])


def read_identity(directory: Path) -> Identity:
    """The identity of a directory; empty if it is missing or cannot be read."""
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    except (OSError, ValueError):
        return Identity()
    try:
        return Identity(str(os.fstat(descriptor).st_ino), _read_generation(descriptor), _read_birth(descriptor))
    finally:
        os.close(descriptor)


def _read_generation(descriptor: int) -> str:
    with suppress(OSError):  # tmpfs and overlayfs have none
        return fcntl.ioctl(descriptor, FS_IOC_GETVERSION, bytes(8))[:4].hex()
    return ""


def _read_birth(descriptor: int) -> str:
    buffer = ctypes.create_string_buffer(_STATX.size)
    with suppress(OSError):
        syscall("statx", descriptor, b"", AT_EMPTY_PATH, STATX_BTIME, ctypes.byref(buffer))
    mask, seconds, nanoseconds = _STATX.unpack(buffer.raw)
    return str(seconds * 10**9 + nanoseconds) if mask & STATX_BTIME and seconds else ""
