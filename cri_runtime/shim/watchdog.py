"""A tiny process that kills a container if its supervisor dies.

A container's first process asks the kernel for that too (PR_SET_PDEATHSIG). But the kernel drops the request when the
process gets an AppArmor profile or changes its user, as the entrypoints of most database images do.

The watchdog begins with two descriptors: 0 is a pipe to which the supervisor never writes, and 1 is the pidfd of the
container's first process. It blocks all signals.
"""

import functools
import os
import signal

from knarr.cri_runtime.linux.calls import Call, program
from knarr.cri_runtime.linux.elf import SCRATCH, sealed_memfd
from knarr.cri_runtime.linux.namespace import clone3
from knarr.cri_runtime.linux.process import close_all_but
from knarr.linux import compat
from knarr.linux.constants import PR_SET_DUMPABLE
from knarr.linux.paths import Held

NAME = "knarr-watchdog"
PR_SET_NAME, P_PIDFD = 15, 3
CALLS = [
    Call("prctl", PR_SET_DUMPABLE, 0, 0, 0, 0),
    Call("prctl", PR_SET_NAME, NAME.encode(), 0, 0, 0),
    Call("read", 0, SCRATCH, 1),
    Call("pidfd_send_signal", 1, int(signal.SIGKILL), 0, 0),
    Call("exit", 0),
]


@functools.cache
def executable() -> int:
    """Return a memfd with the watchdog program. The zygote creates it once, and all pods share it. Raises OSError."""
    return sealed_memfd("watchdog", program(CALLS, os.uname().machine))


class Watchdog:
    """Kills the process ``pidfd`` if the supervisor dies. ``cgroup`` is the process's cgroup v2 path, or ""."""

    def __init__(self, pidfd: int, cgroup: str) -> None:
        """Start the process. Raises OSError."""
        program_fd = executable()
        reader, self._writer = os.pipe2(os.O_CLOEXEC)
        with Held(reader):
            try:
                pid, self._pidfd = _fork_into_root_cgroup(cgroup)
            except OSError:
                os.close(self._writer)
                raise
            if pid == 0:
                try:
                    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
                    for number, fd in enumerate((reader, pidfd, reader)):
                        os.dup2(fd, number)
                    close_all_but([program_fd], above=2)
                    os.execve(program_fd, [NAME], {})
                finally:
                    os._exit(1)

    def close(self) -> None:
        """Kill and reap the process."""
        with Held(self._writer), Held(self._pidfd):
            try:
                compat.pidfd_send_signal(self._pidfd, signal.SIGKILL)
                os.waitid(P_PIDFD, self._pidfd, os.WEXITED)
            except ProcessLookupError, ChildProcessError:
                pass  # another process has killed it


def _fork_into_root_cgroup(cgroup: str) -> tuple[int, int]:
    """Fork into the root cgroup, because systemd may kill all processes in the supervisor's cgroup.

    The root cgroup is unavailable if knarr runs rootless or inside a container. In those cases, the containers are
    under the cgroup that systemd kills anyway.
    """
    while cgroup and os.path.exists(f"{cgroup}/cgroup.type"):  # only the root lacks this file
        cgroup = os.path.dirname(cgroup)
    if cgroup and os.access(f"{cgroup}/cgroup.procs", os.W_OK):
        with Held(os.open(cgroup, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as root:
            return clone3(0, root)
    return clone3(0)
