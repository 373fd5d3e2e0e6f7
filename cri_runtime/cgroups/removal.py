"""Removes cgroups that may still contain processes."""

import asyncio
import logging
import os
import signal

from knarr.cri_runtime.cgroups.base import Cgroups
from knarr.linux import compat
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
            for pid in remaining:
                await _kill_and_wait(pid)
        elif asyncio.get_running_loop().time() > deadline:
            log.warning("cannot remove an empty cgroup; the next start removes it", extra={"cgroup": path})
            return
        else:
            await asyncio.sleep(0.002)


async def _kill_and_wait(pid: int) -> None:
    try:
        pidfd = compat.pidfd_open(pid)
    except ProcessLookupError:
        return
    try:
        compat.pidfd_send_signal(pidfd, signal.SIGKILL)
        await wait_readable(pidfd)
    except ProcessLookupError:
        pass
    finally:
        os.close(pidfd)
