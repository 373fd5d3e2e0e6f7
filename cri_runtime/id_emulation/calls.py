"""The system calls that concern the owners of files, and the positions of their arguments. Source: their manual pages.

This module is pure (it does no I/O).
"""

AT_SYMLINK_NOFOLLOW, AT_SYMLINK_FOLLOW = 0x100, 0x400


class FileArgs:
    """The indexes of the arguments by which a call names a file. None means that the call lacks that argument."""

    def __init__(self, fd: int | None, path: int | None, flags: int | None = None, follows: bool = True) -> None:
        self.fd = fd
        self.path = path
        self.flags = flags
        self._follows = follows

    def follows(self, args: list[int]) -> bool:
        """Return whether a call with these arguments follows a final symbolic link."""
        flags = 0 if self.flags is None else args[self.flags]
        return not flags & AT_SYMLINK_NOFOLLOW if self._follows else bool(flags & AT_SYMLINK_FOLLOW)


def _name(fd: int | None, path: int, flags: int | None = None) -> FileArgs:
    return FileArgs(fd, path, flags, follows=False)


CHOWN = {
    "chown": (FileArgs(None, 0), 1),
    "lchown": (_name(None, 0), 1),
    "fchown": (FileArgs(0, None), 1),
    "fchownat": (FileArgs(0, 1, 4), 2),
}
"""The file, and the index of the user ID, which the group ID follows."""
STAT = {
    "stat": (FileArgs(None, 0), 1),
    "lstat": (_name(None, 0), 1),
    "fstat": (FileArgs(0, None), 1),
    "newfstatat": (FileArgs(0, 1, 3), 2),
    "statx": (FileArgs(0, 1, 2), 4),
}
"""The file, and the index of the buffer for the result."""
OWNER_OFFSETS = {"statx": 20, "x86_64": 28, "aarch64": 24}
"""The offset of the user ID in ``struct statx``, and in each architecture's ``struct stat``. The group ID follows."""
CHMOD = {
    "chmod": (FileArgs(None, 0), 1),
    "fchmod": (FileArgs(0, None), 1),
    "fchmodat": (FileArgs(0, 1), 2),
    "fchmodat2": (FileArgs(0, 1, 3), 2),
}
"""The file, and the index of the mode."""
RENAME = {
    "rename": (_name(None, 0), _name(None, 1)),
    "renameat": (_name(0, 1), _name(2, 3)),
    "renameat2": (_name(0, 1), _name(2, 3)),
    "link": (_name(None, 0), _name(None, 1)),
    "linkat": (_name(0, 1, 4), _name(2, 3)),
}
"""The old and the new name. A hard link counts as a rename, because it also gives a file a new name."""
CREATE = {
    "open": FileArgs(None, 0),
    "openat": FileArgs(0, 1),
    "openat2": FileArgs(0, 1),
    "creat": FileArgs(None, 0),
    "mkdir": _name(None, 0),
    "mkdirat": _name(0, 1),
    "mknod": _name(None, 0),
    "mknodat": _name(0, 1),
    "symlink": _name(None, 1),
    "symlinkat": _name(1, 2),
}
OPEN_FLAGS = {"open": 1, "openat": 2}
"""The index of the flags of the calls that create a file only with O_CREAT."""

TRACED = {"stat": [*STAT], "chmod": [*CHMOD], "rename": [*RENAME], "create": [*CREATE]}
"""The groups of calls that are too frequent to intercept in all processes. Each group has its own seccomp filter."""
