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
"""The files that set the AppArmor profile for the next exec, in order of preference.

The first path requires Linux 5.8.
"""


def is_enabled() -> bool:
    """Whether AppArmor is enabled in this kernel."""
    try:
        with open(_ENABLED) as file:
            return file.read(1) == "Y"
    except OSError:
        return False


def loaded_profiles() -> frozenset[str] | None:
    """Return the names of the loaded AppArmor profiles, or None if they cannot be read from securityfs."""
    try:
        with open(_PROFILES) as file:
            return frozenset(line.rpartition(" (")[0] for line in file)
    except OSError:
        return None


def revision() -> str:
    """Return a value that changes whenever the loaded AppArmor profiles change.

    If the kernel provides no revision number, every call returns a new value.
    """
    try:
        with Held(os.open(_REVISION, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)) as fd:
            return os.read(fd, 32).decode()  # read once: the next read waits for a change
    except OSError:
        return str(time.monotonic_ns())


def exec_attribute() -> str:
    """Return the /proc file that sets the AppArmor profile for the next exec. Raises OSError if there is no such file.

    Write ``exec PROFILE`` to the file before entering the container, whose /proc cannot be trusted. The setting
    survives a change of user.
    """
    for path in _ATTRIBUTES:
        if os.path.exists(path):
            return path
    raise OSError(errno.ENOSYS, "this kernel has no AppArmor")
