"""Resets the process attributes that the zygote has inherited from the shell in which the user started knarr.

Docker and containerd run as services, so images expect the attributes of a service. ``init.py`` resets the umask, the
session keyring and the file descriptors separately for each container. The CPU affinity and the hard resource limits
are kept, because they are set in order to confine a program together with all of its children.
"""

import resource
import signal
from contextlib import suppress

from knarr.cri_runtime.linux.process import IGNORED, set_limit, write
from knarr.linux.constants import RLIMITS
from knarr.linux.libc import syscall

NO_LOGIN_UID = 2**32 - 1
PRIO_PROCESS = 0
SCHED_OTHER = 0
IOPRIO_WHO_PROCESS = 1
PER_LINUX = 0
RLIMIT_AS = 9
UNLIMITED = 2**64 - 1
SOFT_LIMITS = {
    RLIMIT_AS: UNLIMITED,
    RLIMITS["RLIMIT_CPU"]: UNLIMITED,
    RLIMITS["RLIMIT_DATA"]: UNLIMITED,
    RLIMITS["RLIMIT_FSIZE"]: UNLIMITED,
    RLIMITS["RLIMIT_NPROC"]: UNLIMITED,
    RLIMITS["RLIMIT_STACK"]: 8 << 20,
}
"""The soft limits of a service. A lower hard limit takes precedence."""


def reset() -> None:
    """Give this process the attributes of a service, as far as its privileges allow."""
    _reset_signals()
    _reset_limits()
    # If a login UID is set, pam_loginuid fails in a container, and so do cron and sshd. Only the host's root may reset
    # it, but pam_loginuid ignores the failure in a user namespace.
    with suppress(OSError):
        write("/proc/self/loginuid", str(NO_LOGIN_UID))
    with suppress(OSError):
        syscall("setpriority", PRIO_PROCESS, 0, 0)
    with suppress(OSError):
        syscall("sched_setscheduler", 0, SCHED_OTHER, bytes(4))
    with suppress(OSError):
        syscall("ioprio_set", IOPRIO_WHO_PROCESS, 0, 0)
    with suppress(OSError):
        syscall("personality", PER_LINUX)  # debuggers turn off address space randomization with this call


def _reset_signals() -> None:
    """Stop blocking and ignoring signals. A shell, for example, ignores SIGQUIT in its background jobs."""
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    for number in signal.valid_signals() - set(IGNORED):
        if signal.getsignal(number) == signal.SIG_IGN:
            signal.signal(number, signal.SIG_DFL)


def _reset_limits() -> None:
    for which, soft in SOFT_LIMITS.items():
        hard = resource.getrlimit(which)[1] % 2**64  # Python reports "unlimited" as -1
        set_limit(which, min(soft, hard), hard)
