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
"""An annotation of the objects that ``ctl dev`` has created, which identifies their directory.

Its format is ``INODE.GENERATION.BIRTH:PATH``. Earlier releases recorded no birth time, and the
earliest no annotation.
"""
FS_IOC_GETVERSION = 0x80087601
AT_EMPTY_PATH = 0x1000
STATX_BTIME = 0x800
_STATX = struct.Struct("=I76xqI164x")
"""``stx_mask``, and the seconds and nanoseconds of ``stx_btime``."""


def project_id(directory: Path, namespace: str) -> str:
    """The value of the project's label. Two directories of the same name are different projects."""
    name = object_name(directory.name)
    digest = sha256(os.fsencode(f"{namespace}:{directory}")).hexdigest()
    return f"{name[:50]}-{digest[:8]}"


def image_owner(project: str) -> str:
    """The part of a project's ID that the tags of its images contain."""
    return project.rpartition("-")[2]


class Identity(NamedTuple):
    """What a directory keeps when it is renamed, and a copy does not get.

    A field is empty if it is not known. A new directory may get the inode number of a deleted one,
    or of one on another disk. The other fields differ then.
    """

    inode: str = ""
    generation: str = ""
    birth: str = ""


class Origin(NamedTuple):
    """Where a project is deployed from, and to."""

    directory: Path
    namespace: str

    @property
    def purge_command(self) -> str:
        """The command that deletes the project's data. Without ``-n``, it could delete that of another namespace."""
        return f"ctl dev --down --volumes -n {self.namespace}"

    def annotation(self) -> str:
        """The value of ``ORIGIN``."""
        return format_annotation(self.directory, read_identity(self.directory))


def format_annotation(directory: Path, identity: Identity) -> str:
    """A value of ``ORIGIN``."""
    return f"{'.'.join(identity)}:{quote(os.fsencode(directory))}"


def directory_of(annotation: str) -> Path:
    """The directory in a value of ``ORIGIN``."""
    quoted_path = annotation.partition(":")[2]
    return Path(os.fsdecode(unquote_to_bytes(quoted_path)))


def identity_of(annotation: str) -> Identity:
    """The identity in a value of ``ORIGIN``."""
    fields = annotation.partition(":")[0].split(".")
    return Identity(*fields[:3])


def read_identity(directory: Path) -> Identity:
    """The identity of a directory; empty if it is missing or cannot be read."""
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    except (OSError, ValueError):
        return Identity()
    try:
        inode = os.fstat(descriptor).st_ino
        return Identity(str(inode), _read_generation(descriptor), _read_birth(descriptor))
    finally:
        os.close(descriptor)


def _read_generation(descriptor: int) -> str:
    with suppress(OSError):  # tmpfs and overlayfs have none
        generation = fcntl.ioctl(descriptor, FS_IOC_GETVERSION, bytes(8))
        return generation[:4].hex()
    return ""


def _read_birth(descriptor: int) -> str:
    buffer = ctypes.create_string_buffer(_STATX.size)
    with suppress(OSError):
        syscall("statx", descriptor, b"", AT_EMPTY_PATH, STATX_BTIME, ctypes.byref(buffer))
    mask, seconds, nanoseconds = _STATX.unpack(buffer.raw)
    if not mask & STATX_BTIME or not seconds:
        return ""
    return str(seconds * 10**9 + nanoseconds)
