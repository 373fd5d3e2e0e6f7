"""Checks that a file may be executed, and finds the privileges that it grants. The functions raise OSError."""

import errno
import os
import stat
from contextlib import suppress

from knarr.cri_runtime.syscalls.files import File
from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.credentials import Program, require
from knarr.linux.constants import MS_NOEXEC, MS_NOSUID
from knarr.linux.layer_formats import layer_format
from knarr.linux.paths import Held

_SET_IDS = stat.S_ISUID | stat.S_ISGID


def check_executable(file: File) -> None:
    """Raise the error of execve(2) unless the thread may execute the file."""
    require(not stat.S_ISLNK(file.mode), errno.ELOOP)
    require(stat.S_ISREG(file.mode) and not file.mount_flags & MS_NOEXEC, errno.EACCES)
    permissions.check_access(file.who, file, permissions.EXECUTE)


def privileges_of(file: File) -> Program:
    """Return the privileges that a thread gains by executing a file: setuid, setgid and file capabilities."""
    capabilities = b""
    with suppress(OSError):  # the file has none
        capabilities = os.getxattr(file.path, layer_format().capability_xattr)
    if not (capabilities or file.mode & _SET_IDS) or not file.keeps_owner or file.mount_flags & MS_NOSUID:
        return Program()
    with Held(os.open(file.path, os.O_RDONLY)) as opened:
        is_script = os.read(opened, 2) == b"#!"
    return Program() if is_script else Program(file.mode, file.record.owner, capabilities)
