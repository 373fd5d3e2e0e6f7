"""Confines a container and its tracer with Landlock, in case the tracer has a bug. See landlock(7).

With Landlock, the kernel itself refuses to open files that the container does not need. On Linux 6.12 and later, the
kernel also blocks signals to processes outside the container. Landlock cannot replace the tracer's own checks, because
it does not restrict calls such as chmod(2) and stat(2).
"""

import os
import stat
import struct
from collections.abc import Iterable
from contextlib import suppress

from knarr.cri_runtime.linux.process import prctl
from knarr.linux.constants import O_PATH, PR_SET_NO_NEW_PRIVS
from knarr.linux.libc import syscall
from knarr.linux.paths import Held

_EXECUTE, _WRITE_FILE, _READ_FILE, _READ_DIRECTORY, _TRUNCATE = 1, 2, 4, 8, 1 << 14
_READING = _EXECUTE | _READ_FILE | _READ_DIRECTORY
_FOR_FILES = _EXECUTE | _WRITE_FILE | _READ_FILE | _TRUNCATE
_FIRST_USABLE = 2
"""The oldest Landlock ABI version that knarr uses, which came with Linux 5.19.

Older versions always forbid moving a file to another directory.
"""
_WITH_TRUNCATE, _WITH_SCOPES = 3, 6
_SCOPE_SIGNAL = 2
_PATH_BENEATH = 1


def version() -> int:
    """Return the kernel's Landlock ABI version, or 0 if Landlock is unavailable or too old to be used."""
    with suppress(OSError):
        found = syscall("landlock_create_ruleset", None, 0, 1)
        return found if found >= _FIRST_USABLE else 0
    return 0


def restrict(readable: Iterable[str | bytes], writable: Iterable[str | bytes]) -> None:
    """Confine this process and its future children to the given files and directories. Raises OSError.

    If Landlock is unavailable or too old, file access stays unrestricted.
    """
    prctl(PR_SET_NO_NEW_PRIVS, 1)
    if not (found := version()):
        return
    handled = _TRUNCATE - 1 | (_TRUNCATE if found >= _WITH_TRUNCATE else 0)
    settings = struct.pack("=3Q", handled, 0, _SCOPE_SIGNAL if found >= _WITH_SCOPES else 0)
    with Held(syscall("landlock_create_ruleset", settings, len(settings), 0)) as rules:
        for paths, access in ((readable, _READING), (writable, handled)):
            for path in paths:
                with suppress(FileNotFoundError), Held(os.open(path, O_PATH)) as fd:
                    allowed = access if stat.S_ISDIR(os.fstat(fd).st_mode) else access & _FOR_FILES
                    syscall("landlock_add_rule", rules, _PATH_BENEATH, struct.pack("=Qi", allowed, fd), 0)
        syscall("landlock_restrict_self", rules, 0)
