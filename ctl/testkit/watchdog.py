"""Removes a temporary ``Cluster`` whose program has exited without closing it, as after SIGTERM or SIGKILL.

The watchdog is a process in a session of its own: ``python -m knarr.ctl.testkit.watchdog OWNER STATE_DIR MACHINES``.
"""

import os
import shutil
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

from knarr.ctl.lab.cluster import Cluster
from knarr.installation import installed, portable
from knarr.linux.compat import spawn_session

POLL_S = 0.2


class Watchdog:
    """Removes the cluster and its whole directory when this process exits, unless :meth:`cancel` is called."""

    def __init__(self, cluster: Cluster) -> None:
        argv = [installed.python, "-P", "-m", __name__, str(os.getpid()), str(cluster.state_dir), str(cluster.machines)]
        streams = [(os.POSIX_SPAWN_OPEN, fd, os.devnull, os.O_RDWR, 0) for fd in range(3)]
        self._pid = spawn_session(argv, os.environ, streams)

    def cancel(self) -> None:
        """Stop the watchdog, and leave the cluster as it is. It may be repeated."""
        if self._pid:
            with suppress(ProcessLookupError, ChildProcessError):
                os.kill(self._pid, signal.SIGKILL)
                os.waitpid(self._pid, 0)
            self._pid = 0


def main(owner: int, state_dir: Path, machines: int) -> None:
    """Wait for the process ``owner`` to exit, and then remove its cluster."""
    os.chdir("/")
    while not portable.has_exited(owner):
        time.sleep(POLL_S)
    if state_dir.exists():
        Cluster(state_dir=state_dir, machines=machines).close()
        shutil.rmtree(state_dir, ignore_errors=True)


if __name__ == "__main__":
    main(int(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3]))
