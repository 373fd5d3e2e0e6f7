"""Removes cgroups that may still contain processes."""

import asyncio
import logging
import signal
from contextlib import suppress

from knarr.cri_runtime.cgroups.base import Cgroups
from knarr.linux import compat
from knarr.linux.paths import Held
from knarr.linux.signals import open_if_running, signal_found
from knarr.processes.subprocesses import wait_readable

log = logging.getLogger(__name__)

EXIT_TIMEOUT_S = 5.0
"""How many seconds to keep trying to remove an empty cgroup whose last process is still exiting."""


async def remove_cgroup(cgroups: Cgroups, path: str) -> None:
    """Remove a container's cgroup, after killing the processes that are left in it."""
    deadline = asyncio.get_running_loop().time() + EXIT_TIMEOUT_S
    while not cgroups.remove(path):
        if remaining := cgroups.pids(path):
            cgroups.kill(path)
            # The call above is not always enough, because cgroup v2 has no cgroup.kill file before Linux 5.14.
            signal_found(remaining, signal.SIGKILL, lambda: cgroups.pids(path))
            await _kill_and_wait(cgroups, path, remaining[0])
        elif asyncio.get_running_loop().time() > deadline:
            log.warning("cannot remove an empty cgroup; the next start removes it", extra={"cgroup": path})
            return
        else:
            await asyncio.sleep(0.002)


async def _kill_and_wait(cgroups: Cgroups, path: str, pid: int) -> None:
    if (pidfd := open_if_running(pid)) is not None:
        with Held(pidfd):
            if pid in cgroups.pids(path):  # check again, because the pid may have been reused before it was opened
                with suppress(ProcessLookupError):
                    compat.pidfd_send_signal(pidfd, signal.SIGKILL)
                await wait_readable(pidfd)
