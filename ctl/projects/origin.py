"""Identifies a project directory by its path, and by inode metadata that survives a rename."""

import ctypes
import fcntl
import os
import struct
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from knarr.ctl.client.advice import suggest
from knarr.ctl.projects.fingerprints import read_fingerprints
from knarr.ctl.projects.names import object_name
from knarr.linux.libc import syscall
from knarr.linux.shared_directories import shared_mount_of

ORIGIN = "knarr.dev/origin"
"""The annotation that identifies the directory from which ``ctl dev`` deployed an object.

Its format is ``INODE.GENERATION.BIRTH:PATH``, or ``INODE..BIRTH.FINGERPRINTS:PATH`` for a shared directory. Older
versions of knarr omitted the fingerprints, the birth time or the whole annotation.
"""
FS_IOC_GETVERSION = 0x80087601
AT_EMPTY_PATH = 0x1000
STATX_BTIME = 0x800
_STATX = struct.Struct("=I76xqI164x")
"""Unpacks ``stx_mask`` and the birth time (seconds and nanoseconds) from ``struct statx``."""


def project_id(directory: Path, namespace: str) -> str:
    """Return the project ID, which is the directory name plus a hash of the full path and the namespace."""
    name = object_name(directory.name)
    digest = sha256(os.fsencode(f"{namespace}:{directory}")).hexdigest()
    return f"{name[:50]}-{digest[:8]}"


def image_owner(project: str) -> str:
    """Return the hash suffix of a project ID, which is used in the tags of the project's images."""
    return project.rpartition("-")[2]


class Identity(NamedTuple):
    """Inode metadata that identifies a directory across renames. Unknown fields are empty.

    Inode numbers can be reused, so the generation number and the birth time are recorded too.
    """

    inode: str = ""
    generation: str = ""
    birth: str = ""
    fingerprints: str = ""
    """Hashes that identify a directory on a VM share, where inodes may change (``ctl/projects/fingerprints.py``)."""


class Origin(NamedTuple):
    """A project's source directory and target namespace."""

    directory: Path
    namespace: str

    @property
    def purge_command(self) -> str:
        """The command that deletes the project's data, with an explicit ``-n`` to protect other namespaces."""
        return suggest(f"ctl dev --down --volumes -n {self.namespace}")

    def annotation(self) -> str:
        """Return the ``knarr.dev/origin`` annotation value for this directory."""
        return format_annotation(self.directory, read_identity(self.directory))


def format_annotation(directory: Path, identity: Identity) -> str:
    """Encode a directory's path and identity as a ``knarr.dev/origin`` annotation value."""
    fields = identity if identity.fingerprints else identity[:3]
    return f"{'.'.join(fields)}:{quote(os.fsencode(directory))}"


def directory_of(annotation: str) -> Path:
    """Extract the directory path from a ``knarr.dev/origin`` annotation value."""
    quoted_path = annotation.partition(":")[2]
    return Path(os.fsdecode(unquote_to_bytes(quoted_path)))


def identity_of(annotation: str) -> Identity:
    """Extract the directory's inode metadata from a ``knarr.dev/origin`` annotation value."""
    fields = annotation.partition(":")[0].split(".")
    return Identity(*fields[:4])


def read_identity(directory: Path) -> Identity:
    """Read a directory's inode metadata. All fields are empty if the directory cannot be opened."""
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    except OSError, ValueError:
        return Identity()
    try:
        inode = os.fstat(descriptor).st_ino
        if shared_mount_of(directory):
            return Identity(str(inode), "", _read_birth(descriptor), read_fingerprints(directory))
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
