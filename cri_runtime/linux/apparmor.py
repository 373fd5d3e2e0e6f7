"""The kernel's AppArmor interface: whether it is enabled, which profiles are loaded, and the profile of the next exec.

Source: kernel, security/apparmor (apparmorfs.c, lsm.c, procattr.c).
"""

import errno
import os
import time

from knarr.linux.paths import Held

_ENABLED = "/sys/module/apparmor/parameters/enabled"
_PROFILES = "/sys/kernel/security/apparmor/profiles"
_REVISION = "/sys/kernel/security/apparmor/revision"
_ATTRIBUTES = ("/proc/self/attr/apparmor/exec", "/proc/self/attr/exec")
"""The second belongs to the first security module that was loaded. Before Linux 5.8 it is the only one."""


def is_enabled() -> bool:
    """Whether AppArmor is enabled in this kernel."""
    try:
        with open(_ENABLED) as file:
            return file.read(1) == "Y"
    except OSError:
        return False


def loaded_profiles() -> "frozenset[str] | None":
    """The names of the loaded profiles; None if unknown because securityfs is not mounted."""
    try:
        with open(_PROFILES) as file:
            return frozenset(line.rpartition(" (")[0] for line in file)
    except OSError:
        return None


def revision() -> str:
    """A value that changes whenever a profile is loaded, replaced or unloaded. If the kernel does not report that, it
    changes on every call."""
    try:
        with Held(os.open(_REVISION, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)) as fd:
            return os.read(fd, 32).decode()  # read once: the next read waits for a change
    except OSError:
        return str(time.monotonic_ns())


def exec_attribute() -> str:
    """The file into which a process writes ``exec PROFILE``. What it executes next runs under that profile, and so do
    its children that execute. Raises OSError when there is none.

    The setting survives a change of user. So write it while /proc is the host's: a container may have replaced its own.
    """
    for path in _ATTRIBUTES:
        if os.path.exists(path):
            return path
    raise OSError(errno.ENOSYS, "this kernel has no AppArmor")
