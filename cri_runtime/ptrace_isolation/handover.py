"""Gives a thread a file that the tracer has opened. The functions raise OSError.

A thread that waits for the answer to a notification can receive the tracer's own open file. Any other thread must open
the file again, through the tracer's directory in /proc.
"""

import errno
import fcntl
import os
import re
import stat
from contextlib import suppress

from knarr.cri_runtime.syscalls.handlers.opening import O_NOATIME, O_TMPFILE
from knarr.cri_runtime.syscalls.local_devices import is_local
from knarr.cri_runtime.syscalls.results import NewDescriptor, Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.linux.constants import AT_FDCWD

CREATING = os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | O_TMPFILE | os.O_DIRECTORY
WRITING = 0o3 | os.O_TRUNC
_O_LARGEFILE = 0o100000
_USUAL = (
    *(CREATING & ~O_TMPFILE, WRITING, _O_LARGEFILE, O_NOATIME),
    *(os.O_APPEND, os.O_CLOEXEC, os.O_NOCTTY, os.O_NONBLOCK, os.O_SYNC),
)
_UNUSUAL = ~sum(_USUAL)
"""The flags of open(2) for which a thread always opens the file itself."""
_PLAIN_DEVICES = frozenset(os.makedev(1, minor) for minor in (3, 5, 7, 8, 9))
"""The device numbers of /dev/null, /dev/zero, /dev/full, /dev/random and /dev/urandom."""
_PLAIN_IN_PROC = re.compile(rb"/proc/(filesystems|meminfo|cpuinfo|stat|loadavg|uptime|\d+/(stat|statm|cmdline))")
"""The files in /proc that programs read often, and for which the kernel does not look at who has opened them."""


def may_open(thread: Thread, host: bytes, st: os.stat_result, flags: int) -> bool:
    """Return whether the tracer can open a file for a thread with the same result, and without waiting.

    For a new file, ``host`` and ``st`` describe its directory.
    """
    if not thread.is_notifying or flags & _UNUSUAL:
        return False
    if stat.S_ISREG(st.st_mode) or stat.S_ISDIR(st.st_mode):
        return is_local(st.st_dev, host) or bool(not flags & WRITING and _PLAIN_IN_PROC.fullmatch(host))
    return stat.S_ISCHR(st.st_mode) and st.st_rdev in _PLAIN_DEVICES


def open_for(host: bytes, flags: int, mode: int, is_watched: bool) -> NewDescriptor | None:
    """Open a file that :func:`may_open` has accepted. Return None if a lease would make the call wait.

    ``is_watched`` means that an inotify event may reveal when the file is closed.
    """
    try:
        new = NewDescriptor(os.open(host, flags | os.O_NONBLOCK, mode), flags)
    except BlockingIOError:
        return None
    if not flags & os.O_NONBLOCK:
        fcntl.fcntl(new.fd, fcntl.F_SETFL, flags)
    new.is_final = True
    new.is_closed_first = is_watched or bool(flags & WRITING)  # a file that is open for writing cannot be executed
    return new


def reopen(thread: Thread, new: NewDescriptor) -> Steps:
    """Make the thread itself open a file that the tracer has open."""
    path = thread.scratch.put(new.path)
    if (fd := (yield "openat", AT_FDCWD, path, new.flags & ~CREATING, 0)) == -errno.EMFILE:
        with suppress(OSError):
            new.undo()
    return fd
