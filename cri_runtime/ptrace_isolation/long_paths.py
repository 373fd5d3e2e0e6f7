"""Reaches files whose host paths are longer than the kernel accepts. The functions raise OSError.

A host path is longer than the path that a container has used, and a container can go even deeper with relative paths.
The tracer therefore keeps a deep directory open, and continues from that descriptor's short path in /proc.
"""

import errno
import os

from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held

_DIRECTORY_BYTES_MAX = 4095 - 256
"""The length of the longest directory path to which any name can be appended."""

_held: dict[tuple[int, int], int] = {}
"""The descriptor of each deep directory, by device and inode number. They stay open, because nodes are cached."""


def inside(directory: bytes) -> bytes:
    """Return a path for an existing directory to which any name can be appended, and which threads can use too."""
    if len(directory) <= _DIRECTORY_BYTES_MAX:
        return directory + b"/"
    fd = os.open(directory, O_PATH)
    st = os.fstat(fd)
    if (known := _held.setdefault((st.st_dev, st.st_ino), fd)) != fd:
        os.close(fd)
    return b"/proc/%d/fd/%d/" % (os.getpid(), known)


def path_of_directory(link: bytes) -> bytes:
    """Return the target of a link such as /proc/PID/cwd, for a directory whose path is too long for readlink(2)."""
    names = b""
    fd = os.open(link, O_PATH | os.O_DIRECTORY)
    while True:
        with Held(fd) as directory:
            try:
                return os.readlink(b"/proc/self/fd/%d" % directory) + names
            except OSError as err:
                if err.errno != errno.ENAMETOOLONG:
                    raise
            inode = os.fstat(directory).st_ino
            with os.scandir(b"/proc/self/fd/%d/.." % directory) as entries:
                name = next((entry.name for entry in entries if entry.inode() == inode), None)
            if name is None:
                raise OSError(errno.ENOENT, "the directory has been removed")
            names = b"/" + name + names
            fd = os.open("..", O_PATH, dir_fd=directory)
