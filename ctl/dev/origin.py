"""Identifies the directory of a project, so that a project that was moved can take over its objects."""

import fcntl
import os
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from knarr.ctl.projects.compose.convert import object_name

ORIGIN = "knarr.dev/origin"
"""An annotation of the objects that ``ctl dev`` has created: ``INODE:PATH`` of its directory."""
FS_IOC_GETVERSION = 0x80087601


def project_id(directory: Path, namespace: str) -> str:
    """The value of the project's label. Two directories of the same name are different projects."""
    return f"{object_name(directory.name)[:50]}-{sha256(os.fsencode(f'{namespace}:{directory}')).hexdigest()[:8]}"


def image_owner(project: str) -> str:
    """The part of a project's ID that the tags of its images contain."""
    return project.rpartition("-")[2]


class Origin(NamedTuple):
    """Where a project is deployed from, and to."""

    directory: Path
    namespace: str

    def annotation(self) -> str:
        """The value of ``ORIGIN``."""
        return f"{_inode(self.directory)}:{quote(os.fsencode(self.directory))}"

    def was(self, project: str, annotation: str, has_same_name: bool) -> bool:
        """Whether this is the ``project`` of an object with ``annotation``, after a move.

        A rename keeps the inode. A move to another file system does not, so then the old directory must be gone, and
        the caller must have found the same object in a directory or Compose project of the same name.
        """
        inode, old = annotation.partition(":")[0], directory_of(annotation)
        if not annotation or project_id(old, self.namespace) != project:
            return False
        if inode == _inode(self.directory):
            return inode != _inode(old)  # otherwise one is a bind mount of the other
        try:
            old.stat()
        except OSError as err:
            return isinstance(err, FileNotFoundError) and has_same_name
        return False


def directory_of(annotation: str) -> Path:
    """The directory in a value of ``ORIGIN``."""
    return Path(os.fsdecode(unquote_to_bytes(annotation.partition(":")[2])))


def _inode(directory: Path) -> str:
    """The inode's number and its generation, because a new directory may get the number of a deleted one."""
    identity = ""
    with suppress(OSError):  # not all file systems have generations
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            identity = str(os.fstat(descriptor).st_ino)
            identity += f".{fcntl.ioctl(descriptor, FS_IOC_GETVERSION, bytes(8))[:4].hex()}"
        finally:
            os.close(descriptor)
    return identity
